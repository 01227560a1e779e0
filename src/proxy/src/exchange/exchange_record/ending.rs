//! Decides the outcome of an exchange. Every recorder reads it, and none decides for itself what has failed.

use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use raftgate_observe::kept::Fault;
use raftgate_observe::{CLIENT_LEFT, RequestOutcome, RequestResult, Side};
use raftgate_upstream::BodyState;

use super::ExchangeRecord;
use crate::connection::revocation::Cause;
use crate::exchange::forward::outcome::is_provoked;
use crate::message::error::ProxyError;
use crate::message::grpc;

/// The error type of a response that its endpoint has broken off.
pub(crate) const INCOMPLETE: &str = "http_response_incomplete";
/// The total time for which a client must have left data unread to count as slow.
const SLOW_READING: Duration = Duration::from_millis(500);

/// The side that a response's body is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The body has not begun, or has ended.
    Nobody,
    /// The source has no data.
    Source,
    /// The client has had unread data since this time.
    Client(Instant),
}

impl ExchangeRecord {
    /// Returns the outcome, which can still change until the response has ended.
    #[inline]
    pub(super) fn outcome(&self) -> RequestOutcome {
        let status = self.status.as_u16();
        if status < 400
            && self.failure.setbacks.is_none()
            && self.failure.awaited == Awaited::Nobody
        {
            return RequestOutcome::of(status, Side::Endpoint);
        }
        self.unusual_outcome()
    }

    #[cold]
    fn unusual_outcome(&self) -> RequestOutcome {
        let setbacks = self.failure.setbacks.as_deref();
        let of_grpc = || grpc::http_status(self.failure.grpc_status?);
        let noted = setbacks.and_then(|setbacks| setbacks.error);
        let status = noted
            .map(|noted| noted.status)
            .or_else(of_grpc)
            .unwrap_or(self.status.as_u16());
        match noted {
            _ if self.refusal().is_some() && status >= 400 => {
                RequestOutcome::of(status, Side::Policy)
            }
            Some(noted) => noted,
            // That is how an event stream ends, so it keeps its status.
            None if status < 400 && self.failure.awaited != Awaited::Nobody => {
                RequestOutcome::cut_off(status, Side::Client)
            }
            None if self.failure.is_of_backend => RequestOutcome::of(status, Side::Endpoint),
            None if status < 500 => RequestOutcome::of(status, Side::Client),
            None => RequestOutcome::of(status, Side::Gateway),
        }
    }

