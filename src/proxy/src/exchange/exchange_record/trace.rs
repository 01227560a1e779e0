//! Decides whether a request is sampled, and collects the steps that become its spans.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use http::HeaderMap;
use opentelemetry::trace::{SpanId, TraceId};
use raftgate_base::time;
use raftgate_model::client_info::scheme;
use raftgate_model::header_value;
use raftgate_model::spec::PerMillion;
use raftgate_observe::{Call, Propagator, Propagators, Sampler, Step, StepKind, Trace};
use raftgate_table::Service;
use raftgate_upstream::Endpoint;

use super::propagation::{self, Context, Sent, TRACESTATE};
use super::url_text;
use crate::connection::Downstream;

/// The shortest delay that gets a span.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The number of steps of one request. Later calls have the request's span as their parent.
const STEPS_MAX: usize = 64;

/// Returns the URL of a call. It has no query, because those often contain secrets.
pub(super) fn url_of(service: &Service, endpoint: &Endpoint, path: &str) -> String {
    let scheme = scheme(service.spec.protocol.is_over_tls());
    // The target of `OPTIONS *` is not a part of its URL.
    let path = if path.starts_with('/') { path } else { "" };
    url_text(format!("{scheme}://{}{path}", endpoint.authority()).as_bytes())
}

/// A request's part in its trace.
#[derive(Debug)]
pub(crate) struct Tracing {
    pub(super) trace: Trace,
    /// The client's `tracestate`.
    pub(super) state: String,
    formats: Propagators,
    /// The node's share.
    ratio: PerMillion,
    /// The client's decision, if it counts.
    followed: Option<bool>,
    /// Whether the client has set the debug flag, and its decision counts.
    is_debug: bool,
    /// The random number that a share must cover.
    point: u64,
    /// Whether a service has got the decision, which therefore cannot change.
    is_fixed: Cell<bool>,
    started: Instant,
    pub(super) steps: RefCell<Vec<Step>>,
}

impl Tracing {
    /// Continues the client's trace, or starts a new one.
    pub(super) fn begin(
        connection: &Downstream,
        (sampler, formats): (Sampler, Propagators),
        headers: &HeaderMap,
        started: Instant,
    ) -> Tracing {
        let worker = connection.worker();
        let Context {
            ids,
            is_sampled,
            is_random,
            is_debug,
        } = propagation::read(formats, headers);
        let is_trusted = connection.is_trusted() || !connection.listener().ignores_sampling();
        // Zero is not a valid ID.
        let trace_id = ids.map_or_else(|| TraceId::from(worker.random_id().max(1)), |(id, _)| id);
        // A client could otherwise choose an ID that every share covers.
        let point = if is_trusted {
            Sampler::point_of(trace_id)
        } else {
            worker.random()
        };
        let followed = is_sampled.filter(|_| is_trusted && sampler.follows_callers);
        let mut tracing = Tracing {
            trace: Trace {
                trace_id,
                // The steps get the following IDs.
                span_id: SpanId::from(worker.random().clamp(1, u64::MAX - STEPS_MAX as u64)),
                parent: ids.map(|(_, parent)| parent),
                is_sampled: false,
                is_random,
            },
            state: ids.map(|_| propagation::state(headers)).unwrap_or_default(),
            formats,
            ratio: sampler.ratio,
            followed,
            is_debug: is_debug && followed == Some(true),
            point,
            is_fixed: Cell::new(false),
            started,
            steps: RefCell::default(),
        };
        tracing.decide(None);
        tracing
    }

    /// Decides with a policy's share, or else with the node's, unless a service already has the decision.
    /// A share above zero leaves no gap in a trace that the client samples.
    pub(super) fn decide(&mut self, of_policy: Option<PerMillion>) {
        self.trace.is_sampled = match of_policy {
            _ if self.is_fixed.get() => return,
            None => self
                .followed
                .unwrap_or_else(|| self.ratio.covers(self.point)),
            Some(PerMillion::NONE) => false,
            Some(share) => self.followed == Some(true) || share.covers(self.point),
        };
    }

    /// Returns the context below one of the gateway's spans. Without spans, the client's stays the parent.
    fn sent(&self, span_id: SpanId) -> Sent {
        let trace = self.trace;
        Sent {
            trace_id: trace.trace_id,
            span_id: trace
                .parent
                .filter(|_| !trace.is_sampled)
                .unwrap_or(span_id),
            is_sampled: trace.is_sampled || self.followed == Some(true),
            is_random: trace.is_random,
            is_debug: self.is_debug,
        }
    }

    /// Makes the request's span the parent of the receiver's spans.
    pub(super) fn pass_on(&self, headers: &mut HeaderMap) {
        self.pass_on_as(self.trace.span_id, headers);
    }

    fn pass_on_as(&self, span_id: SpanId, headers: &mut HeaderMap) {
        self.is_fixed.set(true);
        if self.trace.parent.is_none() && self.formats.has(Propagator::TraceContext) {
            // `tracestate` must be dropped without a valid `traceparent` (Trace Context 3.3).
            headers.remove(TRACESTATE);
        }
        self.sent(span_id).write_all(self.formats, headers);
    }

    fn seconds_at(&self, time: Instant) -> f64 {
        time.saturating_duration_since(self.started).as_secs_f64()
    }

