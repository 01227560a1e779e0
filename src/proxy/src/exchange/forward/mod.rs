//! The forwarding phase of an exchange, which tries endpoints until one responds.

mod attempts;
mod credentials;
pub(crate) mod outcome;
pub(crate) mod overload;
mod retry;

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use http::{Request, Response};
use raftgate_base::time;
use raftgate_model::spec::Rule;
use raftgate_table::Service;
use raftgate_upstream::{
    Admission, Endpoint, InFlight, NoEndpoint, RequestBody, Reuse, ServiceLoad, UpstreamBody,
    Upstreams,
};

use self::attempts::{Attempts, Step};
use self::outcome::BreakerOutcome;
use self::retry::Next;
use super::exchange_record::ExchangeRecord;
use super::prepare::backend::{Backend, set_host};
use super::wait;
use crate::connection::Downstream;
use crate::message::error::ProxyError;
use crate::message::upgrade::Upgrade;
use futures_util::future::LocalBoxFuture;
use std::sync::Arc;

/// A backend's response and the deadline for its body.
pub(crate) type Forwarded = (Response<UpstreamBody>, Option<Instant>);

/// The backend that a rule has chosen for a request on a connection.
#[derive(Clone, Copy)]
pub(crate) struct Destination<'a> {
    pub(super) connection: &'a Rc<Downstream>,
    pub(super) rule: &'a Rule,
    pub(super) backend: &'a Backend<'a>,
}