    /// Returns the reason to keep the request, if there is one.
    pub(super) fn fault(&self, outcome: RequestOutcome) -> Option<Fault<'static>> {
        let grpc_error = self.failure.grpc_status.filter(|status| *status != 0);
        Some(match (outcome.status, self.error, grpc_error) {
            (..400, ..) => Fault::Slow(self.slowest_side()?),
            (CLIENT_LEFT, _, None) => Fault::ClientLeft,
            (_, Some(error), _) => Fault::Gateway(error),
            (_, None, Some(status)) => Fault::Grpc(status),
            _ if self.failure.is_of_backend => Fault::Backend,
            _ => Fault::Status,
        })
    }

    /// Records an error with which the gateway responds.
    pub(crate) fn note_error(&mut self, error: &ProxyError) {
        let mut outcome = error.outcome();
        if outcome.side == Some(Side::Endpoint) && error.status() == StatusCode::GATEWAY_TIMEOUT {
            outcome.side = Some(self.side_with_most_time(self.seconds()));
        }
        self.count_error(error.error());
        self.end_with(error.error(), outcome);
        self.note_error_detail(error.detail());
    }

    /// Counts an error of this RFC 9209 type in `raftgate_proxy_errors_total`.
    pub(crate) fn count_error(&self, error: &'static str) {
        let errors = &self.connection.worker().metrics.proxy_errors;
        errors.with_label_values(&[error]).inc();
    }

    /// Records that `side` has ended a response after its headers. `status` is that of the same error before
    /// the headers.
    #[cold]
    pub(crate) fn note_cut_off(&mut self, error: &'static str, status: u16, side: Side) {
        let upload = self.failure.upload.as_deref();
        let (status, side) = match upload.map(|upload| (upload.state(), upload.has_client_left())) {
            Some((_, true)) => (CLIENT_LEFT, Side::Client),
            Some((BodyState::Broken, _)) => (400, Side::Client),
            Some((BodyState::TooLarge, _)) => (413, Side::Client),
            _ => (status, side),
        };
        self.end_with(error, RequestOutcome::cut_off(status, side));
    }

    /// Records that a timeout has ended a response after its headers.
    #[cold]
    pub(crate) fn note_late_body(&mut self, error: &'static str) {
        let is_of_client = if self.connection.is_stalled() {
            self.failure.awaited != Awaited::Source || self.client_influence().explains_response()
        } else {
            self.has_read_slowly() || self.client_influence().is_past_deadline()
        };
        if is_of_client {
            self.note_cut_off(error, 408, Side::Client);
        } else {
            self.note_cut_off(error, 504, Side::Endpoint);
        }
    }

    /// Records that a response or a tunnel has reached its idle limit.
    #[cold]
    pub(crate) fn note_idle(&mut self) {
        self.note_late_body("idle_timeout");
    }

    /// Records that the worker has ended the exchange, because it was idle or had to end.
    #[cold]
    pub(super) fn note_stall(&mut self) {
        match self.connection.must_end() {
            None if self.status.as_u16() < 300 => self.note_idle(),
            None => {}
            Some(cause) => self.note_ended_for(cause),
        }
    }

    /// Records that the gateway has ended a response. A drained stream has ended in order.
    #[cold]
    pub(crate) fn note_ended_for(&mut self, cause: Cause) {
        let (error, status, side) = match cause {
            Cause::Drained => return self.note_awaited(Awaited::Nobody),
            // A client that does not read must not make a route or a revision look broken.
            Cause::Memory | Cause::Slow
                if cause == Cause::Slow || self.connection.is_clients_turn() =>
            {
                self.note_cut_off("connection_terminated", 408, Side::Client);
                return self.note_error_detail(cause.text());
            }
            Cause::Blocked => ("http_request_denied", 403, Side::Policy),
            Cause::Revoked => ("http_request_denied", 401, Side::Policy),
            Cause::Forced | Cause::Outlasted | Cause::Memory | Cause::Slow => {
                ("connection_terminated", 503, Side::Gateway)
            }
        };
        self.count_error(error);
        self.note_cut_off(error, status, side);
        self.note_error_detail(cause.text());
    }

    fn end_with(&mut self, error: &'static str, outcome: RequestOutcome) {
        self.error = Some(error);
        self.failure.setbacks().error = Some(outcome);
    }

    /// Records the status with which a gRPC call has ended, if `headers` have it.
    pub(crate) fn note_grpc_status(&mut self, headers: &HeaderMap) {
        self.failure.grpc_status = grpc::status(headers);
        if self.failure.grpc_status.is_some_and(|status| status != 0) {
            self.failure.setbacks();
        }
    }

    /// Records which side the response's body is now waiting for.
    #[inline]
    pub(crate) fn note_awaited(&mut self, side: Awaited) {
        if let Awaited::Client(since) = std::mem::replace(&mut self.failure.awaited, side) {
            self.failure.reading_seconds += self
                .connection
                .worker()
                .now()
                .saturating_duration_since(since)
                .as_secs_f32();
        }
    }

    /// Records that the client has got a part of the body, and that more follows.
    pub(crate) fn note_partial_body(&mut self) {
        self.note_awaited(Awaited::Client(self.connection.worker().now()));
    }

    /// Returns true if the backend has had to wait for the client to read.
    fn has_read_slowly(&self) -> bool {
        self.failure.reading_seconds >= SLOW_READING.as_secs_f32()
            && self
                .failure
                .was_hindered
                .as_ref()
                .is_none_or(|flag| flag.get())
    }

    /// Returns true if an endpoint may have given up because of the client: its deadline, its upload or its
    /// slow reading.
    fn is_hindered_by_client(&self) -> bool {
        self.has_read_slowly() || self.client_influence().explains_response()
    }

    /// Returns true if the endpoint has failed after headers that looked like a success.
    pub(super) fn is_late_failure(&self, outcome: RequestOutcome) -> bool {
        matches!(
            outcome.result,
            RequestResult::Failed | RequestResult::Broken
        ) && outcome.side == Some(Side::Endpoint)
            && !is_provoked(outcome.status)
            && !self.is_hindered_by_client()
    }
}
