//! Metric handles for recording requests.

use std::sync::Arc;

use super::metrics::{Counter, Histogram};
use super::route_series::Lease;

/// The metric handles for requests that share the same labels.
#[derive(Debug, Clone)]
pub struct RequestMetrics {
    /// The number of requests.
    pub count: Counter,
    /// The request durations. Only present for requests routed to a service.
    pub duration: Option<Histogram>,
    /// The lease on the series, or `None` if the series are never freed.
    pub(super) lease: Option<Arc<Lease>>,
}

impl RequestMetrics {
    /// Returns true if the series have been freed, in which case a new handle would be faster.
    #[doc(hidden)]
    pub fn is_freed(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_revoked())
    }

    /// Records a completed request that took `duration` seconds.
    pub fn record(&self, duration: f64) {
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.is_revoked()) {
            return lease.record_after_revocation(duration);
        }
        self.count.inc();
        if let Some(durations) = &self.duration {
            durations.observe(duration);
        }
    }
}
