//! The way to a service's endpoints, through its circuit breaker and its queue.

use std::future::{pending, poll_fn};
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use http::Request;
use http::header::EXPECT;
use http_body::Body as _;
use raftgate_model::Name;
use raftgate_table::Service;
use raftgate_upstream::{Admission, BodyError, Keep, Refused, RequestBody};

use super::outcome::BreakerOutcome;
use super::{Destination, Forwarded, SendOptions, forward};
use crate::exchange::exchange_record::ExchangeRecord;
use crate::exchange::wait;
use crate::message::error::ProxyError;
use crate::worker::Worker;
use crate::worker::queue::{Entry, Queued, Waiter};

/// The size up to which a body is read while its request waits.
const BODY_BYTES_MAX: u64 = 64 * 1024;

/// Calls [`forward`] if the service's breaker admits the request.
#[inline]
pub(crate) async fn send(
    destination: Destination<'_>,
    request: Box<Request<RequestBody>>,
    options: &SendOptions,
    record: &mut ExchangeRecord,
) -> Result<Forwarded, ProxyError> {
    let backend = destination.backend;
    let service = &backend.service;
    let mut admission = None;
    if service.spec.overload.is_some() {
        let admitted = admit(
            destination.connection.worker(),
            service,
            backend.foreign_team(),
        );
        admission =
            admitted.map_err(|refused| ProxyError::over_limit(&service.id.name, refused))?;
    }
    let forwarded = forward(destination, request, options, admission.as_ref(), record).await;
    if record.has_place() {
        record.note_forwarded(forwarded.as_ref().ok().map(|(response, _)| response));
    }
    let Some(mut admission) = admission else {
        return forwarded;
    };
    match record.outcome {
        _ if backend.table().spares_health_of(service) => admission.excuse(),
        BreakerOutcome::Success => note_outcome(&mut admission, service, false),
        BreakerOutcome::Failure => note_outcome(&mut admission, service, true),
        BreakerOutcome::Excused => admission.excuse(),
        BreakerOutcome::Pending(_) => admission.note_headers(),
    }
    record.keep_admission(admission);
    forwarded
}

/// Passes a request through the breaker of `service`. Returns `None` if the service has neither that nor a retry
/// budget. `foreign` is the team that sends the request, if that team does not own the service.
pub(crate) fn admit(
    worker: &Worker,
    service: &Service,
    foreign: Option<&Name>,
) -> Result<Option<Admission>, Refused> {
    let policy = service.spec.overload.as_ref();
    let Some(policy) = policy
        .filter(|policy| policy.breaker.is_some() || policy.limits.retry_budget_percent.is_some())
    else {
        return Ok(None);
    };
    let admitted = worker.upstreams.load(service).admit(policy, foreign);
    admitted
        .map(Some)
        .map_err(|refused| worker.count_refusal(service, refused))
}

pub(crate) fn note_outcome(admission: &mut Admission, service: &Service, is_failure: bool) {
    if let Some(time) = admission.note_outcome(is_failure) {
        tracing::warn!(service = %service.id.name, ?time, "too many requests failed: the breaker \
            is open, and requests to the service are rejected");
    }
}

/// Gives the request a place at `service` for its next attempt. Returns a future if it must wait for that.
#[inline(never)]
pub(super) fn take_place<'a>(
    Destination {
        connection,
        backend,
        ..
    }: Destination<'a>,
    service: &'a Arc<Service>,
    (request, options): (&'a mut Request<RequestBody>, &SendOptions),
    record: &'a mut ExchangeRecord,
) -> Option<LocalBoxFuture<'a, Result<(), ProxyError>>> {
    if record.keeps_place() {
        return None;
    }
    let waiter = wait::waiter(
        connection,
        backend.matched,
        service,
        options.timeout,
        record,
    );
    match connection.worker().enter_queue(&waiter) {
        Entry::Admitted(place) => {
            record.keep_place(place);
            None
        }
        Entry::Queued(queued) => Some(Box::pin(await_place(
            connection.worker(),
            waiter,
            queued,
            request,
            record,
        ))),
    }
}

async fn await_place(
    worker: &Worker,
    waiter: Waiter<'_>,
    queued: Queued,
    request: &mut Request<RequestBody>,
    record: &mut ExchangeRecord,
) -> Result<(), ProxyError> {
    // A wait is no failure for the breaker.
    record.outcome = BreakerOutcome::Excused;
    record.note_queued(waiter.service, queued.refused);
    let has_streams = waiter
        .connection
        .is_some_and(|connection| connection.protocol().has_streams());
    let placed = tokio::select! {
        biased;
        placed = worker.await_place(&waiter, queued) => placed,
        error = read_short_body(worker, request), if !has_streams => return Err(error),
    };
    let place =
        placed.map_err(|refused| ProxyError::over_limit(&waiter.service.id.name, refused))?;
    record.leave_queue();
    record.keep_place(place);
    Ok(())
}

/// Reads a short body into memory, because HTTP/1.1 notices a client's departure only after that. Returns only if
/// the body fails.
async fn read_short_body(worker: &Worker, request: &mut Request<RequestBody>) -> ProxyError {
    let is_short = request
        .body()
        .size_hint()
        .upper()
        .is_some_and(|length| length <= BODY_BYTES_MAX);
    if is_short && !request.headers().contains_key(EXPECT) {
        let progress = request.body().progress();
        let body = std::mem::replace(request.body_mut(), RequestBody::Empty);
        *request.body_mut() = body.keep(Keep::Long, None, &worker.budgets);
        match poll_fn(|cx| request.body().poll_buffer(cx)).await {
            Ok(_) => {}
            Err(BodyError::TooLarge(_)) => return ProxyError::body_too_large(),
            Err(_) => return ProxyError::body_broken(progress.as_deref()),
        }
    }
    pending().await
}
