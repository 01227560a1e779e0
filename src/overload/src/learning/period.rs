//! The measurements of a period, summed over all nodes.

use std::ops::AddAssign;

/// The shortest period. The reports of the nodes arrive too unevenly for a shorter one.
pub(super) const SECONDS_MIN: f64 = 0.095;

/// The sums of a period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Period {
    pub(super) seconds: f64,
    /// The part of `seconds` in which requests have waited.
    pub(super) binding_seconds: f64,
    /// The integral of the open requests.
    pub(super) open_seconds: f64,
    /// The open requests at the end.
    pub(super) open: f64,
    pub(super) completed: f64,
    /// The sum of the times of the completed requests, that of their logarithms, and that of the squared logarithms.
    pub(super) time: f64,
    pub(super) log_time: f64,
    pub(super) log_squares: f64,
    pub(super) left: f64,
}

impl AddAssign for Period {
    fn add_assign(&mut self, later: Period) {
        self.seconds += later.seconds;
        self.binding_seconds += later.binding_seconds;
        self.open_seconds += later.open_seconds;
        self.open = later.open;
        self.completed += later.completed;
        self.time += later.time;
        self.log_time += later.log_time;
        self.log_squares += later.log_squares;
        self.left += later.left;
    }
}

impl Period {
    pub(super) fn sum<'a>(periods: impl IntoIterator<Item = &'a Period>) -> Period {
        let mut sum = Period::default();
        periods.into_iter().for_each(|period| sum += *period);
        sum
    }

    pub(super) fn throughput(&self) -> f64 {
        self.completed / self.seconds
    }

    pub(super) fn mean_time(&self) -> f64 {
        self.time / self.completed.max(1.0)
    }

    /// Returns the geometric mean of the times. A queue raises it much more than a few costly requests do.
    pub(super) fn typical_time(&self) -> f64 {
        (self.log_time / self.completed.max(1.0)).exp()
    }

    /// Returns the standard error of the logarithm of the typical time.
    pub(super) fn typical_time_error(&self) -> f64 {
        let variance = (self.log_squares - self.log_time.powi(2) / self.completed)
            / (self.completed - 1.0).max(1.0);
        (variance.max(0.0) / self.completed).sqrt()
    }

    /// Returns the time for which a request has occupied its place, by Little's law. It includes the requests that
    /// have not ended.
    pub(super) fn occupancy(&self) -> f64 {
        self.open_seconds / self.completed.max(0.5)
    }
}
