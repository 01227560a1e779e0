//! An endpoint's requests in the last 20 to 40 seconds.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const PERIOD_MILLIS: u64 = 20_000;

/// The sums of an endpoint's recent requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentRequests {
    /// The time that the sums cover.
    pub millis: u64,
    /// The number of requests, including retries.
    pub requests: u64,
    /// The number of those that failed.
    pub failures: u64,
    /// The number of those that got a response.
    pub responses: u64,
    /// The total time until their headers arrived.
    pub response_micros: u64,
}

/// The sums of two periods. Workers may lose a few requests when a period begins.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The number of the latest period with a request.
    period: AtomicU64,
    /// The sums of the even and of the odd period, in the order of [`RecentRequests`].
    sums: [[AtomicU64; 4]; 2],
}

impl Window {
    fn of(&self, period: u64) -> &[AtomicU64; 4] {
        &self.sums[(period % 2) as usize]
    }

    /// Returns the sums of the latest period. `millis` is from a monotonic clock, and may lag.
    #[inline]
    fn current(&self, millis: u64) -> &[AtomicU64; 4] {
        let period = (millis / PERIOD_MILLIS).max(self.period.load(Relaxed));
        if period > self.period.load(Relaxed) {
            let skipped = self.period.fetch_max(period, Relaxed) + 1..=period;
            skipped
                .rev()
                .take(2)
                .flat_map(|it| self.of(it))
                .for_each(|sum| sum.store(0, Relaxed));
        }
        self.of(period)
    }

    /// Counts the failure of a request that is already counted.
    pub(super) fn add_failure(&self, millis: u64) {
        self.current(millis)[1].fetch_add(1, Relaxed);
    }

    /// Counts a request.
    pub(super) fn add(&self, millis: u64, is_failure: bool, response_micros: Option<u64>) {
        let [requests, failures, responses, micros] = self.current(millis);
        requests.fetch_add(1, Relaxed);
        if is_failure {
            failures.fetch_add(1, Relaxed);
        }
        if let Some(time) = response_micros {
            responses.fetch_add(1, Relaxed);
            micros.fetch_add(time, Relaxed);
        }
    }

    /// Returns the sums at `millis`, for an endpoint that is known since `created`.
    pub(super) fn read(&self, millis: u64, created: u64) -> RecentRequests {
        let first = (millis / PERIOD_MILLIS).saturating_sub(1);
        let periods = || (first..=self.period.load(Relaxed)).rev().take(2);
        let [requests, failures, responses, response_micros]: [u64; 4] =
            [0, 1, 2, 3].map(|index| periods().map(|it| self.of(it)[index].load(Relaxed)).sum());
        RecentRequests {
            millis: millis.saturating_sub(created.max(first * PERIOD_MILLIS)),
            // A long response can fail after its request's period.
            requests: requests.max(failures),
            failures,
            responses,
            response_micros,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_count_for_two_periods() {
        let window = Window::default();
        let counted = |seconds: u64| window.read(seconds * 1000, 0).requests;
        window.add(1_000, true, None);
        window.add(21_000, false, Some(5));
        window.add(2_000, false, Some(7));
        let expected = RecentRequests {
            millis: 29_000,
            requests: 3,
            failures: 1,
            responses: 2,
            response_micros: 12,
        };
        assert_eq!(window.read(30_000, 1_000), expected);
        assert_eq!([counted(40), counted(60)], [2, 0]);
        window.add(80_000, false, None);
        assert_eq!(counted(80), 1);
    }
}
