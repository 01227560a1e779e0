//! Delays that grow with each failure. The caller supplies the randomness.

use std::time::Duration;

/// A delay that grows exponentially up to a limit.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a back-off that starts at `first` and doubles. No delay exceeds `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest }
    }

    /// Returns the delay that follows `earlier` delays.
    pub fn delay(self, earlier: u32) -> Duration {
        let growth = 2_u32.saturating_pow(earlier);
        self.first.saturating_mul(growth).min(self.longest)
    }

    /// Returns all delays in order, without an end.
    pub fn delays(self) -> impl Iterator<Item = Duration> {
        (0..).map(move |earlier: u64| self.delay(u32::try_from(earlier).unwrap_or(u32::MAX)))
    }
}

/// Returns the point `share` (0 to 1) between two delays. With a random share, clients that failed
/// at the same time do not retry at the same time.
pub fn jittered(least: Duration, most: Duration, share: f64) -> Duration {
    least + most.saturating_sub(least).mul_f64(share)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_up_to_the_limit() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        let seconds = |backoff: Backoff| -> Vec<u64> {
            backoff.delays().take(6).map(|it| it.as_secs()).collect()
        };
        assert_eq!(seconds(backoff), [1, 2, 4, 8, 10, 10]);
        assert_eq!(backoff.delay(u32::MAX).as_secs(), 10);
    }

    #[test]
    fn jitter_stays_between_its_bounds() {
        let [two, six] = [2, 6].map(Duration::from_secs);
        let seconds = [0.0, 0.5, 1.0].map(|share| jittered(two, six, share).as_secs());
        assert_eq!(seconds, [2, 4, 6]);
        assert_eq!(jittered(six, two, 1.0), six);
    }
}
