//! Fixed-size histories whose slots follow the wall clock.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// A period that a [`Ring`] covers, with its own slot length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Range {
    /// The last five minutes.
    FiveMinutes,
    /// The last 60 minutes.
    Hour,
    /// The last 24 hours.
    Day,
}

const SLOTS: usize = 30 + 60 + 96;

impl Range {
    const ALL: [Range; 3] = [Range::FiveMinutes, Range::Hour, Range::Day];

    /// Returns the length of a slot in seconds.
    pub fn step(self) -> u64 {
        match self {
            Range::FiveMinutes => 10,
            Range::Hour => 60,
            Range::Day => 900,
        }
    }

    /// Returns the number of slots.
    pub(crate) fn len(self) -> u64 {
        match self {
            Range::FiveMinutes => 30,
            Range::Hour => 60,
            Range::Day => 96,
        }
    }

    /// Returns the Unix times at which the slots start, ending with the slot that contains `now`.
    pub fn starts(self, now: u64) -> impl DoubleEndedIterator<Item = u64> {
        let last = now / self.step();
        (last.saturating_sub(self.len() - 1)..=last).map(move |slot| slot * self.step())
    }

    fn position(self, slot: u64) -> usize {
        let earlier = Range::ALL.into_iter().take_while(|range| *range != self);
        (earlier.map(Range::len).sum::<u64>() + slot % self.len()) as usize
    }
}

/// The sums of a value over the slots of all ranges.
#[derive(Debug)]
pub(super) struct Ring<T> {
    slots: Box<[T; SLOTS]>,
    /// The latest Unix time at which a value was added.
    pub(super) newest: u64,
}

impl<T: Default> Default for Ring<T> {
    fn default() -> Ring<T> {
        Ring {
            slots: Box::new(std::array::from_fn(|_| T::default())),
            newest: 0,
        }
    }
}

impl<T: Clone + Default + AddAssign> Ring<T> {
    /// Adds `value` to the slots that contain the Unix time `at`.
    pub(super) fn add(&mut self, at: u64, value: T) {
        for range in Range::ALL {
            let slot = at / range.step();
            let newest = self.newest / range.step();
            // After the clock was set back, the later slots contain a time that has not come yet.
            let outdated = slot.min(newest) + 1..=slot.max(newest);
            for outdated in outdated.take(range.len() as usize) {
                self.slots[range.position(outdated)] = T::default();
            }
            self.slots[range.position(slot)] += value.clone();
        }
        self.newest = at;
    }

    /// Returns the sum in the slot that contains the Unix time `at`.
    pub(super) fn get(&self, range: Range, at: u64) -> T {
        let slot = at / range.step();
        let age = (self.newest / range.step()).checked_sub(slot);
        match age {
            Some(age) if age < range.len() => self.slots[range.position(slot)].clone(),
            _ => T::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_800_000_000 / 900 * 900;

    fn sums(ring: &Ring<u32>, now: u64) -> [u32; 3] {
        Range::ALL.map(|range| range.starts(now).map(|at| ring.get(range, at)).sum())
    }

    #[test]
    fn values_leave_each_range_after_its_length() {
        let mut ring = Ring::default();
        ring.add(NOON, 1);
        ring.add(NOON + 299, 10);
        assert_eq!(sums(&ring, NOON + 299), [11, 11, 11]);
        assert_eq!(sums(&ring, NOON + 300), [10, 11, 11]);
        ring.add(NOON + 3_600, 100);
        assert_eq!(sums(&ring, NOON + 3_600), [100, 110, 111]);
        ring.add(NOON + 86_400, 1_000);
        assert_eq!(sums(&ring, NOON + 86_400), [1_000, 1_000, 1_100]);
    }

    #[test]
    fn a_clock_that_is_set_back_invents_no_values() {
        let mut ring = Ring::default();
        ring.add(NOON, 1);
        ring.add(NOON + 120, 10);
        ring.add(NOON + 10, 100);
        assert_eq!(sums(&ring, NOON + 10), [101, 101, 111]);
        ring.add(NOON - 200_000, 5);
        assert_eq!(sums(&ring, NOON - 200_000), [5, 5, 5]);
    }
}
