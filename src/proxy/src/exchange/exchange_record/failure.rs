//! Collects the facts that describe a request if it fails or is slow, and keeps that request.

use std::cell::Cell;
use std::fmt::Display;
use std::rc::{Rc, Weak};
use std::time::Instant;

use http::header::HOST;
use http::request;
use raftgate_base::time;
use raftgate_model::{Name, Revision, Timestamp, hostname};
use raftgate_observe::kept::{Fault, KeptAttempt, KeptRequest};
use raftgate_observe::{ErrorKind, RequestOutcome};
use raftgate_upstream::census::Place;
use raftgate_upstream::{BodyProgress, Endpoint, Refused};

use super::ending::Awaited;
use super::{ExchangeRecord, cut};
use crate::message::protocol::Protocol;

/// The number of attempts in a record. The last one is always among them.
const ATTEMPTS_MAX: usize = 8;

/// The facts. They are cheap to note, because most requests do not need them.
#[derive(Debug)]
pub(super) struct FailureFacts {
    pub(super) endpoint: Option<Rc<Place>>,
    /// The endpoint whose response has looked like a success. A removed endpoint's connections must close,
    /// so the reference is weak.
    pub(super) responder: Weak<Endpoint>,
    /// The progress of the request's body.
    pub(super) upload: Option<Rc<BodyProgress>>,
    /// The deadline from `grpc-timeout`, if it is earlier than the route's.
    pub(super) client_deadline: Option<Instant>,
    pub(super) awaited: Awaited,
    /// The time for which the client has left data unread.
    pub(super) reading_seconds: f32,
    /// The time for which a buffer has waited for the request's body, if one has.
    pub(super) buffering_seconds: Option<f32>,
    /// Whether a response that is read ahead has had to wait for the client.
    pub(super) was_hindered: Option<Rc<Cell<bool>>>,
    pub(super) policy_seconds: f64,
    pub(super) queue_seconds: f64,
    pub(super) grpc_status: Option<u8>,
    /// The start of the last attempt, unless that has failed.
    pub(super) attempt_started: Option<Instant>,
    /// The status with which the last attempt has responded.
    pub(super) attempt_status: Option<u16>,
    pub(super) consumer: Option<Name>,
    pub(super) policies: Box<[Name]>,
    /// Whether the status is the backend's.
    pub(super) is_of_backend: bool,
    pub(super) setbacks: Option<Box<Setbacks>>,
}

/// The facts that a successful request lacks.
#[derive(Debug, Default)]
pub(super) struct Setbacks {
    pub(super) detail: String,
    /// Whether `detail` is a cause for admins, which the client's response must not replace.
    pub(super) has_cause: bool,
    pub(super) policy: Option<Name>,
    pub(super) refusal: String,
    /// The groups and consumers that the refusing policy allows.
    pub(super) allowed: String,
    /// The outcome that the gateway's error gives the request.
    pub(super) error: Option<RequestOutcome>,
    pub(super) attempts: Vec<KeptAttempt>,
    first_wait: Option<Instant>,
    /// The start of the current wait for a place, and the limit that causes it.
    pub(super) queued: Option<(Instant, Refused)>,
    /// The time of all waits for an endpoint or a place.
    pub(super) wait_seconds: f64,
}

impl FailureFacts {
    pub(super) fn new() -> FailureFacts {
        FailureFacts {
            endpoint: None,
            responder: Weak::new(),
            upload: None,
            client_deadline: None,
            awaited: Awaited::Nobody,
            reading_seconds: 0.0,
            buffering_seconds: None,
            was_hindered: None,
            policy_seconds: 0.0,
            queue_seconds: 0.0,
            grpc_status: None,
            attempt_started: None,
            attempt_status: None,
            consumer: None,
            policies: Box::default(),
            is_of_backend: false,
            setbacks: None,
        }
    }

    /// Returns the address of the last attempt's endpoint, or an empty text.
    pub(super) fn address(&self) -> &str {
        self.endpoint.as_ref().map_or("", |place| &place.address)
    }

    pub(super) fn setbacks(&mut self) -> &mut Setbacks {
        self.setbacks.get_or_insert_default()
    }
}

impl ExchangeRecord {
    /// Records the host and the path of a request that no listener has admitted.
    #[cold]
    pub(crate) fn note_refused_target(&mut self, head: &request::Parts) {
        let of_header = || hostname::host_of(head.headers.get(HOST)?.to_str().ok()?);
        let host = head.uri.host().or_else(of_header).unwrap_or_default();
        self.note_target(&host.to_ascii_lowercase(), head, None);
    }

    /// Returns the start of the host and the path.
    pub(super) fn target(&self) -> (String, String) {
        let target = self.with_use(|entry| {
            let (host, path) = entry.origin.as_ref()?.target();
            Some((host.into_owned(), path.into_owned()))
        });
        target.unwrap_or_default()
    }

    /// Records the result of the last attempt, which ends now.
    #[cold]
    pub(crate) fn note_failed_attempt(&mut self, result: &dyn Display) {
        if let Some(tracing) = self.tracing() {
            tracing.with_attempt(|call, _, end| {
                call.error = Some(cut(&result.to_string()));
                *end = Some(self.seconds());
            });
        }
        self.end_attempt(result, None);
    }

