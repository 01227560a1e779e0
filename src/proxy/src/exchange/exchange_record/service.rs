//! Records the attempts at a service, and passes their outcome to its health checks and its breaker.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use http::{HeaderMap, Request, StatusCode};
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_observe::{LogThrottle, RequestOutcome, Side};
use raftgate_table::Service;
use raftgate_upstream::{BodyProgress, Endpoint, InFlight, RequestBody};

use super::ExchangeRecord;
use super::ending::{Awaited, INCOMPLETE};
use super::places::Held;
use crate::exchange::forward::outcome::{
    BreakerOutcome, ClientInfluence, PassiveCheck, is_unavailable,
};
use crate::exchange::forward::overload::note_outcome;
use crate::worker::Worker;
use crate::worker::uses::{Entry, Kind, Use};

/// Counts a response that is read ahead at its endpoint, for balancing, the service's limits and drains.
#[derive(Debug)]
pub(crate) struct EndpointGuard {
    _guards: (Option<Box<Held>>, Option<InFlight>),
    counted: Use,
    /// Whether the backend has had to wait for the client.
    pub(crate) was_hindered: Rc<Cell<bool>>,
}

impl EndpointGuard {
    pub(crate) fn worker(&self) -> &Worker {
        self.counted.worker()
    }
}

impl ExchangeRecord {
    pub(crate) fn service(&self) -> Option<&Arc<Service>> {
        self.service.as_ref()
    }

    /// Hands the request's place at its endpoint to the task that reads the response, so that it is free
    /// before the client has finished.
    pub(crate) fn take_endpoint_guard(&mut self) -> EndpointGuard {
        let counted = Use::new(
            self.connection.worker(),
            Some(&self.connection),
            Kind::Request,
        );
        let place = self.with_use(Entry::take_place);
        counted.with(|entry| *entry = place);
        EndpointGuard {
            _guards: (self.held.take(), self.in_flight.take()),
            counted,
            was_hindered: Rc::clone(self.failure.was_hindered.insert(Rc::default())),
        }
    }

    /// Records the service that the request is routed to.
    pub(crate) fn note_service(&mut self, service: &Arc<Service>) {
        self.service = Some(Arc::clone(service));
        if let Some(watched) = &self.watched {
            watched.note_service(service);
        }
    }

    /// Frees the request's share of a service that has failed.
    pub(crate) fn leave_service(&mut self) {
        self.close_attempt();
        self.end_call(false);
        self.leave_queue();
        if let Some(held) = &mut self.held {
            held.admission = None;
            held.claims.of_service = None;
        }
        self.in_flight = None;
        self.with_use(|entry| entry.place = None);
        self.failure.responder = Weak::new();
        self.outcome = BreakerOutcome::Failure;
        self.may_be_processed = false;
    }

    /// Records an attempt to send `request` to an endpoint.
    #[inline]
    pub(crate) fn note_try(&mut self, endpoint: &Rc<Endpoint>, request: &mut Request<RequestBody>) {
        if self.attempts > 0 {
            self.close_attempt();
        }
        self.attempts += 1;
        self.failure.endpoint = Some(Rc::clone(endpoint.place()));
        self.with_use(|entry| entry.place = Some(Rc::clone(endpoint.place())));
        if let Some(tracing) = self.tracing() {
            self.trace_attempt(tracing, endpoint, request);
        }
    }

    /// Records the start of that attempt, and the ways in which the client can affect it.
    #[inline]
    pub(crate) fn note_attempt_start(
        &mut self,
        now: Instant,
        upload: Option<Rc<BodyProgress>>,
        deadline: Option<Instant>,
    ) {
        self.failure.attempt_started = Some(now);
        self.failure.upload = upload;
        self.failure.client_deadline = deadline;
    }

