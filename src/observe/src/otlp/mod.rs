//! Sends traces, access logs and metrics to a collector with OpenTelemetry's protocol (OTLP). All are
//! disabled by default.
//!
//! Workers pass each request's data through a bounded queue, and never wait. If the queue is full, the
//! data is dropped and counted. One future for each signal encodes it, and sends it in batches.
//!
//! | module | purpose |
//! |---|---|
//! | `settings`, `variables` | combine the node's file with the `OTEL_` variables |
//! | `spans`, `logs`, `metrics`, `values` | encode the records |
//! | `export` | batches, retries, counts and reports |
//! | `collector` | sends one message, over gRPC or HTTP |
//!
//! OpenTelemetry's own exporter is deliberately not used. It accepts only the metrics of its own SDK,
//! and reports a partial success as a full one.

mod collector;
mod export;
mod logs;
mod metrics;
mod settings;
mod spans;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use std::sync::{Arc, Weak};
use std::time::SystemTime;

use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use http::Method;
use opentelemetry::trace::{SpanId, TraceId};
use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::spec::PerMillion;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::DropGuard;

pub use self::collector::LoadTls;
use self::export::{Exporter, Link};
pub use self::settings::{
    ExportKeys, ExportSettings, OtlpProtocol, Propagator, Propagators, Sampler, Signal, TlsFiles,
};
pub use self::spans::{Call, Step, StepKind};
pub use self::variables::Variables;
use crate::access_log::AccessEntry;
use crate::metrics::{Counter, Metrics};

/// The maximum number of queued requests, for each signal.
const QUEUE_CAPACITY: usize = 4096;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The settings for sampling and exporting spans.
#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The collector's address, as `http://HOST:PORT`.
    pub endpoint: String,
    /// The sampling rate, in parts per million, for requests that carry no sampling decision.
    pub sampled_per_million: u32,
    /// The `service.name` of all spans.
    pub service_name: String,
    /// This node's ID, exported as `raftgate.node`.
    pub node_id: u64,
}

/// An error from setting up the trace exporter.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct TracesError(Cause);

impl From<tonic::transport::Error> for TracesError {
    fn from(error: tonic::transport::Error) -> TracesError {
        TracesError(error.into())
    }
}

impl TracesError {
    /// Creates an error with this message, which names its configuration key.
    pub fn new(message: String) -> TracesError {
        TracesError(message.into())
    }
}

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
    /// The parts of the request, each of which becomes a span below the request's.
    pub steps: Vec<Step>,
    /// Whether the request is a gRPC call.
    pub is_grpc: bool,
    /// The size of the request's body, if it has one.
    pub request_bytes: Option<u64>,
    /// The seconds for which the client has left the response unread.
    pub reading_seconds: f64,
}

/// A handle that accepts spans from any thread. Clones share one export task, which sends the
/// remaining spans and exits when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Traces(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    spans: Option<Queue<Span>>,
    logs: Option<Queue<logs::Logged>>,
    sampler: Sampler,
    propagators: Propagators,
    destinations: Vec<settings::Destination>,
    /// Whether a variable sets `service.instance.id`.
    has_fixed_instance: bool,
    link: Arc<Link>,
    _stop: DropGuard,
}

#[derive(Debug)]
struct Queue<T> {
    sender: mpsc::Sender<T>,
    overflow: Counter,
}

impl<T> Queue<T> {
    fn new(exporter: &Exporter) -> (Queue<T>, mpsc::Receiver<T>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let overflow = exporter.counter("overflow");
        (Queue { sender, overflow }, receiver)
    }

    /// Queues an item that has this number of `records`, or counts them as dropped.
    fn push(&self, item: T, records: usize) {
        if self.sender.try_send(item).is_err() {
            self.overflow.inc_by(records as u64);
        }
    }
}

/// The exporter of a node, for as long as it is in use.
#[derive(Debug)]
pub(crate) struct CurrentExport {
    exporter: Mutex<Weak<Shared>>,
    /// The random part of `service.instance.id`. Like the metrics' values, it survives a reload.
    process: u64,
}

impl Default for CurrentExport {
    fn default() -> CurrentExport {
        CurrentExport {
            exporter: Mutex::default(),
            process: uuid::Uuid::new_v4().as_u64_pair().1,
        }
    }
}

impl Metrics {
    /// Selects the exporter whose problems are reported. The former one sends its remaining spans and
    /// logs to the same collectors, and no more metrics, which could arrive after newer ones.
    pub fn set_exporter(&self, traces: Option<&Traces>) {
        if let Some((former, next)) = self.exporter().zip(traces) {
            former
                .0
                .link
                .successors
                .lock()
                .clone_from(&next.0.destinations);
            let mut destinations = next.0.destinations.iter();
            if destinations.any(|destination| destination.signal == Signal::Metrics) {
                former.0.link.superseded.cancel();
            }
        }
        *self.export.exporter.lock() =
            traces.map_or_else(Weak::new, |traces| Arc::downgrade(&traces.0));
    }

