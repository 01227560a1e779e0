//! Sends one signal's records in batches, retries as OTLP specifies, and counts and reports the results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use parking_lot::Mutex;
use prost::Message;
use raftgate_base::backoff::{Backoff, jittered};
use raftgate_base::time;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Signal;
use super::collector::{Collector, Retry};
use crate::{Counter, CounterVec, LogThrottle, Metrics};

/// The time for which a batch waits for further records, in several naps. Workers need not wake a
/// sleeping exporter, which saves them a system call for each request.
const NAPS: [Duration; 10] = [Duration::from_millis(20); 10];
/// The size at which a batch is sent. Collectors accept 4 MiB by default.
const BATCH_BYTES: usize = 1024 * 1024;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The time after which a batch is dropped instead of being retried.
const RETRY_TIME: Duration = Duration::from_secs(60);
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(2);
/// The longest pause that a collector can demand.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The time for which lost records are a problem, although the collector accepts others.
const LOSS_REPORTED_FOR: Duration = Duration::from_secs(60);

/// Returns the time on the clock of the pauses.
fn now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

/// An encoded span, log record or metric.
pub(super) struct Record {
    pub(super) bytes: Vec<u8>,
    /// The number of spans, log records or data points.
    pub(super) count: u64,
}

impl Record {
    pub(super) fn of(message: &impl Message) -> Record {
        Record {
            bytes: message.encode_to_vec(),
            count: 1,
        }
    }
}

#[derive(Default)]
struct Batch {
    records: Vec<Vec<u8>>,
    count: u64,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, record: Record) {
        self.count += record.count;
        self.bytes += record.bytes.len();
        self.records.push(record.bytes);
    }

    fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }
}

/// The request of an export. The three signals differ only in their records.
#[derive(Message)]
struct Request {
    #[prost(message, required, tag = "1")]
    of_resource: OfResource,
}

#[derive(Message)]
struct OfResource {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    of_scope: OfScope,
}

#[derive(Message)]
struct OfScope {
    #[prost(message, required, tag = "1")]
    scope: InstrumentationScope,
    #[prost(bytes = "vec", repeated, tag = "2")]
    records: Vec<Vec<u8>>,
}

/// The latest problem of each signal, and the time at which it stops counting.
#[derive(Debug, Default)]
pub(super) struct Problems(Mutex<BTreeMap<Signal, (String, Option<Instant>)>>);

impl Problems {
    pub(super) fn list(&self, now: Instant) -> Vec<String> {
        let mut all = self.0.lock();
        all.retain(|_, (_, end)| end.is_none_or(|end| now < end));
        all.values().map(|(text, _)| text.clone()).collect()
    }
}

pub(super) struct Exporter {
    collector: Collector,
    resource: Resource,
    counted: CounterVec,
    /// The count of overflows that have been reported.
    overflow: u64,
    problems: Arc<Problems>,
    failing: LogThrottle<()>,
    /// The sign that the node stops, or has replaced this exporter.
    stop: CancellationToken,
    /// Whether an export has failed after that, so that the remaining records are dropped.
    has_given_up: bool,
}

impl Exporter {
    pub(super) fn new(
        collector: Collector,
        resource: &Resource,
        metrics: &Metrics,
        problems: &Arc<Problems>,
        stop: &CancellationToken,
    ) -> Exporter {
        let counted = match collector.signal() {
            Signal::Traces => &metrics.spans,
            Signal::Metrics => &metrics.pushed_points,
            Signal::Logs => &metrics.pushed_log_records,
        };
        Exporter {
            collector,
            resource: resource.clone(),
            counted: counted.clone(),
            overflow: counted.with_label_values(&["overflow"]).get(),
            problems: Arc::clone(problems),
            failing: LogThrottle::default(),
            stop: stop.clone(),
            has_given_up: false,
        }
    }

    pub(super) fn counter(&self, result: &str) -> Counter {
        self.counted.with_label_values(&[result])
    }

