//! Retries in proportion to requests (Gateway API's `retryConstraint`): a service that fails is not asked several times as much.

use std::time::{Duration, Instant};

/// Requests and retries of this time count.
const WINDOW: Duration = Duration::from_secs(10);
/// Retries in that time that are allowed whatever the share: ten a second.
const RETRIES_MIN: u32 = 100;

/// What the present window and the one before held.
#[derive(Debug, Default)]
pub(super) struct RetryBudget {
    began: Option<Instant>,
    present: Counts,
    last: Counts,
}

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    requests: u32,
    retries: u32,
}

impl RetryBudget {
    pub(super) fn note_request(&mut self, now: Instant) {
        self.turn(now);
        self.present.requests = self.present.requests.saturating_add(1);
    }

    /// Whether a retry is within `percent` of the requests. If so, it counts.
    pub(super) fn take_retry(&mut self, percent: u32, now: Instant) -> bool {
        let passed = self.turn(now).as_secs_f64() / WINDOW.as_secs_f64();
        // The part of the last window that is not ten seconds ago yet.
        let sum = |of: fn(&Counts) -> u32| {
            f64::from(of(&self.present)) + f64::from(of(&self.last)) * (1.0 - passed)
        };
        let allowed = (sum(|counts| counts.requests) * f64::from(percent) / 100.0)
            .max(f64::from(RETRIES_MIN));
        let is_allowed = sum(|counts| counts.retries) + 1.0 <= allowed;
        self.present.retries = self.present.retries.saturating_add(u32::from(is_allowed));
        is_allowed
    }

    /// Begins another window if it is time. Gives how much of the present one has passed.
    fn turn(&mut self, now: Instant) -> Duration {
        let began = *self.began.get_or_insert(now);
        let passed = now.saturating_duration_since(began);
        if passed < WINDOW {
            return passed;
        }
        let is_next = passed < 2 * WINDOW;
        self.last = if is_next {
            self.present
        } else {
            Counts::default()
        };
        self.present = Counts::default();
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
    fn retries_are_a_share_of_requests_and_ten_a_second_always() {
        let mut budget = RetryBudget::default();
        let start = Instant::now();
        let retries = |budget: &mut RetryBudget, now| {
            (0..9_999)
                .take_while(|_| budget.take_retry(20, now))
                .count()
        };
        assert_eq!(retries(&mut budget, start), 100);
        (0..1_000).for_each(|_| budget.note_request(start));
        assert_eq!(retries(&mut budget, start), 100, "200 in all");
        // Half of the window is over: half of it still counts.
        let later = start + Duration::from_secs(15);
        assert_eq!(retries(&mut budget, later), 0);
        assert_eq!(retries(&mut budget, start + Duration::from_secs(40)), 100);
    }
}
