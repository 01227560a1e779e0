//! A summary of the heaviest keys in a stream, with bounded memory (Misra and Gries).
//!
//! Each key has two weights: its requests and its time at backends. When the summary is full, it lowers all weights by
//! those of the keys at rank `KEPT + 1`, and forgets the keys that have nothing left. Each such step takes at least
//! `KEPT + 1` times its amount from the total, so a key loses at most that fraction of the total.

use std::collections::HashMap;
use std::hash::Hash;

use super::CallerCounts;

/// The counts of up to three times `KEPT` keys. A count may be too low, but never too high.
#[derive(Debug)]
pub(super) struct Heavy<K, const KEPT: usize> {
    entries: HashMap<K, (CallerCounts, [f64; 2]), foldhash::fast::RandomState>,
    /// The most requests that any key has lost.
    error: f64,
}

impl<K, const KEPT: usize> Default for Heavy<K, KEPT> {
    fn default() -> Self {
        Heavy {
            entries: HashMap::default(),
            error: 0.0,
        }
    }
}

impl<K: Hash + Eq, const KEPT: usize> Heavy<K, KEPT> {
    pub(super) fn add(&mut self, key: K, counts: CallerCounts) {
        if self.entries.len() >= 3 * KEPT {
            self.make_room();
        }
        let (sum, [requests, seconds]) = self.entries.entry(key).or_default();
        *sum += counts;
        *requests += counts.requests as f64;
        *seconds += counts.seconds;
    }

    fn make_room(&mut self) {
        let amounts = [0, 1].map(|index| {
            let mut weights =
                Vec::from_iter(self.entries.values().map(|(_, weights)| weights[index]));
            *weights
                .select_nth_unstable_by(KEPT, |one, other| other.total_cmp(one))
                .1
        });
        self.error += amounts[0];
        self.entries.retain(|_, (_, weights)| {
            *weights = [0, 1].map(|index| (weights[index] - amounts[index]).max(0.0));
            *weights != [0.0; 2]
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, CallerCounts)> {
        self.entries.iter().map(|(key, (counts, _))| (key, *counts))
    }

    /// Returns the number of requests by which a key's count may be too low.
    pub(super) fn error(&self) -> u64 {
        self.error as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_heavy_key_and_a_slow_one_are_found_among_a_million() {
        let mut heavy = Heavy::<u32, 64>::default();
        let request = |requests, seconds| CallerCounts {
            requests,
            seconds,
            ..CallerCounts::default()
        };
        // These keys fill the summary with counts that a newcomer does not reach between two steps.
        (1..=64).for_each(|key| heavy.add(key, request(1000, 1.0)));
        for number in 0..1_000_000 {
            match number % 20_000 {
                0 => heavy.add(1000, request(1, 30.0)),
                rest if rest % 20 == 1 => heavy.add(2000, request(1, 0.001)),
                _ => heavy.add(10_000 + number, request(1, 0.001)),
            }
            assert!(heavy.entries.len() <= 3 * 64);
        }
        let counts = |wanted| heavy.iter().find(|(key, _)| **key == wanted).unwrap().1;
        assert!(heavy.error() <= 1_064_000 / 65);
        assert!((50_000 - heavy.error()..=50_000).contains(&counts(2000).requests));
        assert!(counts(1000).seconds > 1400.0);
    }
}