    /// Adds a step, and returns its ID, if the request is sampled.
    fn add(
        &self,
        start: Instant,
        end: Option<Instant>,
        kind: impl FnOnce() -> StepKind,
    ) -> Option<SpanId> {
        let mut steps = self.steps.borrow_mut();
        if !self.trace.is_sampled || steps.len() == STEPS_MAX {
            return None;
        }
        let own = u64::from_be_bytes(self.trace.span_id.to_bytes());
        let id = SpanId::from(own + 1 + steps.len() as u64);
        steps.push(Step {
            id,
            start: self.seconds_at(start),
            end: end.map(|end| self.seconds_at(end)),
            kind: kind(),
        });
        Some(id)
    }

    /// Adds a delay, unless it was too short to matter.
    pub(super) fn note_delay(&self, name: &'static str, start: Instant, end: Instant) {
        if end.saturating_duration_since(start) >= DELAY_MIN {
            self.add(start, Some(end), || StepKind::Delay(name));
        }
    }

    /// Adds the gaps that the steps since `start` leave as delays.
    pub(super) fn note_rest(&self, name: &'static str, start: Instant) {
        let at = |seconds| self.started + Duration::from_secs_f64(seconds);
        let steps = self.steps.borrow();
        let within = steps
            .iter()
            .filter(|step| step.start >= self.seconds_at(start));
        let taken = Vec::from_iter(within.filter_map(|step| Some((at(step.start), at(step.end?)))));
        drop(steps);
        let mut gap_start = start;
        for (start, end) in taken.into_iter().chain([(time::now(), time::now())]) {
            self.note_delay(name, std::mem::replace(&mut gap_start, end), start);
        }
    }

    /// Begins an attempt, which becomes the parent in those `headers` that no filter has removed or replaced.
    pub(super) fn begin_attempt(&self, call: impl FnOnce() -> Call, headers: &mut HeaderMap) {
        if !self.trace.is_sampled {
            return;
        }
        let id = self.add(time::now(), None, || StepKind::Attempt(call()));
        let sent = self.sent(id.unwrap_or(self.trace.span_id));
        for format in self.formats.iter() {
            let ids = propagation::read_as(format, headers).and_then(|context| context.ids);
            if ids.is_some_and(|(trace_id, _)| trace_id == sent.trace_id) {
                sent.write(format, headers);
            }
        }
    }

    /// Changes the latest attempt, with its start and its end.
    pub(super) fn with_attempt(&self, change: impl FnOnce(&mut Call, f64, &mut Option<f64>)) {
        let mut steps = self.steps.borrow_mut();
        let latest = steps
            .iter_mut()
            .rev()
            .find_map(|step| match &mut step.kind {
                StepKind::Attempt(call) => Some((call, step.start, &mut step.end)),
                _ => None,
            });
        if let Some((call, start, end)) = latest {
            change(call, start, end);
        }
    }

    /// Begins a policy's call. If the client leaves meanwhile, the call lasts until the request's end.
    pub(crate) fn begin_call(&self, purpose: &'static str, service: &str) -> TracedCall<'_> {
        let call = || Call {
            service: service.to_owned(),
            ..Call::default()
        };
        let id = self.add(time::now(), None, || StepKind::Call(purpose, call()));
        TracedCall {
            tracing: self,
            id,
            hides_path: false,
        }
    }
}

/// A policy's call within a trace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TracedCall<'a> {
    tracing: &'a Tracing,
    id: Option<SpanId>,
    hides_path: bool,
}

impl TracedCall<'_> {
    /// Keeps the call's path out of its span, because a script may build it from a credential.
    pub(crate) fn without_path(self) -> Self {
        TracedCall {
            hides_path: true,
            ..self
        }
    }

    fn change(self, change: impl FnOnce(&mut Call, f64, &mut Option<f64>)) {
        let mut steps = self.tracing.steps.borrow_mut();
        let step = steps.iter_mut().find(|step| Some(step.id) == self.id);
        if let Some(Step {
            kind: StepKind::Call(_, call),
            start,
            end,
            ..
        }) = step
        {
            change(call, *start, end);
        }
    }

    /// Makes the call's span the parent of what `endpoint` does for `request`.
    pub(crate) fn note_request<B>(
        self,
        request: &mut http::Request<B>,
        service: &Service,
        endpoint: &Endpoint,
    ) {
        let tracing = self.tracing;
        let headers = request.headers_mut();
        tracing.pass_on_as(self.id.unwrap_or(tracing.trace.span_id), headers);
        if let Ok(state) = header_value(&tracing.state)
            && !state.is_empty()
        {
            headers.entry(TRACESTATE).or_insert(state);
        }
        self.change(|call, _, _| {
            call.method = request.method().clone();
            endpoint.address().clone_into(&mut call.endpoint);
            let path = if self.hides_path {
                "/REDACTED"
            } else {
                request.uri().path()
            };
            call.url = url_of(service, endpoint, path);
        });
    }

    /// Ends the call with its response's status, or with the reason why it has none.
    pub(crate) fn end(self, result: Result<u16, &'static str>) {
        let now = self.tracing.seconds_at(time::now());
        self.change(|call, start, end| {
            *end = Some(now);
            call.response = result.ok().map(|status| (status, now - start));
            call.error = result.err().map(str::to_owned);
        });
    }
}
