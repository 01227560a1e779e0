//! Decides whether an attempt counts against a service in passive health checks and the circuit
//! breaker.
//!
//! Both mechanisms protect all clients, so a single client must not be able to trip them. A failure
//! that the client caused or chose is [`BreakerOutcome::Excused`], which is neither a success nor an
//! error.

use std::rc::Rc;
use std::time::{Duration, Instant};

use http::{HeaderMap, Response, StatusCode};
use http_body::Body as _;
use raftgate_base::time;
use raftgate_table::{Service, Snapshot};
use raftgate_upstream::wire::Trailers;
use raftgate_upstream::{BodyProgress, BodyState, Endpoint, SendFailure, UpstreamBody, Upstreams};

use crate::message::grpc::GRPC_STATUS;
use crate::worker::Worker;

/// An error response that comes sooner than this cannot be a reaction to a slow upload.
const UPLOAD_GRACE: Duration = Duration::from_millis(100);
/// A backend's timer for `grpc-timeout` may fire this much earlier than the gateway's.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// The result of a request, as the breaker counts it.
#[derive(Debug)]
pub(crate) enum BreakerOutcome {
    Success,
    Failure,
    /// A failure caused by the client or by one of the gateway's limits.
    Excused,
    /// A gRPC call to this endpoint. The call's status will arrive in the trailers.
    Pending(Rc<Endpoint>),
}

/// The ways in which the client can affect one attempt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientInfluence<'a> {
    /// The upload, if the request has a body.
    pub(crate) progress: Option<&'a BodyProgress>,
    /// The deadline from `grpc-timeout`, if it is earlier than the route's.
    pub(crate) deadline: Option<Instant>,
    /// The start of the attempt.
    pub(crate) started: Instant,
}

impl ClientInfluence<'_> {
    fn upload(&self) -> BodyState {
        self.progress
            .map_or(BodyState::Complete, BodyProgress::state)
    }

    pub(crate) fn is_past_deadline(&self) -> bool {
        self.deadline
            .is_some_and(|deadline| time::now() + TIMER_SLACK >= deadline)
    }

    /// Returns true if an error response may be the backend's reaction to the client.
    pub(crate) fn explains_response(&self) -> bool {
        let is_of_upload = match self.upload() {
            BodyState::Broken | BodyState::TooLarge => true,
            BodyState::Started | BodyState::Awaited => time::since(self.started) >= UPLOAD_GRACE,
            BodyState::Unstarted | BodyState::Complete | BodyState::Lagged => false,
        };
        is_of_upload || self.is_past_deadline()
    }

    /// Returns true if the client may have caused `failure`. Servers close the connection if an
    /// upload is too slow or too large.
    pub(crate) fn explains_failure(&self, failure: &SendFailure) -> bool {
        let is_of_upload = match self.upload() {
            BodyState::Broken | BodyState::TooLarge => true,
            BodyState::Started | BodyState::Awaited => {
                matches!(failure, SendFailure::Terminated { .. })
            }
            BodyState::Unstarted | BodyState::Complete | BodyState::Lagged => false,
        };
        is_of_upload || failure.is_of_request() || self.is_past_deadline()
    }

    /// Returns the time at which the backend received the whole request, or `None` if the upload is
    /// incomplete.
    pub(crate) fn complete_since(&self, sent: Instant) -> Option<Instant> {
        self.progress.map_or(Some(sent), |progress| {
            Some(progress.completed_at()?.max(sent))
        })
    }
}

/// Returns true if the service had at least half of the time since `started` to respond. Otherwise
/// a timeout is more likely due to the upload, queueing or earlier attempts.
pub(crate) fn had_enough_time(since: Instant, started: Instant) -> bool {
    2 * time::since(since) >= time::since(started)
}

/// Returns true for server errors that any client can provoke through its choice of method or HTTP
/// version.
pub(crate) fn is_provoked(status: u16) -> bool {
    matches!(status, 501 | 505)
}

/// The passive health check of a service, as one request affects it.
#[derive(Clone, Copy)]
pub(crate) struct PassiveCheck<'a> {
    pub(crate) upstreams: &'a Upstreams,
    pub(crate) service: &'a Service,
    /// Whether the request is of a trial that has not changed the service, and so must not affect it.
    pub(crate) is_shielded: bool,
    /// The table with the service's fallback.
    pub(crate) table: Option<&'a Snapshot>,
}

impl<'a> PassiveCheck<'a> {
    pub(crate) fn of(worker: &'a Worker, table: &'a Snapshot, service: &'a Service) -> Self {
        PassiveCheck {
            upstreams: &worker.upstreams,
            service,
            is_shielded: table.spares_health_of(service),
            table: Some(table),
        }
    }

    /// Classifies a response by its headers, and updates the endpoint's health.
    pub(crate) fn judge_response(
        self,
        endpoint: &Rc<Endpoint>,
        response: &Response<UpstreamBody>,
        client: ClientInfluence<'_>,
    ) -> BreakerOutcome {
        let status = response.status();
        if self.service.spec.protocol.carries_grpc()
            && matches!(Trailers::of(response.headers()), Trailers::OfGrpc)
        {
            if is_unavailable(response.headers()) {
                if client.is_past_deadline() {
                    return BreakerOutcome::Excused;
                }
                self.note_call(endpoint, true);
                return BreakerOutcome::Failure;
            }
            if status == StatusCode::OK && !response.body().is_end_stream() {
                return BreakerOutcome::Pending(Rc::clone(endpoint));
            }
        }
        if status.as_u16() >= 400 && client.explains_response() {
            return BreakerOutcome::Excused;
        }
        self.note_status(endpoint, status);
        match status.is_server_error() {
            false => BreakerOutcome::Success,
            true if is_provoked(status.as_u16()) => BreakerOutcome::Excused,
            true => BreakerOutcome::Failure,
        }
    }

    /// Updates the endpoint's health with the HTTP status of a response.
    pub(crate) fn note_status(self, endpoint: &Rc<Endpoint>, status: StatusCode) {
        match &self.service.spec.health_check {
            Some(check) if check.passive.is_error(status.as_u16()) => {
                self.note_error(endpoint, &format!("status {}", status.as_u16()));
            }
            _ => endpoint.note_answer(),
        }
    }

    /// Updates the endpoint's health with the result of a gRPC call.
    pub(crate) fn note_call(self, endpoint: &Rc<Endpoint>, is_unavailable: bool) {
        match is_unavailable {
            true => self.note_error(endpoint, &"gRPC status UNAVAILABLE"),
            false => endpoint.note_answer(),
        }
    }

    /// Counts a failure against the endpoint.
    pub(crate) fn note_error(self, endpoint: &Rc<Endpoint>, reason: &dyn ToString) {
        if !self.is_shielded {
            self.upstreams
                .note_error(self.service, endpoint, reason, self.has_fallback());
        }
    }

    pub(crate) fn has_fallback(self) -> bool {
        self.table
            .is_some_and(|table| self.upstreams.has_usable_fallback(table, self.service))
    }
}

/// Returns true for the gRPC status UNAVAILABLE. Clients can provoke all other codes.
pub(crate) fn is_unavailable(headers: &HeaderMap) -> bool {
    headers
        .get(GRPC_STATUS)
        .is_some_and(|status| status == "14")
}
