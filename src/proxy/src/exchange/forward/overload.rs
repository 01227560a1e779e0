//! The way to a service's endpoints, through its limits and its circuit breaker.

use std::sync::Arc;

use http::Request;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::OverloadPolicy;
use raftgate_table::Service;
use raftgate_upstream::{Admission, Refused, RequestBody};

use super::outcome::BreakerOutcome;
use super::{Destination, Forwarded, SendOptions, forward};
use crate::exchange::exchange_record::ExchangeRecord;
use crate::message::error::ProxyError;
use crate::worker::Worker;

/// Calls [`forward`] if the service's limits and breaker admit the request.
#[inline]
pub(crate) async fn send(
    destination: Destination<'_>,
    request: Box<Request<RequestBody>>,
    options: &SendOptions,
    record: &mut ExchangeRecord,
) -> Result<Forwarded, ProxyError> {
    let backend = destination.backend;
    let service = &backend.service;
    let worker = destination.connection.worker();
    let admission = match &service.spec.overload {
        None => None,
        Some(policy) => {
            let start = time::now();
            let admitted = Box::pin(admit(worker, service, policy, backend.foreign_team())).await;
            record.note_delay("wait in the service's queue", start);
            admitted.map_err(|refused| ProxyError::over_limit(&service.id.name, refused))?
        }
    };
    let forwarded = forward(destination, request, options, admission.as_ref(), record).await;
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
    // The request counts against the limits until its response ends.
    record.keep_admission(admission);
    forwarded
}

/// Waits until `service` can accept another request, and counts rejections. `foreign` is the team
/// that sends it, if that team does not own the service.
pub(crate) async fn admit(
    worker: &Worker,
    service: &Service,
    policy: &Arc<OverloadPolicy>,
    foreign: Option<&Name>,
) -> Result<Option<Admission>, Refused> {
    let Some(load) = worker.upstreams.load(service) else {
        return Ok(None);
    };
    let admitted = match foreign {
        None => load.admit(policy, service.spec.connect_timeout).await,
        Some(foreign) => {
            load.admit_foreign_team(policy, &service.spec, foreign)
                .await
        }
    };
    admitted.map(Some).inspect_err(|refused| {
        let limit = match refused {
            Refused::Requests => "requests",
            Refused::Breaker(_) => "breaker",
        };
        worker
            .metrics
            .limit_exceeded
            .with_label_values(&[service.id.name.as_str(), limit])
            .inc();
    })
}

pub(crate) fn note_outcome(admission: &mut Admission, service: &Service, is_failure: bool) {
    if let Some(time) = admission.note_outcome(is_failure) {
        tracing::warn!(service = %service.id.name, ?time, "too many requests failed: the breaker \
            is open, and requests to the service are rejected");
    }
}
