//! OpenTelemetry traces: one span per sampled request, sent to a collector via OTLP over gRPC.
//! Tracing is disabled by default.
//!
//! Workers pass request data through a bounded channel and never wait. If the channel is full, the
//! span is dropped and counted. One task encodes the spans, batches them and sends them. If the
//! collector is unreachable, spans are lost but nothing else is affected. Attribute names follow
//! OpenTelemetry's semantic conventions for HTTP, and gateway-specific attributes are named
//! `raftgate.*`.

mod environment;
mod export;
mod message;

use std::time::SystemTime;

use http::Method;
use opentelemetry::trace::{SpanId, TraceId};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::export::ExportTask;
use super::access_log::AccessEntry;
use super::metrics::{CounterVec, Metrics};
use crate::AccessOptions;

/// The maximum number of queued spans.
const QUEUE_CAPACITY: usize = 4096;
const MILLION: u64 = 1_000_000;

/// The settings for sampling and exporting spans.
#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The collector's address, as `http://HOST:PORT`.
    pub endpoint: String,
    /// The sampling rate, in parts per million, for requests that carry no sampling decision.
    pub sampled_per_million: u32,
    /// The `service.name` of all spans.
    pub service_name: String,
    /// This node's ID, exported as `service.instance.id`.
    pub node_id: u64,
}

/// An error from setting up the trace exporter.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct TracesError(#[from] tonic::transport::Error);

/// A request's position in its trace (W3C Trace Context), and its sampling decision.
#[derive(Debug, Clone, Copy)]
pub struct Trace {
    /// The ID of the trace.
    pub trace_id: TraceId,
    /// The ID of this request's span.
    pub span_id: SpanId,
    /// The ID of the caller's span, if any.
    pub parent: Option<SpanId>,
    /// Whether a span is recorded.
    pub is_sampled: bool,
    /// Whether the caller marked the trace ID as random (Trace Context Level 2).
    pub is_random: bool,
}

impl Trace {
    /// Returns the trace flags for the `traceparent` header.
    pub fn flags(self) -> u8 {
        u8::from(self.is_sampled) | u8::from(self.is_random) << 1
    }
}

/// The data of one span: an access log entry plus trace-specific fields.
#[derive(Debug)]
pub struct Span {
    /// The span's position in its trace.
    pub trace: Trace,
    /// The caller's `tracestate`.
    pub state: String,
    /// The request method, as the client sent it.
    pub method: Method,
    /// The time at which the response ended.
    pub ended: SystemTime,
    /// The value of `url.scheme`.
    pub scheme: &'static str,
    /// The value of `network.protocol.version`.
    pub version: &'static str,
    /// The path pattern of the matched rule. It comes from the configuration, so its cardinality is
    /// low.
    pub pattern: Option<String>,
    /// The access log entry of the request.
    pub entry: AccessEntry,
}

/// A handle that accepts spans from any thread. Clones share one export task, which sends the
/// remaining spans and exits when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Traces {
    spans: mpsc::Sender<(Span, AccessOptions)>,
    /// The sampling threshold for the lower 63 bits of a trace ID. This matches OpenTelemetry's
    /// `TraceIdRatioBased`, so services with the same rate sample the same traces.
    sampled_below: u64,
    dropped: CounterVec,
}

impl Traces {
    /// Starts the export task on the current Tokio runtime. The task exits after the last clone of
    /// the handle is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the endpoint is not a valid URL. An unreachable collector is not an
    /// error.
    pub fn start(
        options: TraceOptions,
        metrics: &Metrics,
    ) -> Result<(Traces, JoinHandle<()>), TracesError> {
        let (spans, queue) = mpsc::channel(QUEUE_CAPACITY);
        let task = tokio::spawn(ExportTask::new(&options, metrics)?.run(queue));
        let sampled_below = (1 << 63) / MILLION * u64::from(options.sampled_per_million);
        Ok((
            Traces {
                spans,
                sampled_below,
                dropped: metrics.spans.clone(),
            },
            task,
        ))
    }

    /// Returns true if a trace that starts at this gateway is sampled.
    pub fn samples(&self, trace_id: TraceId) -> bool {
        let [.., a, b, c, d, e, f, g, h] = trace_id.to_bytes();
        u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1 < self.sampled_below
    }

    /// Queues a span, or counts it as dropped if the queue is full.
    pub fn record(&self, span: Span) {
        self.record_with(span, AccessOptions::default());
    }

    /// Works like [`Traces::record`], with the request's later fields.
    #[doc(hidden)]
    pub fn record_with(&self, span: Span, options: AccessOptions) {
        if self.spans.try_send((span, options)).is_err() {
            self.dropped.with_label_values(&["overflow"]).inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocked_exporter_drops_spans_instead_of_blocking() {
        // This collector accepts connections but never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = TraceOptions {
            endpoint: format!("http://{}", silent.local_addr().unwrap()),
            sampled_per_million: 1_000_000,
            service_name: "edge".into(),
            node_id: 1,
        };
        let metrics = Metrics::new();
        let (traces, task) = Traces::start(options, &metrics).unwrap();
        let trace = Trace {
            trace_id: 7.into(),
            span_id: 7.into(),
            parent: None,
            is_sampled: true,
            is_random: false,
        };
        for _ in 0..QUEUE_CAPACITY + 100 {
            let entry = AccessEntry::default();
            traces.record(Span {
                trace,
                state: String::new(),
                method: Method::GET,
                ended: SystemTime::now(),
                scheme: "http",
                version: "1.1",
                pattern: None,
                entry,
            });
        }
        assert_eq!(metrics.spans.with_label_values(&["overflow"]).get(), 100);
        task.abort();
    }
}
