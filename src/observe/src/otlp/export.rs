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
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::collector::{Collector, Retry};
use super::settings::{Destination, Signal};
use crate::{Counter, CounterVec, LogThrottle, Metrics};

/// The time for which a batch waits for further records, in several naps. Workers need not wake a
/// sleeping exporter, which saves them a system call for each request.
const NAPS: [Duration; 10] = [Duration::from_millis(20); 10];
/// The size at which a batch is sent. Collectors accept 4 MiB by default.
const BATCH_BYTES: usize = 1024 * 1024;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// The time for which an exporter that has been stopped still retries.
const LAST_RETRY_TIME: Duration = Duration::from_secs(15);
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

/// The state that the exporters of all signals share with their handle.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The latest problem of each signal, and the time at which it stops counting.
    problems: Mutex<BTreeMap<Signal, (String, Option<Instant>)>>,
    /// The collectors that a reload has set, which also get the records that are still waiting.
    pub(super) successors: Mutex<Vec<Destination>>,
    /// The sign that the node stops, or has replaced these exporters.
    pub(super) stop: CancellationToken,
    /// The sign that another exporter now pushes the same series of metrics.
    pub(super) superseded: CancellationToken,
}

impl Link {
    pub(super) fn problems(&self, now: Instant) -> Vec<String> {
        let mut all = self.problems.lock();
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
    link: Arc<Link>,
    failing: LogThrottle<()>,
    /// The end of all retries, once this exporter has been stopped.
    last_end: Option<tokio::time::Instant>,
}

impl Exporter {
    pub(super) fn new(
        collector: Collector,
        resource: &Resource,
        metrics: &Metrics,
        link: &Arc<Link>,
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
            link: Arc::clone(link),
            failing: LogThrottle::default(),
            last_end: None,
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
                } else if let Some(nap) = naps.next().filter(|_| !self.link.stop.is_cancelled()) {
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
            let is_last = self.link.stop.is_cancelled();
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
        self.link.stop.run_until_cancelled(sleep(time)).await;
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
        let end = now() + retry_time;
        let mut failures = 0;
        while self.follow_stop() {
            let failure = match self.collector.send(self.collector.body_of(&message)).await {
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
            let pause = match failure.retry {
                Retry::Never => break,
                Retry::Soon => backoff,
                Retry::After(pause) => pause.clamp(backoff, PAUSE_MAX),
            };
            match self.last_end {
                Some(last_end) => sleep_until(last_end.min(now() + pause)).await,
                None => self.pause(pause).await,
            }
            if now() >= end {
                break;
            }
        }
        u64::MAX
    }

    /// Switches to the collector that a reload has set. Returns false if a stopped exporter must give up.
    fn follow_stop(&mut self) -> bool {
        let signal = self.collector.signal();
        let mut successors = self.link.successors.lock();
        if let Some(successor) = successors
            .extract_if(.., |next| next.signal == signal)
            .next()
        {
            self.collector.redirect(successor);
        }
        !self.link.stop.is_cancelled()
            || now() < *self.last_end.get_or_insert(now() + LAST_RETRY_TIME)
    }

    fn note_success(&mut self) {
        let overflow = self.counter("overflow").get();
        if std::mem::replace(&mut self.overflow, overflow) < overflow {
            let cause =
                "some were dropped in the last minute, because it did not accept them in time";
            return self.report(cause, Some(LOSS_REPORTED_FOR));
        }
        let signal = self.collector.signal();
        let mut problems = self.link.problems.lock();
        if problems.get(&signal).is_some_and(|(_, end)| end.is_none()) {
            problems.remove(&signal);
            self.failing.end(&());
            tracing::info!("the collector is accepting {} again", signal.as_str());
        }
    }

    /// Reports a problem for this `time`, or else until the next success.
    fn report(&self, cause: &str, time: Option<Duration>) {
        let signal = self.collector.signal();
        let text = format!("{} to {}: {cause}", signal.as_str(), self.collector.url());
        if let Some(times) = self.failing.note((), time::now()) {
            tracing::warn!(times, "cannot export {text}");
        }
        let end = time.map(|time| time::now() + time);
        self.link.problems.lock().insert(signal, (text, end));
    }
}