    pub(super) fn client_influence(&self) -> ClientInfluence<'_> {
        ClientInfluence {
            progress: self.failure.upload.as_deref(),
            deadline: self.failure.client_deadline,
            started: self.failure.attempt_started.unwrap_or(self.started),
        }
    }

    /// Records the endpoint whose response is on its way to the client, unless the attempt has already failed.
    #[inline]
    pub(crate) fn note_responder(&mut self, endpoint: &Rc<Endpoint>) {
        if matches!(
            self.outcome,
            BreakerOutcome::Success | BreakerOutcome::Pending(_)
        ) {
            self.failure.responder = Rc::downgrade(endpoint);
        }
    }

    /// Counts a failure after the headers for the endpoint. Only a broken body brings it closer to an ejection.
    #[cold]
    pub(super) fn judge_responder(&self, outcome: RequestOutcome) {
        let (Some(endpoint), Some(service)) = (self.failure.responder.upgrade(), &self.service)
        else {
            return;
        };
        let is_failure = self.is_late_failure(outcome);
        if is_failure {
            endpoint.count_late_failure();
        }
        let table = self.connection.worker().live.load();
        let check = PassiveCheck {
            table: Some(&table),
            ..self.passive_check(service)
        };
        if self.error.is_none() && self.failure.awaited == Awaited::Nobody {
            endpoint.note_whole_response();
        } else if is_failure && self.error == Some(INCOMPLETE) && !check.is_shielded {
            endpoint.note_broken_response();
            check.note_error(&endpoint, &"the response was broken off");
        }
    }

    fn passive_check<'a>(&'a self, service: &'a Service) -> PassiveCheck<'a> {
        PassiveCheck {
            upstreams: &self.connection.worker().upstreams,
            service,
            table: None,
            is_shielded: self.served_by().is_some() && service.id.trial().is_none(),
        }
    }

    /// Returns the time until the last response's headers arrived.
    pub(crate) fn upstream_seconds(&self) -> Option<f64> {
        self.upstream_seconds
    }

    /// Records the time from `sent_at` until the backend's response headers arrived.
    pub(crate) fn note_upstream(&mut self, sent_at: Instant, status: StatusCode) {
        self.failure.attempt_status = Some(status.as_u16());
        let seconds = time::since(sent_at).as_secs_f64();
        self.connection
            .worker()
            .metrics
            .upstream_duration
            .observe(seconds);
        self.upstream_seconds = Some(seconds);
    }

    /// Counts a gRPC call by the status in the backend's trailers.
    pub(crate) fn note_trailers(&mut self, trailers: &HeaderMap) {
        if let Some(bill) = &mut self.bill {
            bill.note_headers(trailers);
        }
        self.note_grpc_status(trailers);
        self.note_body_end();
        self.end_call(self.failure.setbacks.is_some() && is_unavailable(trailers));
    }

    /// Records that the backend has ended its body. A gRPC call without a status has then failed.
    #[inline]
    pub(crate) fn note_body_end(&mut self) {
        if matches!(self.outcome, BreakerOutcome::Pending(_)) && self.failure.grpc_status.is_none()
        {
            self.note_cut_off("http_protocol_error", 502, Side::Endpoint);
            self.note_error_detail("the call ended without a gRPC status");
        }
    }

    pub(super) fn end_call(&mut self, is_unavailable: bool) {
        let (BreakerOutcome::Pending(endpoint), Some(service)) = (&self.outcome, &self.service)
        else {
            return;
        };
        let check = self.passive_check(service);
        let is_shielded = check.is_shielded;
        check.note_call(endpoint, is_unavailable);
        if let Some(admission) = self
            .held
            .as_mut()
            .and_then(|held| held.admission.as_mut())
            .filter(|_| !is_shielded)
        {
            note_outcome(admission, service, is_unavailable);
        }
        self.outcome = if is_unavailable {
            BreakerOutcome::Failure
        } else {
            BreakerOutcome::Success
        };
    }

    /// Logs that a backend's response was rejected, at most once a minute per service.
    #[cold]
    pub(crate) fn log_bad_response(&self, cause: &str) {
        static LOGGED: LazyLock<LogThrottle<Name>> = LazyLock::new(LogThrottle::default);
        let Some(service) = self.service.as_ref().map(|service| &service.id.name) else {
            return;
        };
        if let Some(times) = LOGGED.note(service.clone(), time::now()) {
            tracing::warn!(%service, cause, times, "a backend's response was refused");
        }
    }
}