    /// Exports the items of `queue` until it is closed.
    pub(super) async fn drain<T>(
        mut self,
        mut queue: mpsc::Receiver<T>,
        encode: impl Fn(T) -> Vec<Record>,
    ) {
        while let Some(first) = queue.recv().await {
            let mut batch = Batch::default();
            encode(first)
                .into_iter()
                .for_each(|record| batch.push(record));
            let mut naps = NAPS.into_iter();
            while !batch.is_full() {
                if let Ok(item) = queue.try_recv() {
                    encode(item)
                        .into_iter()
                        .for_each(|record| batch.push(record));
                } else if let Some(nap) = naps.next().filter(|_| !self.stop.is_cancelled()) {
                    sleep(nap).await;
                } else {
                    break;
                }
            }
            self.export(batch, RETRY_TIME).await;
        }
    }

    /// Exports the result of `gather` after each `interval`, and at the end.
    pub(super) async fn repeat(mut self, interval: Duration, gather: impl Fn() -> Vec<Record>) {
        // An early first round shows a wrong setting while the operator is still looking.
        self.pause(interval.min(FIRST_ROUND_DELAY)).await;
        loop {
            let is_last = self.stop.is_cancelled();
            let next = now() + interval;
            let mut records = gather().into_iter().peekable();
            while records.peek().is_some() {
                let mut batch = Batch::default();
                while let Some(record) = records.next_if(|_| !batch.is_full()) {
                    batch.push(record);
                }
                // The next round has newer values, so no retry delays it.
                self.export(batch, next.saturating_duration_since(now()))
                    .await;
            }
            if is_last {
                return;
            }
            self.pause(next.saturating_duration_since(now())).await;
        }
    }

    async fn pause(&self, time: Duration) {
        self.stop.run_until_cancelled(sleep(time)).await;
    }

    async fn export(&mut self, batch: Batch, retry_time: Duration) {
        let scope = InstrumentationScope {
            name: "raftgate".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..InstrumentationScope::default()
        };
        let of_resource = OfResource {
            resource: self.resource.clone(),
            of_scope: OfScope {
                scope,
                records: batch.records,
            },
        };
        let message = Request { of_resource }.encode_to_vec();
        let failed = self.deliver(message, retry_time).await.min(batch.count);
        self.counter("exported").inc_by(batch.count - failed);
        self.counter("failed").inc_by(failed);
    }

    /// Sends a message until it is accepted, and returns the number of its records that were lost.
    async fn deliver(&mut self, message: Vec<u8>, retry_time: Duration) -> u64 {
        let body = self.collector.body_of(message);
        let end = now() + retry_time;
        let mut failures = 0;
        while !self.has_given_up {
            let is_last = self.stop.is_cancelled();
            let failure = match self.collector.send(body.clone()).await {
                Ok(partial) if partial.rejected > 0 => {
                    let cause = format!("it has rejected some: {}", partial.message);
                    self.report(&cause, Some(LOSS_REPORTED_FOR));
                    return partial.rejected.unsigned_abs();
                }
                Ok(_) => {
                    self.note_success();
                    return 0;
                }
                Err(failure) => failure,
            };
            self.report(&failure.cause, None);
            let backoff = BACKOFF.delay(failures);
            let backoff = jittered(backoff / 2, backoff, fastrand::f64());
            failures += 1;
            match failure.retry {
                Retry::Never => break,
                Retry::Soon => self.pause(backoff).await,
                Retry::After(pause) => self.pause(pause.clamp(backoff, PAUSE_MAX)).await,
            }
            self.has_given_up = is_last;
            if now() >= end {
                break;
            }
        }
        u64::MAX
    }

    fn note_success(&mut self) {
        let overflow = self.counter("overflow").get();
        if std::mem::replace(&mut self.overflow, overflow) < overflow {
            let cause =
                "some were dropped in the last minute, because it did not accept them in time";
            return self.report(cause, Some(LOSS_REPORTED_FOR));
        }
        let signal = self.collector.signal();
        let mut problems = self.problems.0.lock();
        if problems.get(&signal).is_some_and(|(_, end)| end.is_none()) {
            problems.remove(&signal);
            self.failing.end(&());
            tracing::info!("the collector is accepting {} again", signal.as_str());
        }
    }

    /// Reports a problem for this `time`, or else until the next success.
    fn report(&self, cause: &str, time: Option<Duration>) {
        let signal = self.collector.signal();
        let text = format!("{} for {}: {cause}", signal.as_str(), self.collector.url());
        if let Some(times) = self.failing.note((), time::now()) {
            tracing::warn!(times, "cannot export {text}");
        }
        let end = time.map(|time| time::now() + time);
        self.problems.0.lock().insert(signal, (text, end));
    }
}
