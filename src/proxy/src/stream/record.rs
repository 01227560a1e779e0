//! Collects the data about one connection, and writes it to the metrics, the access log and tails
//! when the record is dropped.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use http::{Method, StatusCode};
use raftgate_base::time;
use raftgate_model::Timestamp;
use raftgate_model::spec::Logged;
use raftgate_model::spec::StreamMode;
use raftgate_model::trial::{Response, Sender};
use raftgate_model::{Name, Revision};
use raftgate_observe::Tailed;
use raftgate_observe::callers::CallerCounts;
use raftgate_observe::{AccessEntry, Completed, Counter, Pair, RequestOutcome, Side};
use raftgate_table::policy::{Closed, Section};
use raftgate_table::samples::{Cohort, Observation, Shape};
use raftgate_table::{CompiledRule, Matched};

use super::Client;
use crate::worker::Worker;
use crate::worker::sampler::PendingShape;

/// The reason why a connection ended.
#[derive(Debug)]
pub(super) enum Ending {
    Closed,
    NoRoute,
    Blocked,
    Refused(Box<Closed>),
    NoBackend(String),
    Limited,
    ConnectFailed(String),
    Broken(std::io::Error),
    EndpointDown,
    Idle,
    Drained,
    /// A new flow has taken the place of this one.
    Displaced,
}

impl Ending {
    /// Returns the metric's label, and the cause if there is more to say.
    fn described(&self) -> (&'static str, Option<String>) {
        match self {
            Ending::Closed => ("closed", None),
            Ending::NoRoute => ("no_route", None),
            Ending::Blocked => ("blocked", None),
            Ending::Refused(_) => ("refused", None),
            Ending::NoBackend(cause) => ("no_backend", Some(cause.clone())),
            Ending::Limited => ("limited", None),
            Ending::ConnectFailed(cause) => ("connect_failed", Some(cause.clone())),
            Ending::Broken(error) => ("broken", Some(error.to_string())),
            Ending::EndpointDown => ("endpoint_down", None),
            Ending::Idle => ("idle", None),
            Ending::Drained => ("drained", None),
            Ending::Displaced => ("displaced", None),
        }
    }
}

/// The data about one connection.
#[derive(Debug)]
pub(super) struct StreamRecord {
    worker: Rc<Worker>,
    started: Instant,
    mode: StreamMode,
    client: IpAddr,
    host: String,
    /// The rule, with its counters for the bytes to the backend and to the client.
    rule: Option<(Arc<CompiledRule>, [Counter; 2])>,
    endpoint: String,
    attempts: u32,
    bytes: u64,
    pub(super) revision: Revision,
    pub(super) service: Option<Name>,
    pub(super) ending: Ending,
    /// The connections that the policies log, or `None` for all.
    pub(super) logged: Option<Logged>,
    shape: Option<Box<PendingShape>>,
    observation: Option<Box<Observation>>,
}

impl StreamRecord {
    pub(super) fn begin(worker: &Rc<Worker>, client: &Client<'_>) -> StreamRecord {
        worker.metrics.streams_active.inc();
        let table = worker.live.load();
        StreamRecord {
            worker: Rc::clone(worker),
            started: time::now(),
            mode: client.mode,
            client: client.address(),
            host: client.host.clone(),
            rule: None,
            endpoint: String::new(),
            attempts: 0,
            bytes: 0,
            revision: Revision::ZERO,
            service: None,
            ending: Ending::Drained,
            logged: table
                .listener_telemetry(client.listener.name(), &client.host, "/")
                .logged,
            shape: None,
            observation: None,
        }
    }

