//! Collects data about one exchange for metrics, the access log, tails and traces. The data is
//! written when the record is dropped, regardless of how the exchange ends.

mod callers;
mod client;
pub(crate) mod counters;
mod delays;
pub(crate) mod ending;
mod entry;
mod failure;
mod judged;
mod places;
mod policies;
mod propagation;
mod service;
mod telemetry;
pub(crate) mod trace;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use http::header::{REFERER, USER_AGENT};
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Version, request};
use raftgate_base::time;
use raftgate_model::Revision;
use raftgate_model::spec::Logged;
use raftgate_model::trial::TrialId;
use raftgate_observe::{Completed, Propagators, RecordedHeaders, RequestOutcome, Traces};
use raftgate_table::{CompiledRule, Matched, Service, UsualCounter, is_grpc};
use raftgate_upstream::{ClientBody, InFlight};

use self::client::Reported;
use self::counters::{Counters, Labels, method_label};
use self::delays::SLOW_SECONDS;
use self::ending::Awaited;
use self::failure::FailureFacts;
pub(super) use self::service::EndpointGuard;
use self::trace::Tracing;
use super::bill::Bill;
use super::forward::outcome::BreakerOutcome;
use crate::connection::Downstream;
use crate::connection::parts::Parts;
use crate::connection::revocation::Cause;
use crate::message::header_set::HeaderSet;
use crate::message::headers::RequestId;
use crate::worker::callers::Origin;
use crate::worker::sampler::PendingShape;
use crate::worker::trials::Part;
use crate::worker::uses::{Entry, Kind};
use crate::worker::watched::Watched;

/// The maximum size of a captured value or a header in the access log and in traces. Longer values are
/// truncated and end in `…`. The logged path contains the full value.
const CAPTURE_BYTES_MAX: usize = 256;

/// The data collected about one exchange.
#[derive(Debug)]
pub(crate) struct ExchangeRecord {
    connection: Rc<Downstream>,
    started: Instant,
    method: &'static str,
    version: Version,
    reported: Reported,
    /// The response status. The initial value is 499, nginx's code for a client that disconnects
    /// before the response is sent.
    status: StatusCode,
    rule: Option<Arc<CompiledRule>>,
    service: Option<Arc<Service>>,
    /// The revision of the routing table, or `None` before routing.
    revision: Option<Revision>,
    bytes: u64,
    attempts: u32,
    upstream_seconds: Option<f64>,
    error: Option<&'static str>,
    request_id: RequestId,
    log: Option<Box<LogFields>>,
    held: Option<Box<places::Held>>,
    /// The outcome of the last attempt, or a failure if the service had no endpoint.
    pub(super) outcome: BreakerOutcome,
    /// The guard that counts the last attempt against its endpoint, until the body or tunnel ends.
    pub(super) in_flight: Option<InFlight>,
    /// Whether the request is the gateway's own, and so is neither counted nor logged.
    pub(super) is_background: bool,
    /// Whether an endpoint may have acted on the request.
    pub(super) may_be_processed: bool,
    /// Whether the service is a fallback.
    pub(super) is_passed_on: bool,
    /// Whether the response's body is read ahead of the client.
    pub(super) buffers_response: bool,
    pub(super) bill: Option<Box<Bill>>,
    failure: FailureFacts,
    /// The shape of a sampled request, until its status is known.
    pub(super) shape: Option<Box<PendingShape>>,
    pub(super) trial: Option<Box<Part>>,
    pub(super) watched: Option<Rc<Watched>>,
    /// The key of the exchange's entry in the worker's [`uses`](crate::worker::uses).
    use_key: u32,
    /// The number of tails that had started before the request.
    earlier_tails: u64,
}

/// The fields that only the access log, tails and traces need.
#[derive(Debug, Default)]
struct LogFields {
    trace_id: Option<String>,
    tracing: Option<Tracing>,
    /// The requests that the policies log, or `None` for all.
    logged: Option<Logged>,
    headers: RecordedHeaders,
    /// The headers to record once there is a response.
    response_headers: Vec<HeaderName>,
    is_grpc: bool,

    method: Method,
    error_detail: Option<String>,
    host: String,
    path: String,
    user_agent: Option<String>,
    referer: Option<String>,

