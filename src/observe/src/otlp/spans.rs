//! Encodes a request as spans, following the semantic conventions for HTTP and gRPC. Attributes that only
//! a gateway has are named `raftgate.*`.

use http::Method;
use opentelemetry::trace::SpanId;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{ArrayValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{self as otlp, SpanFlags, Status};

use super::export::Record;
use super::values::{any, attribute, nanos, number, seconds, text};
use super::{Span, Trace};
use crate::AccessEntry;
use crate::kept::grpc_status_name;

/// A part of a request.
#[derive(Debug)]
pub struct Step {
    /// The ID of its span.
    pub id: SpanId,
    /// The seconds from the start of the request to the start of the step.
    pub start: f64,
    /// The seconds to its end, or `None` if it has lasted as long as the request.
    pub end: Option<f64>,
    /// The activity.
    pub kind: StepKind,
}

/// The activity of a step.
#[derive(Debug)]
pub enum StepKind {
    /// An attempt to send the request itself.
    Attempt(Call),
    /// A policy's own request, for this purpose.
    Call(&'static str, Call),
    /// A delay with this name.
    Delay(&'static str),
}

/// A request to a service.
#[derive(Debug, Default)]
pub struct Call {
    /// The request's method.
    pub method: Method,
    /// The service's name.
    pub service: String,
    /// The endpoint's address, or an empty text if none was chosen.
    pub endpoint: String,
    /// The URL at that endpoint without secrets, or an empty text.
    pub url: String,
    /// The response's status, and the seconds until its headers arrived.
    pub response: Option<(u16, f64)>,
    /// The status with which a gRPC call has ended.
    pub grpc_status: Option<u8>,
    /// The reason why there is no whole response.
    pub error: Option<String>,
}

/// The facts that all spans of one request share.
struct Request<'a> {
    trace: Trace,
    known_methods: &'a [String],
    rpc: Option<Rpc>,
    start: u64,
    end: u64,
}

/// The method of a gRPC call.
struct Rpc {
    /// The name with its service, as in `package.Service/Method`.
    method: String,
    /// Whether the method exists. Clients choose the path, so only such a method names a span.
    is_served: bool,
}

/// Returns the request's span, followed by those of its steps.
pub(super) fn encode(mut span: Span, known_methods: &[String]) -> Vec<Record> {
    let end = nanos(span.ended);
    let entry = &span.entry;
    let rpc = span.is_grpc.then(|| {
        let method = entry.path.strip_prefix('/').unwrap_or(&entry.path);
        Rpc {
            method: method.to_owned(),
            is_served: method.contains('/')
                && !entry.route.is_empty()
                && entry.grpc_status != Some(12),
        }
    });
    let request = Request {
        trace: span.trace,
        known_methods,
        rpc,
        start: end.saturating_sub((entry.duration * 1e9) as u64),
        end,
    };
    let steps = std::mem::take(&mut span.steps);
    let mut records = vec![Record::of(&request.server_span(span))];
    let mut attempts = 0;
    records.extend(
        steps
            .into_iter()
            .map(|step| Record::of(&request.step_span(step, &mut attempts))),
    );
    records
}

impl Request<'_> {
    fn time(&self, seconds: f64) -> u64 {
        self.start
            .saturating_add((seconds * 1e9) as u64)
            .min(self.end)
    }

    fn span(&self, id: SpanId, parent: Option<SpanId>) -> otlp::Span {
        otlp::Span {
            trace_id: self.trace.trace_id.to_bytes().into(),
            span_id: id.to_bytes().into(),
            parent_span_id: parent.map(|id| id.to_bytes().into()).unwrap_or_default(),
            flags: u32::from(self.trace.flags()) | SpanFlags::ContextHasIsRemoteMask as u32,
            start_time_unix_nano: self.start,
            end_time_unix_nano: self.end,
            status: Some(Status::default()),
            ..otlp::Span::default()
        }
    }

    /// Names a span after its method and its `target`.
    fn name(&self, span: &mut otlp::Span, method: &Method, target: Option<&str>) {
        let method = method.as_str();
        let name = if self.known_methods.iter().any(|known| known == method) {
            span.attributes.push(text("http.request.method", method));
            method
        } else {
            span.attributes.push(text("http.request.method", "_OTHER"));
            span.attributes
                .push(text("http.request.method_original", method));
            "HTTP"
        };
        span.name = target.map_or_else(|| name.to_owned(), |target| [name, " ", target].concat());
    }

    fn describe_rpc(&self, span: &mut otlp::Span) {
        let Some(Rpc { method, is_served }) = &self.rpc else {
            return;
        };
        span.attributes.push(text("rpc.system.name", "grpc"));
        if *is_served {
            span.name.clone_from(method);
            span.attributes.push(text("rpc.method", method));
        } else {
            "grpc".clone_into(&mut span.name);
            span.attributes.extend([
                text("rpc.method", "_OTHER"),
                text("rpc.method_original", method),
            ]);
        }
    }

    fn server_span(&self, mut request: Span) -> otlp::Span {
        let mut details = Vec::new();
        add_details(&mut details, &mut request);
        let Span { trace, entry, .. } = request;
        let mut span = self.span(trace.span_id, trace.parent);
        span.set_kind(SpanKind::Server);
        span.trace_state = request.state;
        if trace.parent.is_some() {
            span.flags |= SpanFlags::ContextIsRemoteMask as u32;
        }
        span.attributes.reserve(24);
        self.name(&mut span, &request.method, request.pattern.as_deref());
        self.describe_rpc(&mut span);
        if let Some(error) = failure(&entry) {
            let cause = entry.error_detail.as_ref().or(entry.error.as_ref());
            let message = cause.unwrap_or(&error).clone();
            fail(&mut span, error, message);
        }
        if let (Some(policy), Some(reason)) = (&entry.policy, &entry.refusal) {
            let attributes = vec![
                text("raftgate.policy", policy),
                text("raftgate.refusal", reason),
            ];
            span.attributes.extend(attributes.clone());
            span.events.push(Event {
                time_unix_nano: self.end,
                name: "refused".to_owned(),
                attributes,
                ..Event::default()
            });
        }
        span.attributes.extend([
            text("network.protocol.version", request.version),
            text("url.scheme", request.scheme),
        ]);
        span.attributes
            .extend(request.pattern.map(|pattern| text("http.route", pattern)));
        add_entry(&mut span.attributes, entry);
        span.attributes.extend(details);
        span
    }

    /// Builds the span of a step. `attempts` counts the earlier attempts.
    fn step_span(&self, step: Step, attempts: &mut u32) -> otlp::Span {
        let mut span = self.span(step.id, Some(self.trace.span_id));
        span.start_time_unix_nano = self.time(step.start);
        span.end_time_unix_nano = step.end.map_or(self.end, |end| self.time(end));
        match step.kind {
            StepKind::Delay(name) => {
                span.set_kind(SpanKind::Internal);
                name.clone_into(&mut span.name);
            }
            StepKind::Call(purpose, call) => {
                span.attributes.push(text("raftgate.purpose", purpose));
                self.describe_call(&mut span, call);
            }
            StepKind::Attempt(call) => {
                self.describe_call(&mut span, call);
                self.describe_rpc(&mut span);
                if *attempts > 0 {
                    span.attributes
                        .push(number("http.request.resend_count", *attempts));
                }
                *attempts += 1;
            }
        }
        span
    }

    fn describe_call(&self, span: &mut otlp::Span, call: Call) {
        span.set_kind(SpanKind::Client);
        self.name(span, &call.method, Some(&call.service));
        // Under the conventions for clients, 4xx and every gRPC error are failures too.
        let status = call.response.map(|(status, _)| status);
        match (call.error, status, call.grpc_status) {
            (Some(cause), None, _) => fail(span, "no_response".to_owned(), cause),
            (Some(cause), ..) => fail(span, "http_response_incomplete".to_owned(), cause),
            (_, Some(status @ 400..), _) => fail(span, status.to_string(), String::new()),
            (_, _, Some(status @ 1..)) => fail(span, grpc_name(status), String::new()),
            _ => {}
        }
        let all = &mut span.attributes;
        let address = call.endpoint.rsplit_once(':');
        match address.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?))) {
            Some((host, port)) => all.extend([
                text("server.address", host.trim_matches(['[', ']'])),
                number("server.port", port),
            ]),
            None if call.endpoint.is_empty() => {}
            None => all.push(text("server.address", call.endpoint)),
        }
        if !call.url.is_empty() {
            all.push(text("url.full", call.url));
        }
        all.push(text("raftgate.service", call.service));
        if let Some((status, duration)) = call.response {
            all.push(number("http.response.status_code", status));
            all.push(seconds("raftgate.upstream_duration", duration));
        }
        all.extend(
            call.grpc_status
                .map(|status| text("rpc.status_code", grpc_name(status))),
        );
    }
}

