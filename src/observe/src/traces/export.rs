//! Sends spans to the collector in batches, and counts the results.
//!
//! The generated client is used directly, because the SDK's exporter reports a partial success as a
//! full success.

use std::mem;
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest,
};
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message as _;
use raftgate_base::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::message::Encoder;
use super::message::later_attributes;
use super::{Span, TraceOptions, TracesError, environment};
use crate::AccessOptions;
use crate::{CounterVec, LogThrottle, Metrics};

/// The maximum number of spans per message.
const BATCH_MAX: usize = 512;
/// How long the task waits for more spans after the first span of a batch arrives.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// How long the collector may take to accept a message.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The size at which a batch is sent early. Collectors accept 4 MiB by default.
const BATCH_BYTES: usize = 1024 * 1024;
/// The delays before the retries of a message.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), EXPORT_TIMEOUT).growing_by(3);
const RETRIES: usize = 3;
/// The status codes that OTLP defines as retryable.
const RETRYABLE: [Code; 6] = [
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unavailable,
    Code::DataLoss,
];

pub(super) struct ExportTask {
    client: TraceServiceClient<Channel>,
    headers: MetadataMap,
    encoder: Encoder,
    counted: CounterVec,
    failing: LogThrottle<()>,
}

impl ExportTask {
    pub(super) fn new(
        options: &TraceOptions,
        metrics: &Metrics,
    ) -> Result<ExportTask, TracesError> {
        Ok(ExportTask {
            client: TraceServiceClient::new(
                Endpoint::from_shared(options.endpoint.clone())?.connect_lazy(),
            ),
            headers: MetadataMap::from_headers(environment::headers()),
            encoder: Encoder::new(options),
            counted: metrics.spans.clone(),
            failing: LogThrottle::default(),
        })
    }

    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<(Span, AccessOptions)>) {
        let mut batch = Vec::new();
        while let Some(first) = queue.recv().await {
            let gather = async {
                let mut next = Some(first);
                let mut bytes = 0;
                while let Some((span, options)) = next {
                    let mut span = self.encoder.span(span);
                    span.attributes.extend(later_attributes(options));
                    bytes += span.encoded_len();
                    batch.push(span);
                    next = if batch.len() < BATCH_MAX && bytes < BATCH_BYTES {
                        queue.recv().await
                    } else {
                        None
                    };
                }
            };
            // On timeout, send the spans collected so far.
            let _ = timeout(BATCH_DELAY, gather).await;
            self.export(mem::take(&mut batch)).await;
        }
    }

    async fn export(&mut self, batch: Vec<otlp::Span>) {
        let count = batch.len() as u64;
        let message = self.encoder.request(batch);
        let (failed, error) = match timeout(EXPORT_TIMEOUT, self.send(message)).await {
            Ok(Ok(partial)) => (
                u64::try_from(partial.rejected_spans)
                    .unwrap_or(0)
                    .min(count),
                partial.error_message,
            ),
            Ok(Err(status)) => (count, status.to_string()),
            Err(_) => (count, "the request timed out".to_owned()),
        };
        self.counted
            .with_label_values(&["exported"])
            .inc_by(count - failed);
        self.counted.with_label_values(&["failed"]).inc_by(failed);
        if failed == 0 {
            if self.failing.end(&()) {
                tracing::info!("the collector is accepting spans again");
            }
        } else if let Some(messages) = self.failing.note((), Instant::now()) {
            tracing::warn!(error, messages, "spans not exported");
        }
    }

    async fn send(
        &mut self,
        message: ExportTraceServiceRequest,
    ) -> Result<ExportTracePartialSuccess, Status> {
        let mut backoffs = BACKOFF.delays().take(RETRIES);
        loop {
            let mut request = Request::new(message.clone());
            *request.metadata_mut() = self.headers.clone();
            match (self.client.export(request).await, backoffs.next()) {
                (Err(status), Some(backoff)) if RETRYABLE.contains(&status.code()) => {
                    sleep(backoff).await
                }
                (response, _) => {
                    return Ok(response?.into_inner().partial_success.unwrap_or_default());
                }
            }
        }
    }
}
