//! Tells whether an event happened more often than a threshold within the current second.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Counts what happens within a second.
#[derive(Debug)]
pub struct RateThreshold {
    /// How often it is rare.
    max: u32,
    second: Cell<Option<(Instant, u32)>>,
}

impl RateThreshold {
    /// Up to `max` times in a second.
    pub const fn new(max: u32) -> RateThreshold {
        RateThreshold {
            max,
            second: Cell::new(None),
        }
    }

    /// Counts one more; whether it is too many of late.
    pub fn is_over(&self) -> bool {
        let now = Instant::now();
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
    fn a_second_has_room_for_so_many() {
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
