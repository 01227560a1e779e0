//! Detects whether an event occurs more often than a threshold within the current second.

use std::cell::Cell;
use std::time::{Duration, Instant};

use raftgate_base::time;

/// A counter of events in one-second windows.
#[derive(Debug)]
pub struct RateThreshold {
    /// The maximum number of events per second that is still within the threshold.
    max: u32,
    second: Cell<Option<(Instant, u32)>>,
}

impl RateThreshold {
    /// Creates a threshold of `max` events per second.
    pub const fn new(max: u32) -> RateThreshold {
        RateThreshold {
            max,
            second: Cell::new(None),
        }
    }

    /// Counts one event, and returns true if the current second has exceeded the threshold.
    pub fn is_over(&self) -> bool {
        let now = time::now();
        let is_present = |(since, _): &(Instant, u32)| {
            now.saturating_duration_since(*since) < Duration::from_secs(1)
        };
        let (since, count) = self.second.get().filter(is_present).unwrap_or((now, 0));
        self.second.set(Some((since, count.saturating_add(1))));
        count >= self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_resets_each_second() {
        let burst = RateThreshold::new(3);
        assert_eq!(
            [(); 5].map(|()| burst.is_over()),
            [false, false, false, true, true]
        );
        let (since, count) = burst.second.get().unwrap();
        burst
            .second
            .set(Some((since - Duration::from_secs(1), count)));
        assert!(!burst.is_over());
    }
}
