//! Estimates the delay to expect from a disk, a link or the scheduler.
//!
//! A delay counts once it has occurred twice, because a single stall predicts nothing.

use std::time::Duration;

use tokio::time::Instant;

/// The longest sync or pause. A longer one is an outage, which timeouts should not wait for.
pub(crate) const DELAY_MAX: Duration = Duration::from_millis(2_500);
/// The longest round trip between nodes: three seconds, and one more for queues on the way.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_secs(4);

/// The largest recent duration, which halves every `HALF_LIFE_SECONDS`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Peak<const HALF_LIFE_SECONDS: u32 = 30>(Option<(Duration, Instant)>);

impl<const HALF_LIFE_SECONDS: u32> Peak<HALF_LIFE_SECONDS> {
    pub(crate) fn new(value: Duration, now: Instant) -> Self {
        Peak(Some((value, now)))
    }

    pub(crate) fn at(&self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |(value, since)| {
            let half_lives = (now - since).as_secs_f64() / f64::from(HALF_LIFE_SECONDS);
            value.mul_f64((-half_lives).exp2())
        })
    }

    fn raise(&mut self, value: Duration, now: Instant) {
        if value > self.at(now) {
            *self = Peak::new(value, now);
        }
    }
}

/// The recent delays of one kind of operation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delay {
    once: Peak<120>,
    repeated: Peak,
}

impl Delay {
    /// Records an operation that has lasted from `began` until `now`.
    pub(crate) fn note(&mut self, began: Instant, now: Instant) {
        self.note_within(DELAY_MAX, began, now);
    }

    /// Records an operation, unless it has lasted longer than `limit`.
    pub(crate) fn note_within(&mut self, limit: Duration, began: Instant, now: Instant) {
        let delay = now - began;
        if delay > limit {
            return;
        }
        // Operations that overlap have waited for the same stall.
        if self.once.0.is_some_and(|(_, ended)| ended <= began) {
            self.repeated.raise(delay.min(self.once.at(now)), now);
        } else if delay < self.once.at(now).mul_f64(1.25) {
            // On a slow link, each call overlaps another. If each one counted as the latest stall,
            // none would ever count as a repetition.
            return;
        }
        self.once.raise(delay, now);
    }

    /// Returns the longest delay that has recently been repeated.
    pub(crate) fn at(&self, now: Instant) -> Duration {
        self.repeated.at(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_delay_counts_and_it_fades() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (case, operations, now, expected) in [
            ("one stall", [(0, 900), (900, 901)], 901, 1),
            ("one stall of two calls", [(0, 900), (100, 900)], 900, 0),
            ("two stalls", [(0, 900), (1_000, 1_400)], 1_400, 400),
            ("a calm minute", [(0, 900), (1_000, 1_400)], 61_400, 100),
            ("two outages", [(0, 4_000), (5_000, 9_000)], 9_000, 0),
        ] {
            let mut delay = Delay::default();
            for (began, ended) in operations {
                delay.note(at(began), at(ended));
            }
            assert_eq!(delay.at(at(now)).as_millis(), expected, "{case}");
        }
    }

    #[test]
    fn a_constant_delay_counts_although_all_operations_overlap() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut delay = Delay::default();
        for began in 0..60 {
            delay.note(at(began), at(began + 2));
        }
        assert!(delay.at(at(61)) > Duration::from_millis(1_900));
    }
}
