//! Collects the facts that describe a request if it fails or is slow, and keeps that request.

use std::borrow::Cow;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Instant;

use http::header::HOST;
use http::{HeaderMap, request};
use raftgate_base::time;
use raftgate_model::{Name, Timestamp, hostname};
use raftgate_observe::ErrorKind;
use raftgate_observe::kept::{Fault, KeptAttempt, KeptRequest};

use super::{ExchangeRecord, cut};
use crate::message::grpc::GRPC_STATUS;
use crate::message::protocol::Protocol;

const TARGET_BYTES_MAX: usize = 128;
/// The number of attempts in a record. The last one is always among them.
const ATTEMPTS_MAX: usize = 8;
/// The shortest wait for a response's headers that can count as slow.
pub(super) const SLOW_SECONDS: f64 = 0.5;
/// The multiple of a route's mean duration from which a wait is unusual.
const SLOW_FACTOR: f64 = 3.0;
/// The number of requests from which a route's mean is known.
const MEAN_REQUESTS_MIN: u64 = 20;

/// The facts. They are cheap to note, because most requests do not need them.
#[derive(Debug)]
pub(super) struct FailureFacts {
    /// The start of the host and the path.
    target: [u8; TARGET_BYTES_MAX],
    host_length: usize,
    length: usize,
    pub(super) endpoint: Option<Rc<str>>,
    /// The start of the last attempt, unless that has failed.
    pub(super) attempt_started: Option<Instant>,
    /// The status with which the last attempt has responded.
    pub(super) attempt_status: Option<u16>,
    pub(super) consumer: Option<Name>,
    pub(super) policies: Vec<Name>,
    pub(super) detail: String,
    /// Whether the status is the backend's.
    pub(super) is_of_backend: bool,
    /// Whether `detail` is a cause for admins, which the client's response must not replace.
    pub(super) has_cause: bool,
    pub(super) setbacks: Option<Box<Setbacks>>,
}

/// The facts that a successful request lacks.
#[derive(Debug, Default)]
pub(super) struct Setbacks {
    pub(super) policy: Option<Name>,
    pub(super) refusal: String,
    /// The groups and consumers that the refusing policy allows.
    pub(super) allowed: String,
    pub(super) fault: Option<Fault<'static>>,
    attempts: Vec<KeptAttempt>,
}

impl FailureFacts {
    pub(super) fn new() -> FailureFacts {
        FailureFacts {
            target: [0; TARGET_BYTES_MAX],
            host_length: 0,
            length: 0,
            endpoint: None,
            attempt_started: None,
            attempt_status: None,
            consumer: None,
            policies: Vec::new(),
            detail: String::new(),
            is_of_backend: false,
            has_cause: false,
            setbacks: None,
        }
    }

    pub(super) fn setbacks(&mut self) -> &mut Setbacks {
        self.setbacks.get_or_insert_default()
    }

    pub(super) fn set_target(&mut self, host: &str, path: &str) {
        self.host_length = host.len().min(TARGET_BYTES_MAX);
        self.length = (host.len() + path.len()).min(TARGET_BYTES_MAX);
        let (of_host, of_path) = self.target[..self.length].split_at_mut(self.host_length);
        of_host.copy_from_slice(&host.as_bytes()[..of_host.len()]);
        of_path.copy_from_slice(&path.as_bytes()[..of_path.len()]);
    }

    fn target(&self) -> Cow<'_, str> {
        match str::from_utf8(&self.target[..self.length]) {
            Ok(target) if self.length < TARGET_BYTES_MAX => target.into(),
            _ => String::from_utf8_lossy(&self.target) + "…",
        }
    }
}

impl ExchangeRecord {
    /// Records the host and the path of a request that no listener has admitted.
    #[cold]
    pub(crate) fn note_refused_target(&mut self, head: &request::Parts) {
        let of_header = || hostname::host_of(head.headers.get(HOST)?.to_str().ok()?);
        let host = head.uri.host().or_else(of_header).unwrap_or_default();
        self.failure
            .set_target(&host.to_ascii_lowercase(), head.uri.path());
    }

    /// Records the result of the last attempt, which ends now.
    #[cold]
    pub(crate) fn note_failed_attempt(&mut self, result: &dyn Display) {
        self.end_attempt(result, None);
    }