    fn end_attempt(&mut self, result: &dyn Display, seconds: Option<f64>) {
        let Some(started) = self.failure.attempt_started.take() else {
            return;
        };
        let endpoint = self.failure.address();
        let attempt = KeptAttempt {
            service: self.service_name().to_owned(),
            endpoint: endpoint.to_owned(),
            start: started
                .saturating_duration_since(self.started)
                .as_secs_f64(),
            seconds: seconds.unwrap_or_else(|| time::since(started).as_secs_f64()),
            result: cut(result
                .to_string()
                .trim_start_matches(&[endpoint, ": "].concat())),
        };
        let attempts = &mut self.failure.setbacks().attempts;
        attempts.truncate(ATTEMPTS_MAX - 1);
        attempts.push(attempt);
    }

    /// Records that the request begins to wait for an endpoint.
    pub(crate) fn note_waiting(&self) {
        self.with_use(|entry| entry.place = None);
        if let Some(watched) = &self.watched {
            watched.set_waiting(true);
        }
    }

    /// Returns the start of the request's first wait, which later waits continue.
    pub(crate) fn first_wait(&mut self) -> &mut Option<Instant> {
        &mut self.failure.setbacks().first_wait
    }

    /// Records a wait for an endpoint, which has lasted from `start` until now.
    #[cold]
    pub(crate) fn note_wait(&mut self, start: Instant) {
        self.note_delay("wait for an endpoint", start);
        self.add_wait(start, "waited for an endpoint");
    }

    pub(super) fn add_wait(&mut self, start: Instant, result: &str) {
        if let Some(watched) = &self.watched {
            watched.set_waiting(false);
        }
        let seconds = time::since(start).as_secs_f64();
        let attempt = KeptAttempt {
            service: self.service_name().to_owned(),
            endpoint: String::new(),
            start: start.saturating_duration_since(self.started).as_secs_f64(),
            seconds,
            result: result.to_owned(),
        };
        self.failure.setbacks().wait_seconds += seconds;
        let attempts = &mut self.failure.setbacks().attempts;
        attempts.truncate(ATTEMPTS_MAX - 1);
        attempts.push(attempt);
    }

    /// Adds the last attempt to the record, unless it has failed and is already there.
    #[cold]
    pub(super) fn close_attempt(&mut self) {
        if let Some(tracing) = self
            .tracing()
            .filter(|_| self.failure.attempt_started.is_some())
        {
            let response = self.failure.attempt_status.zip(self.upstream_seconds);
            tracing.with_attempt(|call, start, end| {
                call.response = response;
                *end = Some(response.map_or(self.seconds(), |(_, seconds)| start + seconds));
            });
        }
        match self.failure.attempt_status.take() {
            Some(status) => {
                self.end_attempt(&format_args!("status {status}"), self.upstream_seconds)
            }
            None => self.end_attempt(&"no response yet", None),
        }
    }

    /// Keeps the request if it has failed or was slow, and counts an error response.
    #[cold]
    pub(super) fn keep(&mut self, outcome: RequestOutcome, seconds: f64) {
        let Some(fault) = self.fault(outcome) else {
            return;
        };
        self.note_if_queued(fault, outcome);
        if matches!(fault, Fault::ClientLeft) {
            self.note_abandoned();
        }
        if self.failure.attempt_started.is_some() {
            self.close_attempt();
        }
        let revision = self.revision().0;

        let facts = &self.failure;
        let (host, path) = &self.target();
        let completed = self.completed(host, outcome, seconds);
        let (policy, refusal) = self.refusal().unwrap_or_default();
        let no_setbacks = Setbacks::default();
        let setbacks = facts.setbacks.as_deref().unwrap_or(&no_setbacks);
        let refusal = match setbacks.allowed.as_str() {
            "" => refusal,
            allowed => &format!("{refusal}; it allows {allowed}"),
        };
        let mut digits = [0; 32];
        let request = KeptRequest {
            millis: Timestamp::of(time::wall()).0,
            id: self.request_id.text(&mut digits),
            client: Some(self.client()),
            peer: Some(self.connection.peer()),
            listener: self.listener_name(host),
            scheme: self.scheme(),
            protocol: Protocol::name(self.version),
            method: self.method,
            host,
            path,
            revision,
            trial: self.served_by(),
            kind: self.kind(),
            route: completed.route,
            rule: self.rule.as_ref().map(|rule| {
                (
                    rule.rule_index,
                    rule.rule.name.as_deref().map_or("", |name| name.as_str()),
                )
            }),
            policies: facts.policies.iter().map(Name::as_str).collect(),
            service: completed.service,
            endpoint: facts.address(),
            consumer: facts.consumer.as_ref().map_or("", Name::as_str),
            status: self.status.as_u16(),
            outcome: Some(outcome),
            fault,
            detail: &setbacks.detail,
            policy,
            refusal: &cut(refusal),
            attempts: &setbacks.attempts,
            bytes: self.bytes,
            seconds,
        };
        let records = &self.connection.worker().records;
        records.kept.add(&request);
        if outcome.status >= 400 {
            let kind = ErrorKind {
                rule: self
                    .rule
                    .as_ref()
                    .map(|rule| (rule.route.clone(), rule.rule_index)),
                service: self.service.as_ref().map(|service| service.id.name.clone()),
                status: outcome.status,
                error: fault.error(request.outcome),
            };
            records.note_error_response(kind, time::now(), Revision(revision));
        }
    }
}