fn fail(span: &mut otlp::Span, kind: String, message: String) {
    span.attributes.push(text("error.type", kind));
    span.status = Some(Status {
        message,
        code: StatusCode::Error.into(),
    });
}

fn grpc_name(status: u8) -> String {
    grpc_status_name(status.into()).map_or_else(|| status.to_string(), str::to_owned)
}

/// Returns the type of a failed request's error. Under the conventions for servers, a client's error
/// is no failure.
fn failure(entry: &AccessEntry) -> Option<String> {
    let of_grpc = || {
        entry
            .grpc_status
            .filter(|status| *status > 0)
            .map(grpc_name)
    };
    match entry.counted_status.unwrap_or(entry.status) {
        status @ 500.. => Some(
            of_grpc()
                .or_else(|| entry.error.clone())
                .unwrap_or(status.to_string()),
        ),

        _ => None,
    }
}

fn add_entry(all: &mut Vec<KeyValue>, entry: AccessEntry) {
    all.extend([
        number("http.response.status_code", entry.status),
        number("http.response.body.size", entry.bytes),
        number("raftgate.attempts", entry.attempts),
        number("raftgate.revision", entry.revision),
    ]);
    let peer = Some(entry.peer).filter(|peer| *peer != entry.client);
    let texts = [
        ("client.address", Some(entry.client)),
        ("network.peer.address", peer),
        ("raftgate.consumer", entry.consumer),
        ("raftgate.endpoint", Some(entry.endpoint)),
        ("raftgate.kind", Some(entry.kind.to_owned())),
        ("raftgate.request_id", Some(entry.request_id)),
        ("raftgate.route", Some(entry.route)),
        ("raftgate.rule", entry.rule),
        ("raftgate.service", Some(entry.service)),
        ("server.address", Some(entry.host)),
        ("url.path", Some(entry.path)),
        ("user_agent.original", entry.user_agent),
    ];
    let known = |(name, value): (&str, Option<String>)| {
        Some(text(name, value.filter(|value| !value.is_empty())?))
    };
    all.extend(texts.into_iter().filter_map(known));
    all.extend(
        entry
            .upstream_duration
            .map(|time| seconds("raftgate.upstream_duration", time)),
    );
    let captures = entry.captures.into_iter();
    all.extend(captures.map(|(name, value)| text(format!("raftgate.capture.{name}"), value)));
}

