//! Metric handles for recording requests.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::metrics::{Counter, Histogram};
use super::outcome::RequestOutcome;
use super::route_series::Lease;
use super::traffic::durations::Recorder;

/// The numbers of a series' requests that have not succeeded, since the series was last sampled.
pub(super) type Unsuccessful = Mutex<HashMap<RequestOutcome, u64, foldhash::fast::RandomState>>;

/// The metric handles for requests that share the same labels.
#[derive(Debug, Clone)]
pub struct RequestMetrics {
    /// The number of requests.
    pub count: Counter,
    /// The request durations. Only present for requests routed to a service.
    pub duration: Option<Histogram>,
    /// The same durations for percentiles, if the route has its own histogram.
    pub(super) recorder: Option<Arc<Recorder>>,
    /// The lease on the series, or `None` if the series are never freed.
    pub(super) lease: Option<Arc<Lease>>,
    pub(super) unsuccessful: Arc<Unsuccessful>,
}

impl RequestMetrics {
    /// Returns true if the series have been freed, in which case a new handle would be faster.
    pub fn is_freed(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_revoked())
    }

    /// Records a completed request that took `duration` seconds.
    pub fn record(&self, duration: f64) {
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.is_revoked()) {
            return lease.successor().record(duration);
        }
        self.count.inc();
        self.observe(duration);
    }

    #[inline]
    fn observe(&self, duration: f64) {
        if let Some(durations) = &self.duration {
            durations.observe(duration);
        }
        if let Some(recorder) = &self.recorder {
            recorder.add(duration);
        }
    }

    /// Works like [`RequestMetrics::record`] for a request that has not succeeded.
    pub fn record_unsuccessful(&self, duration: f64, outcome: RequestOutcome) {
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.is_revoked()) {
            return lease.successor().record_unsuccessful(duration, outcome);
        }
        self.observe(duration);
        // The lock keeps a sample from seeing the request without its outcome.
        let mut unsuccessful = self.unsuccessful.lock();
        *unsuccessful.entry(outcome).or_default() += 1;
        self.count.inc();
    }
}
