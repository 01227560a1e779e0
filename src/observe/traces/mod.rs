//! OpenTelemetry traces: a span for each sampled request, sent to a collector by OTLP over gRPC. Off by default.
//!
//! A worker hands what it knows of a request over through a bounded channel and never waits; what the channel cannot take is dropped and
//! counted. One task makes spans of it, gathers them for a moment and sends them; a collector that is away costs the spans of the meantime
//! and nothing else. Names of attributes are those of OpenTelemetry's semantic conventions for HTTP, and `raftgate.*` for what only a
//! gateway knows.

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

/// Requests that wait for the task at most.
const WAITING_MAX: usize = 4096;
const MILLION: u64 = 1_000_000;

/// How spans are made, and where they go.
#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The collector: `http://HOST:PORT`.
    pub endpoint: String,
    /// Of a million requests that bring no decision with them, how many are sampled.
    pub sampled_per_million: u32,
    /// `service.name` of all spans.
    pub service_name: String,
    /// The node, as `service.instance.id`.
    pub node_id: u64,
}

/// Why there are no traces.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct TracesError(#[from] tonic::transport::Error);

/// Where a request stands in its trace (W3C Trace Context), and whether it gets a span.
#[derive(Debug, Clone, Copy)]
pub struct Trace {
    /// The whole trace.
    pub trace_id: TraceId,
    /// This request's own span.
    pub span_id: SpanId,
    /// The caller's span, where it has one.
    pub parent: Option<SpanId>,
    /// Whether a span is made.
    pub is_sampled: bool,
    /// Whether the caller says that the trace id is random (Trace Context Level 2).
    pub is_random: bool,
}

impl Trace {
    /// As `traceparent` has them.
    pub fn flags(self) -> u8 {
        u8::from(self.is_sampled) | u8::from(self.is_random) << 1
    }
}

/// What a span tells beside what an access log tells.
#[derive(Debug)]
pub struct Span {
    /// Its place.
    pub trace: Trace,
    /// The caller's `tracestate`.
    pub state: String,
    /// As the client sent it.
    pub method: Method,
    /// When the request's answer had ended.
    pub ended: SystemTime,
    /// `url.scheme`.
    pub scheme: &'static str,
    /// `network.protocol.version`.
    pub version: &'static str,
    /// The path as the rule has it: a value of the configuration, so there are not many.
    pub pattern: Option<String>,
    /// The request.
    pub entry: AccessEntry,
}

/// Takes spans from any thread. Clones share one task; it ends, with everything sent, once the last clone is gone.
#[derive(Debug, Clone)]
pub struct Traces {
    spans: mpsc::Sender<Span>,
    /// Trace ids whose lower 63 bits are below are sampled, as OpenTelemetry's `TraceIdRatioBased` has it: who samples as many, samples
    /// the same.
    sampled_below: u64,
    dropped: CounterVec,
}

impl Traces {
    /// Begins. The handle ends after the last clone. Needs a runtime of tokio.
    ///
    /// Errors: the endpoint cannot be one. A collector that is away is none.
    pub fn start(
        options: TraceOptions,
        metrics: &Metrics,
    ) -> Result<(Traces, JoinHandle<()>), TracesError> {
        let (spans, waiting) = mpsc::channel(WAITING_MAX);
        let task = tokio::spawn(ExportTask::new(&options, metrics)?.run(waiting));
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

    /// Whether a trace that begins here is sampled.
    pub fn samples(&self, trace_id: TraceId) -> bool {
        let [.., a, b, c, d, e, f, g, h] = trace_id.to_bytes();
        u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1 < self.sampled_below
    }

    /// Hands a span over, or counts it as dropped.
    pub fn record(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.dropped.with_label_values(&["overflow"]).inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_stands_still_costs_spans_and_never_time() {
        // Takes connections and never says a word.
        let deaf = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = TraceOptions {
            endpoint: format!("http://{}", deaf.local_addr().unwrap()),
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
        for _ in 0..WAITING_MAX + 100 {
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