/// Adds the outcome, the sizes and the recorded headers, which it takes from the entry.
fn add_details(all: &mut Vec<KeyValue>, request: &mut Span) {
    let entry = &mut request.entry;
    let texts = [
        ("raftgate.result", entry.result),
        ("raftgate.side", entry.side),
        ("raftgate.cache", entry.cache),
        ("raftgate.cache_detail", entry.cache_detail),
    ];
    all.extend(
        texts
            .into_iter()
            .filter_map(|(name, value)| Some(text(name, value?))),
    );
    all.extend(
        entry
            .trial
            .map(|trial| text("raftgate.trial", trial.to_string())),
    );
    all.extend(
        entry
            .grpc_status
            .map(|status| text("rpc.status_code", grpc_name(status))),
    );
    all.extend(
        entry
            .wait_duration
            .map(|time| seconds("raftgate.wait_duration", time)),
    );
    all.extend(
        request
            .request_bytes
            .map(|bytes| number("http.request.body.size", bytes)),
    );
    if request.reading_seconds >= 0.001 {
        all.push(seconds(
            "raftgate.reading_duration",
            request.reading_seconds,
        ));
    }
    let request_headers = std::mem::take(&mut entry.request_headers);
    let response_headers = std::mem::take(&mut entry.response_headers);
    for (message, headers) in [("request", request_headers), ("response", response_headers)] {
        all.extend(headers.into_iter().map(|(name, value)| {
            let values = vec![any(Value::StringValue(value))];
            attribute(
                format!("http.{message}.header.{name}"),
                Value::ArrayValue(ArrayValue { values }),
            )
        }));
    }
}
