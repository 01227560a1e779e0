//! Encodes a request as an OTLP span, following the semantic conventions for HTTP servers.

use std::time::{Duration, UNIX_EPOCH};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{
    self as otlp, ResourceSpans, ScopeSpans, SpanFlags, Status,
};

use super::{Span, TraceOptions, environment};
use crate::AccessEntry;

pub(super) struct Encoder {
    resource: Resource,
    known_methods: Vec<String>,
}

impl Encoder {
    pub(super) fn new(options: &TraceOptions) -> Encoder {
        let attributes = environment::resource(options)
            .into_iter()
            .map(|(key, value)| text(key, value))
            .collect();
        Encoder {
            resource: Resource {
                attributes,
                ..Resource::default()
            },
            known_methods: environment::known_methods(),
        }
    }

    pub(super) fn request(&self, spans: Vec<otlp::Span>) -> ExportTraceServiceRequest {
        let scope = InstrumentationScope {
            name: "raftgate".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        let scope_spans = vec![ScopeSpans {
            scope: Some(scope),
            spans,
            ..ScopeSpans::default()
        }];
        let spans = ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans,
            ..ResourceSpans::default()
        };
        ExportTraceServiceRequest {
            resource_spans: vec![spans],
        }
    }

    pub(super) fn span(&self, span: Span) -> otlp::Span {
        let Span {
            trace,
            ended,
            entry,
            ..
        } = &span;
        let is_known = self
            .known_methods
            .iter()
            .any(|known| known == span.method.as_str());
        let method = if is_known {
            span.method.as_str()
        } else {
            "HTTP"
        };
        let ended = ended.duration_since(UNIX_EPOCH).unwrap_or_default();
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let remote = trace
            .parent
            .map_or(0, |_| SpanFlags::ContextIsRemoteMask as u32);
        otlp::Span {
            trace_id: trace.trace_id.to_bytes().into(),
            span_id: trace.span_id.to_bytes().into(),
            parent_span_id: trace
                .parent
                .map(|parent| parent.to_bytes().into())
                .unwrap_or_default(),
            trace_state: span.state.clone(),
            flags: u32::from(trace.flags()) | SpanFlags::ContextHasIsRemoteMask as u32 | remote,
            kind: SpanKind::Server.into(),
            name: span.pattern.as_ref().map_or_else(
                || method.to_owned(),
                |pattern| format!("{method} {pattern}"),
            ),
            start_time_unix_nano: nanos(
                ended.saturating_sub(Duration::from_secs_f64(entry.duration)),
            ),
            end_time_unix_nano: nanos(ended),
            status: Some(
                failure(entry)
                    .map(|message| Status {
                        message,
                        code: StatusCode::Error.into(),
                    })
                    .unwrap_or_default(),
            ),
            attributes: attributes(span, is_known),
            ..otlp::Span::default()
        }
    }
}

/// Returns the attributes for the fields that the released [`Span`] lacks.
pub(super) fn later_attributes(options: crate::AccessOptions) -> Option<KeyValue> {
    Some(attribute(
        "raftgate.wait_duration",
        Value::DoubleValue(options.wait_duration?),
    ))
}

/// Returns the error for a failed span. Under the conventions for server spans, a client error
/// (4xx) is not a failure, but an aborted response is.
fn failure(entry: &AccessEntry) -> Option<String> {
    match entry.status {
        400..500 => None,
        500.. => Some(
            entry
                .error
                .clone()
                .unwrap_or_else(|| entry.status.to_string()),
        ),
        _ => entry.error.clone(),
    }
}

fn attribute(key: impl Into<String>, value: Value) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

fn text(key: impl Into<String>, value: impl Into<String>) -> KeyValue {
    attribute(key, Value::StringValue(value.into()))
}

fn attributes(span: Span, is_known_method: bool) -> Vec<KeyValue> {
    let Span {
        method,
        scheme,
        version,
        pattern,
        entry,
        ..
    } = span;
    let number = |key, number: u64| {
        attribute(
            key,
            Value::IntValue(i64::try_from(number).unwrap_or(i64::MAX)),
        )
    };
    let failed = failure(&entry);
    let peer = Some(entry.peer).filter(|peer| *peer != entry.client);
    let mut all = vec![
        text(
            "http.request.method",
            if is_known_method {
                method.as_str()
            } else {
                "_OTHER"
            },
        ),
        number("http.response.status_code", entry.status.into()),
        number("http.response.body.size", entry.bytes),
        text("network.protocol.version", version),
        number("raftgate.attempts", entry.attempts.into()),
        text("raftgate.request_id", entry.request_id),
        number("raftgate.revision", entry.revision),
        text("client.address", entry.client),
        text("url.path", entry.path),
        text("url.scheme", scheme),
    ];
    let known = [
        (
            "http.request.method_original",
            (!is_known_method).then(|| method.to_string()),
        ),
        ("network.peer.address", peer),
        ("error.type", failed),
        ("http.route", pattern),
        ("raftgate.endpoint", Some(entry.endpoint)),
        ("raftgate.kind", Some(entry.kind.to_owned())),
        ("raftgate.route", Some(entry.route)),
        ("raftgate.rule", entry.rule),
        ("raftgate.service", Some(entry.service)),
        ("server.address", Some(entry.host)),
    ];
    let known = known
        .into_iter()
        .filter_map(|(name, value)| Some(text(name, value.filter(|value| !value.is_empty())?)));
    all.extend(known);
    all.extend(
        entry
            .upstream_duration
            .map(|seconds| attribute("raftgate.upstream_duration", Value::DoubleValue(seconds))),
    );
    all.extend(
        entry
            .captures
            .into_iter()
            .map(|(name, value)| text(format!("raftgate.capture.{name}"), value)),
    );
    all
}