    pattern: Option<String>,
    captures: BTreeMap<String, String>,

    consumer: Option<String>,
    credential: Option<String>,

    cache: CacheResult,
    cost: Option<u64>,
}

/// The part that the cache had in a request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CacheResult {
    /// The result, such as `hit`.
    pub(crate) result: Option<&'static str>,
    /// The reason why the response was not stored.
    pub(crate) detail: Option<&'static str>,
}

impl LogFields {
    #[inline(never)]
    fn of(
        connection: &Downstream,
        request: &Request<ClientBody>,
        started: Instant,
    ) -> Box<LogFields> {
        let headers = request.headers();
        let sinks = connection.worker().recorders.sinks.borrow();
        let tracer = sinks.traces.as_ref().and_then(Traces::tracer);
        let tracing = tracer.map(|tracer| Tracing::begin(connection, tracer, headers, started));
        let trace_id = match &tracing {
            Some(tracing) => Some(tracing.trace.trace_id),
            None => propagation::read(Propagators::W3C, headers)
                .ids
                .map(|(id, _)| id),
        };
        let logged = |name| sinks.logs().then(|| headers.get(name)).flatten();
        let user_agent = tracer.map_or_else(|| logged(USER_AGENT), |_| headers.get(USER_AGENT));
        Box::new(LogFields {
            trace_id: trace_id.map(|id| id.to_string()),
            is_grpc: tracing.is_some() && is_grpc(request.method(), headers),
            tracing,
            method: request.method().clone(),
            path: request.uri().path().to_owned(),
            user_agent: user_agent.map(|value| header_text(value.as_bytes())),
            referer: logged(REFERER).map(|value| url_text(value.as_bytes())),
            ..LogFields::default()
        })
    }
}

impl ExchangeRecord {
    /// Starts the record for a new request. It is boxed because it travels with the response body,
    /// which the HTTP library moves several times.
    pub(crate) fn begin(
        connection: &Rc<Downstream>,
        request: &Request<ClientBody>,
        present: HeaderSet,
    ) -> Box<ExchangeRecord> {
        connection.begin_exchange();
        connection.worker().metrics.requests_active.inc();
        let worker = connection.worker();
        let started = time::now();
        let log = (worker.recorders.has_sinks.get() || worker.records.tails.needs_details())
            .then(|| LogFields::of(connection, request, started));
        let method = method_label(request.method());
        let reported = Reported::of(connection, request.headers());
        let origin = Origin::new(reported.client(connection), method);
        Box::new(ExchangeRecord {
            started,
            use_key: worker
                .uses
                .add(Some(connection), Some(origin), Kind::Request, started),
            earlier_tails: worker.records.tails.started(),
            method,
            version: request.version(),
            reported,
            status: StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
            rule: None,
            service: None,
            revision: None,
            bytes: 0,
            attempts: 0,
            upstream_seconds: None,
            error: None,
            request_id: RequestId::of(request.headers(), present, || {
                connection.worker().random_id()
            }),
            log,
            held: None,
            outcome: BreakerOutcome::Failure,
            in_flight: None,
            is_background: false,
            may_be_processed: false,
            is_passed_on: false,
            buffers_response: false,
            bill: None,
            failure: FailureFacts::new(),
            shape: None,
            trial: None,
            watched: None,
            connection: Rc::clone(connection),
        })
    }

    /// Starts the record for a request that no client waits for.
    pub(crate) fn in_background(
        connection: &Rc<Downstream>,
        matched: &Matched,
    ) -> Box<ExchangeRecord> {
        let request = Request::new(ClientBody::Empty);
        let mut record =
            ExchangeRecord::begin(connection, &request, HeaderSet::of(request.headers()));
        record.is_background = true;
        record.with_use(|entry| {
            entry.origin = None;
            entry.note_match(matched);
        });
        record
    }

    /// Returns the time at which the request headers were fully received.
    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Records the requested host and path. `normal_path` is the one that policies compare.
    #[inline]
    pub(crate) fn note_target(
        &mut self,
        host: &str,
        head: &request::Parts,
        normal_path: Option<&str>,
    ) {
        let path = head.uri.path();
        self.with_use(|entry| {
            entry
                .origin
                .iter_mut()
                .for_each(|origin| origin.set_target(host, path))
        });
        if let Some(log) = &mut self.log {
            log.host = host.to_owned();
            self.follow_listener(host, normal_path.unwrap_or(path), &head.headers);
        }
    }

