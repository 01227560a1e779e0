//! Builds the entry of an exchange for the access log, tails and traces.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::Timestamp;
use raftgate_observe::{AccessEntry, RequestOutcome, Requester, Span, Tailed};
use raftgate_table::Service;

use super::delays::SLOW_SECONDS;
use super::{ExchangeRecord, LogFields};
use crate::message::protocol::Protocol;

impl ExchangeRecord {
    /// Writes the request to the access log, to the tails that want it and, if it is sampled, to its
    /// trace.
    pub(super) fn write_entry(
        &mut self,
        mut fields: Box<LogFields>,
        outcome: RequestOutcome,
        duration: f64,
    ) {
        let worker = self.connection.worker();
        let completed = self.completed(&fields.host, outcome, duration);
        let mut digits = [0; 32];
        let requester = Requester {
            id: self.request_id.text(&mut digits),
            client: Some(self.client()),
            consumer: self.failure.consumer.as_ref().map_or("", Name::as_str),
        };
        let tails = worker.records.tails.reserve_for(&completed, &requester);
        let tracing = fields.tracing.take();
        let trace = tracing.as_ref().map(|tracing| tracing.trace);
        let sampled = tracing.filter(|tracing| tracing.trace.is_sampled);
        let is_logged =
            worker.recorders.sinks.borrow().logs() && self.is_logged(fields.logged, outcome);
        if tails.is_empty() && sampled.is_none() && !is_logged {
            return;
        }
        let pattern = fields.pattern.take();
        let method = std::mem::take(&mut fields.method);
        let headers = std::mem::take(&mut fields.headers);
        let is_grpc = fields.is_grpc;
        let cache = fields.cache;
        let cost = fields.cost;
        let waited = self
            .failure
            .setbacks
            .as_ref()
            .map(|setbacks| setbacks.wait_seconds);
        let mut entry = AccessEntry {
            cache: cache.result,
            cache_detail: cache.detail,
            cost,
            trial: self.served_by(),
            grpc_status: self.failure.grpc_status,
            wait_duration: waited.filter(|seconds| *seconds > 0.0),
            request_headers: headers.request_headers,
            response_headers: headers.response_headers,
            ..self.entry(*fields, duration)
        };
        entry.set_outcome(outcome);
        for tail in tails {
            let tailed = Tailed {
                scheme: Some(self.scheme()),
                listener: Some(self.listener_name(&entry.host).to_owned()),
                entry: AccessEntry {
                    consumer: self.failure.consumer.as_ref().map(Name::to_string),
                    ..entry.clone()
                },
            };
            tail.push(tailed);
        }
        let sinks = self.connection.worker().recorders.sinks.borrow();
        if let Some((traces, tracing)) = sinks.traces.as_ref().zip(sampled) {
            let entry = if is_logged {
                entry.clone()
            } else {
                std::mem::take(&mut entry)
            };
            let span = Span {
                steps: self.end_steps(&tracing, outcome),
                is_grpc,
                request_bytes: self
                    .failure
                    .upload
                    .as_ref()
                    .map(|upload| upload.total_bytes()),
                reading_seconds: self.failure.reading_seconds.into(),
                trace: tracing.trace,
                state: tracing.state,
                method,
                ended: time::wall()
                    - time::since(self.started).saturating_sub(Duration::from_secs_f64(duration)),
                scheme: self.scheme(),
                version: entry.protocol.trim_start_matches("HTTP/"),
                pattern,
                entry,
            };
            traces.record(span);
        }
        if is_logged {
            sinks.log(entry, trace);
        }
    }

    /// Passes a request whose details were not collected to the tails. A quick one that began while they were short of
    /// room is only counted, so that the rest of their room remains for slow ones.
    #[cold]
    pub(super) fn tail_without_details(&mut self, outcome: RequestOutcome, duration: f64) {
        let tails = &self.connection.worker().records.tails;
        if self.earlier_tails == tails.started() && duration < SLOW_SECONDS {
            return tails.skip(&self.completed("", outcome, duration));
        }
        let (host, path) = self.target();
        let error_detail = self
            .failure
            .setbacks
            .as_ref()
            .map(|setbacks| setbacks.detail.clone());
        let fields = LogFields {
            host,
            path,
            error_detail: error_detail.filter(|detail| !detail.is_empty()),
            consumer: self.failure.consumer.as_ref().map(Name::to_string),
            ..LogFields::default()
        };
        self.write_entry(Box::new(fields), outcome, duration);
    }

    fn entry(&mut self, log: LogFields, duration: f64) -> AccessEntry {
        let name_of = |service: &Arc<Service>| service.id.name.as_str().to_owned();
        AccessEntry {
            time: Timestamp::of(time::wall()).rfc3339_millis(),
            node: (self.connection.worker().metrics.node_id.get()).cast_unsigned(),
            request_id: String::from_utf8_lossy(self.request_id().as_bytes()).into_owned(),
            trace_id: log.trace_id,
            client: self.client().to_string(),
            peer: self.connection.peer().to_string(),
            protocol: Protocol::name(self.version),
            method: self.method,
            host: log.host,
            path: log.path,
            user_agent: log.user_agent,
            referer: log.referer,
            kind: self.kind(),
            route: self
                .rule
                .as_ref()
                .map(|rule| rule.route.as_str().to_owned())
                .unwrap_or_default(),
            rule: self.rule.as_ref().map(|rule| {
                rule.rule.name.as_deref().map_or_else(
                    || rule.rule_index.to_string(),
                    |name| name.as_str().to_owned(),
                )
            }),
            captures: log.captures,
            revision: self.revision().0,
            service: self.service.as_ref().map(name_of).unwrap_or_default(),
            endpoint: self.failure.address().to_owned(),
            status: self.status.as_u16(),
            bytes: self.bytes,
            duration,
            upstream_duration: self.upstream_seconds,
            attempts: self.attempts,
            error: self.error.map(str::to_owned),
            error_detail: log.error_detail,
            consumer: log.consumer,
            credential: log.credential,
            policy: self.refusal().map(|(policy, _)| policy.to_owned()),
            refusal: self.refusal().map(|(_, reason)| reason.to_owned()),
            ..AccessEntry::default()
        }
    }
}