    fn end_attempt(&mut self, result: &dyn Display, seconds: Option<f64>) {
        let Some(started) = self.failure.attempt_started.take() else {
            return;
        };
        let endpoint = self.failure.endpoint.as_deref().unwrap_or_default();
        let attempt = KeptAttempt {
            service: self.completed("", 0.0).service.to_owned(),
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

    /// Adds the last attempt to the record, unless it has failed and is already there.
    #[cold]
    pub(super) fn close_attempt(&mut self) {
        match self.failure.attempt_status.take() {
            Some(status) => {
                self.end_attempt(&format_args!("status {status}"), self.upstream_seconds)
            }
            None => self.end_attempt(&"no response yet", None),
        }
    }

    /// Records the error with which a backend has ended a gRPC call, if there is one.
    pub(crate) fn note_grpc_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get(GRPC_STATUS).filter(|status| *status != "0") {
            let number = status.to_str().ok().and_then(|text| text.parse().ok());
            self.failure.setbacks().fault = Some(Fault::Grpc(number.unwrap_or(u8::MAX)));
        }
    }

    /// Returns true if the backend's headers have taken much longer than the route's requests usually do.
    fn is_slow(&self) -> bool {
        let Some((sent, seconds)) = self.failure.attempt_started.zip(self.upstream_seconds) else {
            return false;
        };
        let waited = sent.saturating_duration_since(self.started).as_secs_f64() + seconds;
        let durations = self
            .connection
            .worker()
            .recorders
            .counters
            .handle(self.labels())
            .duration;
        let known = durations.filter(|all| all.get_sample_count() >= MEAN_REQUESTS_MIN);
        let mean = known.map_or(0.0, |all| {
            all.get_sample_sum() / all.get_sample_count() as f64
        });
        waited >= SLOW_SECONDS.max(SLOW_FACTOR * mean)
    }

    fn fault(&self) -> Option<Fault<'static>> {
        let of_status = || match self.status.as_u16() {
            400.. if self.failure.is_of_backend => Some(Fault::Backend),
            499 => Some(Fault::ClientLeft),
            400.. => Some(Fault::Status),

            _ => self.is_slow().then_some(Fault::Slow),
        };
        let noted = self
            .failure
            .setbacks
            .as_ref()
            .and_then(|setbacks| setbacks.fault);
        self.error.map(Fault::Gateway).or(noted).or_else(of_status)
    }

    /// Keeps the request if it has failed or was slow, and counts an error response.
    #[cold]
    pub(super) fn keep(&mut self, seconds: f64) {
        let Some(fault) = self.fault() else { return };
        if self.failure.attempt_started.is_some() {
            self.close_attempt();
        }
        let revision = self.revision().0;

        let facts = &self.failure;
        let target = facts.target();
        let (host, path) = target
            .split_at_checked(facts.host_length)
            .unwrap_or((&target, ""));
        let completed = self.completed(host, seconds);
        let (policy, refusal) = self.refusal().unwrap_or_default();
        let refusal = match facts
            .setbacks
            .as_ref()
            .filter(|setbacks| !setbacks.allowed.is_empty())
        {
            Some(setbacks) => &format!("{refusal}; it allows {}", setbacks.allowed),
            None => refusal,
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
            endpoint: facts.endpoint.as_deref().unwrap_or_default(),
            consumer: facts.consumer.as_ref().map_or("", Name::as_str),
            status: completed.status,
            fault,
            detail: &facts.detail,
            policy,
            refusal: &cut(refusal),
            attempts: facts
                .setbacks
                .as_ref()
                .map_or(&[], |setbacks| &setbacks.attempts),
            bytes: self.bytes,
            seconds,
        };
        let metrics = &self.connection.worker().metrics;
        metrics.kept().add(&request);
        if request.status >= 400 {
            let kind = ErrorKind {
                rule: self
                    .rule
                    .as_ref()
                    .map(|rule| (rule.route.clone(), rule.rule_index)),
                service: self.service.as_ref().map(|service| service.id.name.clone()),
                status: request.status,
                error: (!facts.is_of_backend).then(|| self.error.unwrap_or_default()),
            };
            metrics.note_error_response(kind, time::now(), &request);
        }
    }
}
