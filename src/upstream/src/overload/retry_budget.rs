//! Limits retries in proportion to requests (Gateway API's `retryConstraint`), so that retries do
//! not multiply the load on a failing service.

use std::time::{Duration, Instant};

/// The period over which requests and retries are counted.
const WINDOW: Duration = Duration::from_secs(10);
/// The number of retries per window that are always allowed (ten per second).
const RETRIES_MIN: u32 = 100;
/// The same for each foreign team of a service.
const FOREIGN_RETRIES_MIN: u32 = 10;

/// The request and retry counts of the current and the previous window.
#[derive(Debug, Default)]
pub(super) struct RetryBudget {
    is_foreign: bool,
    began: Option<Instant>,
    current: Counts,
    last: Counts,
}

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    requests: u32,
    retries: u32,
}

impl RetryBudget {
    pub(super) fn of_foreign_team() -> RetryBudget {
        RetryBudget {
            is_foreign: true,
            ..RetryBudget::default()
        }
    }

    pub(super) fn note_request(&mut self, now: Instant) {
        self.advance(now);
        self.current.requests = self.current.requests.saturating_add(1);
    }

    /// Returns true and counts the retry if retries would stay within `percent` of the requests.
    pub(super) fn take_retry(&mut self, percent: u32, now: Instant) -> bool {
        let passed = self.advance(now).as_secs_f64() / WINDOW.as_secs_f64();
        // Include the part of the previous window that falls within the last ten seconds.
        let sum = |of: fn(&Counts) -> u32| {
            f64::from(of(&self.current)) + f64::from(of(&self.last)) * (1.0 - passed)
        };
        let least = if self.is_foreign {
            FOREIGN_RETRIES_MIN
        } else {
            RETRIES_MIN
        };
        let allowed =
            (sum(|counts| counts.requests) * f64::from(percent) / 100.0).max(f64::from(least));
        let is_allowed = sum(|counts| counts.retries) + 1.0 <= allowed;
        self.current.retries = self.current.retries.saturating_add(u32::from(is_allowed));
        is_allowed
    }

    /// Starts a new window if the current one is over. Returns the time elapsed in the current
    /// window.
    fn advance(&mut self, now: Instant) -> Duration {
        let began = *self.began.get_or_insert(now);
        let passed = now.saturating_duration_since(began);
        if passed < WINDOW {
            return passed;
        }
        let is_next = passed < 2 * WINDOW;
        self.last = if is_next {
            self.current
        } else {
            Counts::default()
        };
        self.current = Counts::default();
        self.began = Some(if is_next { began + WINDOW } else { now });
        if is_next {
            passed - WINDOW
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_limited_to_a_share_of_requests_or_ten_per_second() {
        let mut budget = RetryBudget::default();
        let start = raftgate_base::time::now();
        let retries = |budget: &mut RetryBudget, now| {
            (0..9_999)
                .take_while(|_| budget.take_retry(20, now))
                .count()
        };
        assert_eq!(retries(&mut budget, start), 100);
        (0..1_000).for_each(|_| budget.note_request(start));
        assert_eq!(retries(&mut budget, start), 100, "200 in all");
        // Half of the new window has passed, so half of the previous one still counts.
        let later = start + Duration::from_secs(15);
        assert_eq!(retries(&mut budget, later), 0);
        assert_eq!(retries(&mut budget, start + Duration::from_secs(40)), 100);
    }
}