    /// Records the revision of the routing table and the matched rule.
    pub(crate) fn note_rule(&mut self, revision: Revision, matched: Option<&Matched>) {
        self.revision = Some(revision);
        self.rule = matched.map(|matched| Arc::clone(&matched.rule));
        if let Some(matched) = matched {
            self.with_use(|entry| entry.note_match(matched));
        }
        if let (Some(log), Some(matched)) = (&mut self.log, matched) {
            log.captures = logged_captures(matched);
            let is_traced = log.tracing.is_some();
            log.pattern = is_traced.then(|| matched.route_match().path.value.to_string());
        }
    }

    /// Discards the samples of the rule, because the request is matched again.
    pub(crate) fn leave_rule(&mut self) {
        self.shape = None;
        self.trial = None;
        if let Some(watched) = self.watched.take() {
            // Only the next pass counts for the judge.
            watched.set_waiting(true);
        }
    }

    /// Returns the request ID, which was either sent by the client or generated by the gateway.
    pub(crate) fn request_id(&self) -> HeaderValue {
        self.request_id.value()
    }

    /// Returns the trial whose table serves the request.
    fn served_by(&self) -> Option<TrialId> {
        self.trial.as_ref()?.served_by
    }

    /// Records the response status.
    pub(crate) fn note_status(&mut self, status: StatusCode) {
        self.status = status;
        if self.bill.as_ref().is_some_and(|bill| bill.is_final()) {
            self.settle();
        }
        self.failure.is_of_backend = self.attempts > 0 && self.error.is_none();

        self.record_shape();
    }

    #[inline]
    fn record_shape(&mut self) {
        if let Some(shape) = self.shape.take().filter(|_| !self.is_shed()) {
            let sampler = &self.connection.worker().recorders.sampler;
            sampler.record(*shape, self.outcome().status, self.is_of_backend());
        }
    }

    /// Returns true if the gateway has generated an error.
    pub(crate) fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// Records a human-readable cause for the gateway's error.
    pub(crate) fn note_error_detail(&mut self, detail: &str) {
        let setbacks = self.failure.setbacks();
        if !setbacks.has_cause {
            setbacks.detail = cut(detail);
        }
        if let Some(log) = &mut self.log {
            log.error_detail = Some(detail.to_owned());
        }
    }

    /// Returns the revision used for routing, or the live revision if the request was not routed.
    pub(crate) fn revision(&mut self) -> Revision {
        *self
            .revision
            .get_or_insert_with(|| self.connection.worker().live.load().revision)
    }

    pub(crate) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.connection.note_response_bytes(bytes);
    }

    /// Records that the client has read all available data and the gateway is waiting for the
    /// backend.
    pub(crate) fn note_awaiting(&mut self) {
        self.note_awaited(Awaited::Source);
        self.connection.note_awaiting_backend();
    }

    #[inline]
    pub(crate) fn must_end(&self) -> Option<Cause> {
        self.connection.must_end()
    }

    pub(crate) fn parts(&self) -> Option<&Parts> {
        self.connection.parts()
    }

    /// Reads or changes the entry by which drains know the exchange.
    #[inline]
    pub(crate) fn with_use<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        self.connection.worker().uses.with(self.use_key, change)
    }

    /// Returns the kind of the matched route, or an empty string if no route matched.
    fn kind(&self) -> &'static str {
        self.rule.as_ref().map_or("", |rule| rule.kind().as_str())
    }

    fn service_name(&self) -> &str {
        self.service
            .as_ref()
            .map_or("", |service| service.id.name.as_str())
    }

    fn completed<'a>(
        &'a self,
        host: &'a str,
        outcome: RequestOutcome,
        seconds: f64,
    ) -> Completed<'a> {
        Completed {
            route: self.rule.as_ref().map_or("", |rule| rule.route.as_str()),
            service: self.service_name(),
            host,
            status: outcome.status,
            seconds,
        }
    }

    fn labels(&self) -> Labels<'_> {
        Labels {
            kind: self.kind(),
            route: self.rule.as_ref().map(|rule| &rule.route),
            service: self.service.as_ref().map(|service| &service.id.name),
            method: self.method,
            status: self.status,
        }
    }

    fn count_success(&self, counters: &Counters, duration: f64) {
        let usual = self
            .rule
            .as_ref()
            .filter(|rule| self.is_usual(rule))
            .map(|rule| &rule.usual_counter);
        if let Some(counter) = usual.and_then(UsualCounter::get) {
            return counter.record(duration);
        }
        let counter = counters.handle(self.labels());
        counter.record(duration);
        if let Some(usual) = usual {
            usual.keep(counter);
        }
    }

    /// Returns true if the request has the most common labels for `rule`, namely a GET with status
    /// 200 from the rule's only service.
    fn is_usual(&self, rule: &CompiledRule) -> bool {
        self.status == StatusCode::OK
            && self.method == "GET"
            && self.service.is_some()
            && !self.is_passed_on
            && rule.rule.backend_refs.len() == 1
    }
}

