//! Applies the policies' `telemetry` to a record, and passes the record's events to its trace.

use std::collections::BTreeMap;
use std::time::Instant;

use http::{HeaderMap, HeaderName, Request};
use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::spec::{Logged, Telemetry};
use raftgate_observe::{Call, RequestOutcome, Side, Step, StepKind};
use raftgate_table::{AttachedPolicy, Snapshot};
use raftgate_upstream::Endpoint;

use super::trace::{Tracing, url_of};
use super::{ExchangeRecord, cut, header_text, url_text};

/// The recorded value of a header from which a policy reads credentials.
const HIDDEN: &str = "[credential]";

/// Returns the values of those headers in `names` that a message has.
fn recorded(
    names: &[HeaderName],
    headers: &HeaderMap,
    is_credential: impl Fn(&HeaderName) -> bool,
) -> BTreeMap<String, String> {
    let value = |name: &HeaderName| {
        if is_credential(name) {
            return HIDDEN.to_owned();
        }
        let mut words = name.as_str().split(['-', '_']);
        let has_url = words.any(|word| {
            matches!(
                word,
                "uri" | "url" | "path" | "location" | "referer" | "link"
            )
        });
        let mut lines = headers.get_all(name).iter().map(|line| match has_url {
            true => url_text(line.as_bytes()),
            false => header_text(line.as_bytes()),
        });
        cut(&lines.join(", "))
    };
    let present = names.iter().filter(|name| headers.contains_key(*name));
    present
        .map(|name| (name.as_str().to_owned(), value(name)))
        .collect()
}

impl ExchangeRecord {
    /// Returns the request's part in its trace, if this node traces.
    #[inline]
    pub(crate) fn tracing(&self) -> Option<&Tracing> {
        self.log.as_ref()?.tracing.as_ref()
    }

    /// Applies the listener's policies, which stay in force unless the request gets those of a rule.
    #[cold]
    pub(super) fn follow_listener(&mut self, host: &str, path: &str, headers: &HeaderMap) {
        let table = self.connection.worker().live.load();
        let telemetry = table.listener_telemetry(self.listener_name(host), host, path);
        self.follow(telemetry, headers, |name| {
            table.is_unusual_credential(name, &[])
        });
    }

    /// Applies the policies of the request's rule, service and listener.
    #[inline]
    pub(crate) fn follow_policies(
        &mut self,
        table: &Snapshot,
        chain: &[AttachedPolicy],
        headers: &HeaderMap,
    ) {
        if let Some(log) = &self.log {
            let telemetry = table.telemetry(chain, self.listener_name(&log.host));
            self.follow(telemetry, headers, |name| {
                table.is_unusual_credential(name, chain)
            });
        }
    }

    fn follow(
        &mut self,
        telemetry: Telemetry,
        headers: &HeaderMap,
        is_credential: impl Fn(&HeaderName) -> bool,
    ) {
        let Some(log) = &mut self.log else { return };
        if let Some(tracing) = &mut log.tracing {
            tracing.decide(telemetry.traced);
        }
        log.logged = telemetry.logged;
        log.headers.request_headers = recorded(&telemetry.request_headers, headers, is_credential);
        log.response_headers = telemetry.response_headers;
    }

    /// Records the response's headers that the policies name.
    #[inline]
    pub(crate) fn note_response_headers(&mut self, headers: &HeaderMap) {
        if let Some(log) = self
            .log
            .as_mut()
            .filter(|log| !log.response_headers.is_empty())
        {
            let table = self.connection.worker().live.load();
            log.headers.response_headers = recorded(&log.response_headers, headers, |name| {
                table.is_unusual_credential(name, &[])
            });
        }
    }

    /// Returns true if the policies let the request into the access log.
    pub(super) fn is_logged(&self, logged: Option<Logged>, outcome: RequestOutcome) -> bool {
        let point = || self.connection.worker().random();
        logged.is_none_or(|logged| logged.includes(outcome.status >= 400, point))
    }

    /// Adds the trace context to the backend request if tracing is enabled.
    #[inline]
    pub(crate) fn pass_trace_on(&self, headers: &mut HeaderMap) {
        if let Some(tracing) = self.tracing() {
            tracing.pass_on(headers);
        }
    }

    /// Shows the time from `start` until now in the trace.
    pub(crate) fn note_delay(&self, name: &'static str, start: Instant) {
        if let Some(tracing) = self.tracing() {
            tracing.note_delay(name, start, time::now());
        }
    }

    #[cold]
    pub(super) fn trace_attempt<B>(
        &self,
        tracing: &Tracing,
        endpoint: &Endpoint,
        request: &mut Request<B>,
    ) {
        let target = request.uri().clone();
        let method = request.method().clone();
        let call = || Call {
            method,
            service: self.service_name().to_owned(),
            endpoint: self.failure.address().to_owned(),
            url: self
                .service()
                .map(|service| url_of(service, endpoint, target.path()))
                .unwrap_or_default(),
            ..Call::default()
        };
        tracing.begin_attempt(call, request.headers_mut());
    }

    /// Completes the steps, and returns them. The attempt whose response the client gets lasts until the
    /// end of its body.
    pub(super) fn end_steps(&self, tracing: &Tracing, outcome: RequestOutcome) -> Vec<Step> {
        let facts = &self.failure;
        let has_later_step = tracing
            .steps
            .borrow()
            .last()
            .is_some_and(|step| !matches!(step.kind, StepKind::Attempt(_)));
        tracing.with_attempt(|call, start, end| {
            call.response = call
                .response
                .or(facts.attempt_status.zip(self.upstream_seconds));
            if call.response.is_some() && facts.is_of_backend {
                // The time of a script that sees the response is not the backend's.
                *end = call
                    .response
                    .filter(|_| has_later_step)
                    .map(|(_, seconds)| start + seconds);
                call.grpc_status = facts.grpc_status;
                let is_broken = outcome.side == Some(Side::Endpoint);
                call.error = self.error.filter(|_| is_broken).map(str::to_owned);
            }
        });
        if let Some(upload) = facts
            .upload
            .as_ref()
            .filter(|upload| upload.time_waited().as_millis() > 0)
        {
            let end = upload.completed_at().unwrap_or_else(time::now);
            tracing.note_delay("upload", self.started, end);
        }
        tracing.steps.take()
    }
}