/// Sends `request` to endpoints of the backend's service until one responds or no attempts remain.
pub(super) async fn forward(
    destination: Destination<'_>,
    mut request: Box<Request<RequestBody>>,
    options: &SendOptions,
    admission: Option<&Admission>,
    record: &mut ExchangeRecord,
) -> Result<Forwarded, ProxyError> {
    let Destination {
        connection,
        rule,
        backend,
    } = destination;
    let Backend {
        service, session, ..
    } = backend;
    let mut attempts = Attempts::new(destination, options, admission, record.started());
    if let Some(bill) = &mut record.bill {
        bill.note_request(&mut request);
    }
    let mut request = attempts.retries.keep(
        request,
        backend.service.spec.kept_bytes_max,
        &connection.worker().budgets,
    );
    if let Some(secrets) = backend.service.spec.credentials.as_ref() {
        credentials::add(secrets, &mut request)?;
    }
    let mut tried: Vec<Rc<Endpoint>> = Vec::new();
    let mut may_reuse = true;
    let mut pinned = session
        .as_ref()
        .and_then(|session| session.endpoint())
        .or_else(|| endpoint_of_login(destination));
    // The version of the service whose endpoints a further attempt uses.
    let mut newer = None;
    if record.has_buffered_upload() {
        // The endpoints may have changed during the upload.
        newer = Some(current_version(destination, record));
    }
    backend.note_unserved(false);
    loop {
        let upstreams = &connection.worker().upstreams;
        let version = newer.as_ref().unwrap_or(service);
        if version.spec.overload.is_some() && ServiceLoad::has_queue(&version.spec) {
            let has_waited =
                match overload::take_place(destination, version, (&mut request, options), record) {
                    Some(waiting) => waiting.await.map(|()| true)?,
                    None => false,
                };
            if has_waited {
                // The endpoints may have changed during the wait.
                let current = newer.insert(current_version(destination, record));
                pinned = pinned.and_then(|endpoint| {
                    upstreams.pinned(current, backend.certificate.as_ref(), endpoint.hash())
                });
            }
        }
        let chosen = choose_endpoint(
            upstreams,
            backend,
            newer.as_ref().unwrap_or(service),
            pinned.take(),
            &tried,
        );
        let endpoint = match chosen {
            Ok(endpoint) => endpoint,
            Err(none) => {
                let error = ProxyError::no_endpoint(&service.id.name, none);
                boxed_unserved(destination, &request, error, record).await?;
                tried.clear();
                newer = Some(current_version(destination, record));
                continue;
            }
        };
        record.note_try(&endpoint, &mut request);
        if backend.names_endpoint() {
            set_host(request.headers_mut(), &endpoint);
        }
        let reuse = match may_reuse {
            // The body may become too large to replay, so avoid idle connections, which the backend
            // may close just as the request arrives.
            true if request.method().is_idempotent() && request.body().may_outgrow() => {
                Reuse::Shared
            }
            true => Reuse::Any,
            // The failure may have been caused by a stale pooled connection, so open a new one.
            false => Reuse::No,
        };
        record.in_flight = Some(InFlight::new(&endpoint));
        attempts.retries.has_alternative =
            rule.retry.is_some() && upstreams.has_alternative(service, &endpoint, &tried);
        let step = attempts.once(&endpoint, request, reuse, record).await;
        if let Some(reason) = attempts.retries.skipped.take() {
            connection
                .worker()
                .metrics
                .retries_skipped
                .with_label_values(&[service.id.name.as_str(), reason])
                .inc();
        }
        let has_response = matches!(step, Ok(Step::Responded(_)));
        count_attempt(upstreams, service, &endpoint, has_response, record);
        let next = match step? {
            Step::Responded(forwarded) => {
                record.note_responder(&endpoint);
                if let Some(session) = session {
                    session.note_responder(&endpoint);
                }
                return Ok(forwarded);
            }
            Step::Again(next) => {
                tried.push(endpoint);
                next
            }
            Step::NotConnected(request, failure) => {
                tried.push(endpoint);
                upstreams.follow(
                    &current_version(destination, record),
                    backend.certificate.as_ref(),
                );
                if attempts.may_try_another_endpoint() && upstreams.has_untried(service, &tried) {
                    Next::now(request)
                } else if connection.worker().wait_limit(service).is_some() {
                    let error = ProxyError::upstream(&service.id.name, &failure);
                    boxed_unserved(destination, &request, error, record).await?;
                    tried.clear();
                    Next::now(request)
                } else {
                    backend.note_unserved(true);
                    attempts.without_connection(request, &failure)?
                }
            }
        };
        if !next.wait.is_zero() {
            let start = time::now();
            record.free_place();
            let waited = within(connection, None, pin!(tokio::time::sleep(next.wait))).await;
            record.note_delay("pause before a retry", start);
            waited.ok_or_else(|| ProxyError::response_timeout(&service.id.name))?;
        }
        newer = Some(current_version(destination, record));
        backend.note_unserved(false);
        request = next.request;
        may_reuse = next.may_reuse;
        request.body_mut().hold_anew();
    }
}

/// Returns the endpoint at which the client's connection has begun to log in, if it is still usable.
#[inline]
fn endpoint_of_login(
    Destination {
        connection,
        backend,
        ..
    }: Destination<'_>,
) -> Option<Rc<Endpoint>> {
    let service = &backend.service;
    let endpoint = connection.logins().endpoint(&service.id.name)?;
    let upstreams = &connection.worker().upstreams;
    upstreams.pinned(service, backend.certificate.as_ref(), endpoint.hash())
}

/// Returns the version of the service from which a further attempt chooses its endpoint.
#[cold]
fn current_version(
    Destination {
        connection,
        backend,
        ..
    }: Destination<'_>,
    record: &ExchangeRecord,
) -> Arc<Service> {
    let is_barred = record.with_use(|entry| entry.is_barred);
    connection
        .worker()
        .version_for_retry(&backend.service, is_barred)
}

/// Keeps the future of [`unserved`] out of the caller's stack frame.
#[cold]
#[inline(never)]
fn boxed_unserved<'a>(
    destination: Destination<'a>,
    request: &'a Request<RequestBody>,
    error: ProxyError,
    record: &'a mut ExchangeRecord,
) -> LocalBoxFuture<'a, Result<(), ProxyError>> {
    Box::pin(unserved(destination, request, error, record))
}