/// Returns the values captured by a route's path template. Captures are omitted for a `GRPCRoute`,
/// because its templates are generated by the gateway.
fn logged_captures(matched: &Matched) -> BTreeMap<String, String> {
    let captures = matched
        .captures()
        .iter()
        .filter(|_| !matched.rule.is_grpc());
    captures
        .map(|(name, value)| (name.to_owned(), cut(value)))
        .collect()
}

/// Returns a URL without its user, query and fragment, because they often contain secrets.
fn url_text(url: &[u8]) -> String {
    let url = String::from_utf8_lossy(url);
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_at(url.find("//").map_or(0, |slashes| slashes + 2));
    let authority = rest.split('/').next().unwrap_or_default();
    let start = authority.rfind('@').map_or(0, |at| at + 1);
    cut(&[scheme, &rest[start..]].concat())
}

fn header_text(value: &[u8]) -> String {
    cut(&String::from_utf8_lossy(value))
}

fn cut(value: &str) -> String {
    match value.len() <= CAPTURE_BYTES_MAX {
        true => value.to_owned(),
        false => format!(
            "{}…",
            &value[..value.floor_char_boundary(CAPTURE_BYTES_MAX)]
        ),
    }
}

impl Drop for ExchangeRecord {
    fn drop(&mut self) {
        // A call that ends without trailers is classified by its headers, like any other response.
        self.end_call(false);
        if self.bill.is_some() {
            self.settle();
        }
        let connection = Rc::clone(&self.connection);
        let worker = connection.worker();
        let duration = self.seconds();
        worker.metrics.requests_active.dec();
        if self.is_background {
            return worker.uses.remove(self.use_key);
        }
        if connection.is_stalled() && self.error.is_none() {
            self.note_stall();
        }
        let outcome = self.outcome();
        worker.metrics.observe_request(duration);
        if outcome.side.is_none() {
            self.count_success(&worker.recorders.counters, duration);
            if let Some(endpoint) = self.failure.responder.upgrade() {
                endpoint.note_whole_response();
            }
        } else {
            // A part of a body counts as soon as it is queued.
            self.bytes = self.bytes.saturating_sub(connection.bytes_in_parts());
            let counter = worker.recorders.counters.handle(self.labels());
            counter.record_unsuccessful(duration, outcome);
            // The client may have left before the response.
            self.record_shape();
            self.judge_responder(outcome);
            if let Some(watched) = &self.watched {
                watched.note_end(outcome);
            }
        }
        if outcome.status >= 400 || duration >= SLOW_SECONDS {
            self.note_pressure(outcome, duration);
            self.keep(outcome, duration);
        }
        if worker.records.callers.is_enabled() {
            self.count_caller(outcome, duration);
        }
        if let Some(fields) = self.log.take() {
            self.write_entry(fields, outcome, duration);
        } else if worker.records.tails.is_active() {
            self.tail_without_details(outcome, duration);
        }
        worker.uses.remove(self.use_key);
        connection.end_exchange();
    }
}

#[cfg(test)]
mod tests {
    use super::ExchangeRecord;

    /// mimalloc adds the alignment to the size. If that crosses a size class, each request takes its slow path.
    #[test]
    fn a_record_stays_in_its_size_class() {
        assert!(size_of::<ExchangeRecord>() + align_of::<ExchangeRecord>() <= 640);
    }
}