    /// Records that the new process of a restart serves. If a variable gives both processes the same
    /// `service.instance.id`, this one stops pushing metrics, so that each series has one writer.
    pub fn hand_over_pushes(&self) {
        if let Some(traces) = self.exporter().filter(|traces| traces.0.has_fixed_instance) {
            traces.0.link.superseded.cancel();
        }
    }

    /// Returns a sentence for each signal that does not fully reach its collector.
    pub fn export_problems(&self) -> Vec<String> {
        let current = self.export.exporter.lock().upgrade();
        current.map_or_else(Vec::new, |shared| shared.link.problems(time::now()))
    }

    /// Returns the handle of the running exporter, if there is one.
    pub fn exporter(&self) -> Option<Traces> {
        self.export.exporter.lock().upgrade().map(Traces)
    }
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
        let endpoint = ExportKeys::parse_endpoint(&options.endpoint).map_err(TracesError::new)?;
        let keys = ExportKeys {
            endpoint: Some(endpoint),
            protocol: Some(OtlpProtocol::Grpc),
            signals: Some(vec![Signal::Traces]),
            ratio: Some(PerMillion(options.sampled_per_million).min(PerMillion::ALL)),
            service_name: Some(options.service_name).filter(|name| name != "raftgate"),
            ..ExportKeys::default()
        };
        let settings = Variables::of_process().complete(&keys);
        let no_tls: LoadTls = |_| Err("the library sends only to http:// endpoints".into());
        let (traces, work) = Traces::new(&settings, options.node_id, no_tls, metrics);
        metrics.set_exporter(Some(&traces));
        Ok((traces, tokio::spawn(work)))
    }

    /// Returns a handle, and the work that exports its signals until the last clone is dropped.
    pub fn new(
        settings: &ExportSettings,
        node_id: u64,
        load_tls: LoadTls,
        metrics: &Metrics,
    ) -> (Traces, BoxFuture<'static, ()>) {
        let link = Arc::<Link>::default();
        let mut shared = Shared {
            spans: None,
            logs: None,
            sampler: settings.sampler,
            propagators: settings.propagators,
            destinations: settings.destinations.clone(),
            has_fixed_instance: settings.resource.contains_key(values::INSTANCE_ID),
            link: Arc::clone(&link),
            _stop: link.stop.clone().drop_guard(),
        };
        let resource = values::resource(settings, node_id, metrics.export.process);
        let mut work = Vec::new();
        for destination in &settings.destinations {
            let collector = collector::Collector::new(destination.clone(), load_tls);
            let exporter = Exporter::new(collector, &resource, metrics, &link);
            work.push(match destination.signal {
                Signal::Traces => {
                    let (queue, receiver) = Queue::new(&exporter);
                    shared.spans = Some(queue);
                    let methods = settings.known_methods.clone();
                    let encode = move |span| spans::encode(span, &methods);
                    exporter.drain(receiver, encode).boxed()
                }
                Signal::Logs => {
                    let (queue, receiver) = Queue::new(&exporter);
                    shared.logs = Some(queue);
                    exporter.drain(receiver, logs::encode).boxed()
                }
                Signal::Metrics => {
                    let metrics = metrics.clone();
                    let gather = move || metrics::encode(&metrics);
                    let pushes = exporter.repeat(settings.metrics_interval, gather);
                    let superseded = link.superseded.clone();
                    superseded
                        .run_until_cancelled_owned(pushes)
                        .map(drop)
                        .boxed()
                }
            });
        }
        (Traces(Arc::new(shared)), join_all(work).map(drop).boxed())
    }

    /// Returns true if a trace that starts at this gateway is sampled.
    pub fn samples(&self, trace_id: TraceId) -> bool {
        self.0.sampler.ratio.covers(Sampler::point_of(trace_id))
    }

    /// Returns the sampler and the formats of headers, if spans are exported.
    pub fn tracer(&self) -> Option<(Sampler, Propagators)> {
        let shared = &*self.0;
        shared
            .spans
            .as_ref()
            .map(|_| (shared.sampler, shared.propagators))
    }

    /// Queues a span, or counts it as dropped if the queue is full.
    pub fn record(&self, mut span: Span) {
        if let Some(queue) = &self.0.spans {
            shorten(&mut span.entry);
            let records = 1 + span.steps.len();
            queue.push(span, records);
        }
    }

    /// Returns true if the access log is exported.
    pub(crate) fn exports_logs(&self) -> bool {
        self.0.logs.is_some()
    }

    /// Queues a copy of an access log's line, if those are exported.
    pub(crate) fn log(&self, line: &AccessEntry, trace: Option<Trace>) {
        if let Some(queue) = &self.0.logs {
            let mut line = line.clone();
            shorten(&mut line);
            let time = time::wall();
            queue.push(logs::Logged { line, trace, time }, 1);
        }
    }
}

/// Cuts the texts whose length a client chooses, so that a full queue needs little memory.
fn shorten(entry: &mut AccessEntry) {
    const TEXT_BYTES_MAX: usize = 2048;
    let texts = [&mut entry.path, &mut entry.host, &mut entry.request_id];
    for text in texts.into_iter().filter(|text| text.len() > TEXT_BYTES_MAX) {
        *text = format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    }
}