/// Handles a request that no endpoint has got. Returns `Ok` if it has waited, and can try again.
async fn unserved(
    Destination {
        connection,
        backend,
        ..
    }: Destination<'_>,
    request: &Request<RequestBody>,
    error: ProxyError,
    record: &mut ExchangeRecord,
) -> Result<(), ProxyError> {
    let (worker, table, service) = (connection.worker(), backend.table(), &backend.service);
    backend.note_unserved(true);
    if worker.wait_limit(service).is_none() || record.is_background {
        return Err(error);
    }
    // A wait is no failure for the breaker.
    record.outcome = BreakerOutcome::Excused;
    record.free_place();
    let is_repeatable = request.method().is_idempotent() || !record.may_be_processed;
    if (is_repeatable && backend.plan_restart())
        || worker.upstreams.has_usable_fallback(table, service)
    {
        return Err(error);
    }
    wait::for_endpoint(
        connection,
        backend.matched,
        service,
        request.headers(),
        record,
    )
    .await?;
    backend.note_unserved(false);
    Ok(())
}

/// Counts an attempt for the endpoint's figures and for load balancing.
#[inline]
fn count_attempt(
    upstreams: &Upstreams,
    service: &Service,
    endpoint: &Endpoint,
    has_response: bool,
    record: &mut ExchangeRecord,
) {
    let is_failure = matches!(record.outcome, BreakerOutcome::Failure);
    let seconds = record.upstream_seconds().filter(|_| has_response);
    endpoint.count_timed_attempt(record.started(), is_failure, seconds);
    if let Some(failed) = record.in_flight.take_if(|_| is_failure) {
        upstreams.note_failed_request(failed, time::since(record.started()));
    }
    // An error that the client caused says nothing about the endpoint's speed.
    if let Some(request) = &record.in_flight
        && let Some(seconds) = seconds
        && !matches!(record.outcome, BreakerOutcome::Excused)
    {
        request.note_response(service, seconds);
    }
}

/// Returns the endpoint for the next attempt. A service with a usable fallback does not use ejected endpoints.
#[inline]
fn choose_endpoint(
    upstreams: &Upstreams,
    backend: &Backend<'_>,
    service: &Arc<Service>,
    pinned: Option<Rc<Endpoint>>,
    tried: &[Rc<Endpoint>],
) -> Result<Rc<Endpoint>, NoEndpoint> {
    // The endpoint may have been marked while the request was in a guard.
    let is_unmarked = |pinned: &Rc<Endpoint>| {
        upstreams
            .marked_for(service.id.name.as_str(), pinned.address())
            .is_none()
    };
    let endpoint = match pinned.filter(is_unmarked) {
        Some(pinned) => pinned,
        None => upstreams.endpoint(service, backend.certificate.as_ref(), backend.key, tried)?,
    };
    if service.spec.fallback_service().is_some()
        && endpoint.is_ejected()
        && upstreams.has_usable_fallback(backend.table(), service)
    {
        return Err(NoEndpoint::Unhealthy);
    }
    Ok(endpoint)
}

/// The options that control how a request is sent.
#[derive(Debug, Default)]
pub(crate) struct SendOptions {
    /// The protocol upgrade that the client requested.
    pub(crate) upgrade: Option<Upgrade>,
    /// The client's timeout, from `grpc-timeout`.
    pub(crate) timeout: Option<Duration>,
    /// Whether the client uses HTTP/1.0 and must not get interim responses (RFC 9110 §15.2).
    pub(crate) is_http10: bool,
}

/// Returns the output of `future`, or `None` if the deadline passes or the connection stalls first.
///
/// A timer is created only if there is a deadline. The caller owns the future, because an async
/// function moves its arguments more than once.
pub(crate) async fn within<F: Future>(
    connection: &Downstream,
    deadline: Option<Instant>,
    mut future: Pin<&mut F>,
) -> Option<F::Output> {
    let mut timer = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline.into())));
    poll_fn(|cx| {
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        let is_late = timer
            .as_mut()
            .is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        if is_late || connection.is_stalled() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    })
    .await
}
