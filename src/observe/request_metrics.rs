//! Where one kind of request is counted.

use std::sync::Arc;

use super::metrics::{Counter, Histogram};
use super::route_series::Lease;

/// Handles for requests that have their labels in common.
#[derive(Debug, Clone)]
pub struct RequestMetrics {
    /// How many there were.
    pub count: Counter,
    /// How long they took; only of those that went to a service.
    pub duration: Option<Histogram>,
    /// `None` for series that are never freed.
    pub(super) lease: Option<Arc<Lease>>,
}

impl RequestMetrics {
    /// Returns true if the series were freed, which makes recording slower than with a new handle.
    pub(crate) fn is_freed(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_revoked())
    }

    /// A request ended after so many seconds.
    pub fn record(&self, duration: f64) {
        if let Some(lease) = self.lease.as_ref().filter(|lease| lease.is_revoked()) {
            return lease.record_anew(duration);
        }
        self.count.inc();
        if let Some(durations) = &self.duration {
            durations.observe(duration);
        }
    }
}