    fn kind(&self) -> &'static str {
        self.mode.route_kind().as_str()
    }

    pub(super) fn note_rule(&mut self, rule: &Arc<CompiledRule>) {
        let family = &self.worker.metrics.stream_bytes;
        let counter =
            |direction| family.with_label_values(&[self.kind(), rule.route.as_str(), direction]);
        self.rule = Some((Arc::clone(rule), ["to_backend", "to_client"].map(counter)));
    }

    /// Keeps the connection's shape, if the sampler draws it.
    pub(super) fn sample(&mut self, client: &Client<'_>, matched: Option<&Matched>) {
        let rule = matched.map(|matched| &*matched.rule);
        let draw = self.worker.recorders.sampler.draw(
            rule,
            &client.host,
            &Method::CONNECT,
            client.listener.name(),
        );
        self.observation = draw.map(|draw| {
            let kind = self.mode.route_kind();
            let cohort = Cohort::of_stream(client.listener.name(), &client.host);
            let observation = Observation::new(
                &self.worker.live.load(),
                cohort,
                matched.map(|matched| (kind, &matched.rule)),
                draw.weight,
                self.started,
            );
            Box::new(Observation {
                revision: self.revision,
                ..observation
            })
        });
        self.shape = draw.map(|draw| {
            let shape = Shape::of_connection(self.revision, client.listener, &client.host, matched);
            PendingShape::new(shape, draw, matched)
        });
    }

    /// Counts the connection once it has a backend, or has failed. It may then stay open for days.
    pub(super) fn note_start(&mut self, failure: Option<&Ending>) {
        let status = match failure {
            None => StatusCode::OK,
            Some(Ending::NoRoute) => StatusCode::NOT_FOUND,
            Some(Ending::Refused(_) | Ending::Blocked) => StatusCode::FORBIDDEN,
            Some(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        if self.worker.records.callers.is_enabled() {
            let way = [
                self.rule.as_ref().map(|(rule, _)| &rule.route),
                self.service.as_ref(),
            ];
            let counts = CallerCounts::of(RequestOutcome::of(status.as_u16(), Side::Gateway), 0.0);
            self.worker.count_caller(way, self.client, None, counts);
        }
        if let Some(mut observation) = self.observation.take() {
            observation.way.service = self.service.as_ref().map(Name::to_string);
            observation.outcome.response = Response::of(status.as_u16(), false);
            observation.outcome.sender = failure.map_or(Sender::Backend, |_| Sender::Gateway);
            if let Some(Ending::Refused(refusal)) = failure {
                observation.way.policy = Some(refusal.policy.to_string());
                observation.outcome.sender = Sender::Policy;
            }
            self.worker.recorders.sampler.observe(*observation);
        }
        if let Some(mut shape) = self.shape.take() {
            if let Some(Ending::Refused(refusal)) = failure {
                shape.note_policy(&refusal.policy);
            }
            self.worker
                .recorders
                .sampler
                .record(*shape, status.as_u16(), failure.is_none());
        }
        if let Some((rule, _)) = &self.rule {
            let pair = Pair {
                kind: self.kind().to_owned(),
                route: rule.route.to_string(),
                service: self
                    .service
                    .as_ref()
                    .map(Name::to_string)
                    .unwrap_or_default(),
            };
            self.worker.metrics.note_connection(pair, status.as_str());
        }
    }

    pub(super) fn note_try(&mut self, address: &str) {
        self.attempts += 1;
        address.clone_into(&mut self.endpoint);
    }

    pub(super) fn add_bytes(&mut self, to_backend: usize, to_client: usize) {
        self.bytes += to_client as u64;
        if let Some((_, [up, down])) = &self.rule {
            for (counter, bytes) in [(up, to_backend), (down, to_client)]
                .into_iter()
                .filter(|(_, bytes)| *bytes > 0)
            {
                counter.inc_by(bytes as u64);
            }
        }
    }

    fn entry(&self, completed: &Completed<'_>) -> AccessEntry {
        let (result, error_detail) = self.ending.described();
        let refusal = match &self.ending {
            Ending::Refused(refusal) => Some(refusal),
            _ => None,
        };
        let rule = self.rule.as_ref().and_then(|(it, _)| it.rule.name.as_ref());
        AccessEntry {
            time: Timestamp::of(time::wall()).rfc3339_millis(),
            node: self.worker.metrics.node_id.get().cast_unsigned(),
            client: self.client.to_string(),
            peer: self.client.to_string(),
            protocol: self.mode.protocol(),
            host: self.host.clone(),
            kind: if self.rule.is_some() { self.kind() } else { "" },
            route: completed.route.to_owned(),
            rule: rule.map(ToString::to_string),
            revision: self.revision.0,
            service: completed.service.to_owned(),
            endpoint: self.endpoint.clone(),
            bytes: self.bytes,
            duration: completed.seconds,
            attempts: self.attempts,
            error: (!matches!(self.ending, Ending::Closed)).then(|| result.to_owned()),
            error_detail,
            policy: refusal.map(|it| it.policy.to_string()),
            refusal: refusal.map(|it| it.detail.clone()),
            ..AccessEntry::default()
        }
    }
}

impl Drop for StreamRecord {
    fn drop(&mut self) {
        let metrics = &self.worker.metrics;
        let completed = Completed {
            route: self.rule.as_ref().map_or("", |(it, _)| it.route.as_str()),
            service: self.service.as_ref().map_or("", Name::as_str),
            host: &self.host,
            status: 0,
            seconds: time::since(self.started).as_secs_f64(),
        };
        metrics.streams_active.dec();
        let labels = [
            self.kind(),
            completed.route,
            completed.service,
            self.ending.described().0,
        ];
        metrics.streams.with_label_values(&labels).inc();
        if let Ending::Refused(refusal) = &self.ending {
            let section = refusal.section.map_or("missing", Section::as_str);
            metrics
                .policy_refusals
                .with_label_values(&[refusal.policy.as_str(), section, ""])
                .inc();
        }
        let has_failed = !matches!(
            self.ending,
            Ending::Closed | Ending::Drained | Ending::Displaced
        );
        if has_failed
            || self.worker.records.tails.is_active()
            || self.worker.recorders.has_sinks.get()
        {
            self.worker.write_entry(
                Tailed {
                    entry: self.entry(&completed),
                    ..Tailed::default()
                },
                None,
                has_failed,
                self.logged,
            );
        }
    }
}
