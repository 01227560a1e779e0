//! Weighted load balancing. This module is pure: counters and seeds are passed as arguments.

mod load;
mod rendezvous;

use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub(crate) use self::load::{Load, PeakLatency, slow_start_share};
pub(crate) use self::rendezvous::Rendezvous;
pub use self::rendezvous::stable_hash;

/// The maximum number of endpoints for which a pick uses a linear scan if their weights differ.
const SCANNED_MAX: usize = 64;

/// A golden-ratio sequence of 64-bit values that covers the range evenly from any start. It tracks
/// the weights more closely than random selection, even when shared by several callers.
#[derive(Debug, Clone)]
pub struct Points(u64);

impl Points {
    /// Creates a sequence that starts at `seed`.
    pub fn new(seed: u64) -> Points {
        Points(seed)
    }

    /// Returns the next point.
    pub fn next_point(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        self.0
    }
}

/// Returns the index whose share of the total weight contains `point`, read as a fraction of 2^64.
/// Returns `None` if the total is 0.
pub fn choose(weights: impl Iterator<Item = u32> + Clone, point: u64) -> Option<usize> {
    let sum: u64 = weights.clone().map(u64::from).sum();
    let mut position = ((u128::from(point) * u128::from(sum)) >> 64) as u64;
    for (index, weight) in weights.enumerate() {
        if position < u64::from(weight) {
            return Some(index);
        }
        position -= u64::from(weight);
    }
    None
}

/// Weighted round robin. In each cycle an index is picked `weight` times, at even intervals.
#[derive(Debug)]
pub struct RoundRobin {
    weights: Vec<u32>,
    order: Order,
}

#[derive(Debug)]
enum Order {
    /// All weights are equal.
    Rotation { next: usize },
    /// nginx's smooth round robin: O(n) per pick.
    Smooth { current: Vec<i64>, sum: i64 },
    /// A heap that holds the next turn of each index with a nonzero weight: O(log n) per pick. A
    /// cycle lasts 2^64 ticks.
    EarliestTurn(BinaryHeap<Reverse<(u128, usize)>>),
}

/// Returns the time between two turns. `weight` must not be 0.
fn period(weight: u32) -> u128 {
    u128::from(u64::MAX / u64::from(weight))
}

impl RoundRobin {
    /// Creates a balancer over `weights`. `seed` sets the starting position, so that workers do not
    /// all start at the first index.
    pub fn new(weights: Vec<u32>, seed: u64) -> RoundRobin {
        let sum: i64 = weights.iter().map(|&weight| i64::from(weight)).sum();
        let next = (seed % weights.len().max(1) as u64) as usize;
        if sum > 0 && weights.windows(2).all(|pair| pair[0] == pair[1]) {
            return RoundRobin {
                weights,
                order: Order::Rotation { next },
            };
        }
        if weights.len() > SCANNED_MAX {
            // Stagger each index's first turn within its period, so that traffic is split correctly
            // even if the endpoints change before a cycle ends.
            let mut random = fastrand::Rng::with_seed(seed);
            let weighted = weights
                .iter()
                .enumerate()
                .filter(|(_, weight)| **weight > 0);
            let turns = weighted
                .map(|(index, weight)| Reverse((random.u128(..period(*weight)), index)))
                .collect();
            return RoundRobin {
                weights,
                order: Order::EarliestTurn(turns),
            };
        }
        let mut robin = RoundRobin {
            order: Order::Smooth {
                current: vec![0; weights.len()],
                sum,
            },
            weights,
        };
        for _ in 0..next {
            robin.pick();
        }
        robin
    }

    /// Returns the next index, or `None` if all weights are 0.
    pub fn pick(&mut self) -> Option<usize> {
        match &mut self.order {
            Order::Rotation { next } => {
                let index = *next;
                *next = if index + 1 == self.weights.len() {
                    0
                } else {
                    index + 1
                };
                Some(index)
            }
            Order::Smooth { current, sum } => {
                let mut best: Option<usize> = None;
                for (index, weight) in self
                    .weights
                    .iter()
                    .enumerate()
                    .filter(|(_, weight)| **weight > 0)
                {
                    current[index] += i64::from(*weight);
                    if best.is_none_or(|best| current[index] > current[best]) {
                        best = Some(index);
                    }
                }
                current[best?] -= *sum;
                best
            }
            Order::EarliestTurn(turns) => {
                let mut earliest = turns.peek_mut()?;
                let Reverse((turn, index)) = &mut *earliest;
                *turn += period(self.weights[*index]);
                Some(*index)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picks(weights: &[u32], seed: u64, count: usize) -> Vec<usize> {
        let mut robin = RoundRobin::new(weights.to_vec(), seed);
        (0..count).filter_map(|_| robin.pick()).collect()
    }

    #[test]
    fn round_robin_gives_each_its_weight_in_every_cycle() {
        assert_eq!(picks(&[1, 1, 1], 0, 6), [0, 1, 2, 0, 1, 2]);
        assert_eq!(picks(&[1, 1, 1], 5, 4), [2, 0, 1, 2]);
        assert_eq!(picks(&[2, 1], 0, 6), [0, 1, 0, 0, 1, 0]);
        assert_eq!(
            picks(&[5, 0, 1], 0, 12)
                .iter()
                .filter(|&&index| index == 2)
                .count(),
            2
        );
        assert_eq!(picks(&[0, 3], 1, 3), [1, 1, 1]);
        assert_eq!(picks(&[0, 0], 0, 3), [] as [usize; 0]);
        assert_eq!(picks(&[], 7, 3), [] as [usize; 0]);
    }

    #[test]
    fn ten_thousand_endpoints_get_their_weights_in_every_cycle() {
        let weights: Vec<u32> = (0..10_000).map(|index| index % 5).collect();
        for cycle in picks(&weights, 7, 60_000).chunks(20_000) {
            let mut counts = vec![0; weights.len()];
            cycle.iter().for_each(|index| counts[*index] += 1);
            assert_eq!(counts, weights);
        }
        assert_eq!(picks(&[0; 100], 7, 3), [] as [usize; 0]);
    }

    #[test]
    fn many_endpoints_get_their_shares_if_no_cycle_ends() {
        let weights: Vec<u32> = (0..200)
            .map(|index| if index < 100 { 1 } else { 3 })
            .collect();
        let light = (0..400)
            .flat_map(|seed| picks(&weights, seed, 10))
            .filter(|index| *index < 100)
            .count();
        assert!((900..=1100).contains(&light), "{light} of 4000");
    }

    #[test]
    fn shares_follow_the_weights_from_any_start() {
        for seed in [0, 1, u64::MAX / 3, u64::MAX] {
            let mut points = Points::new(seed);
            let mut counts = [0_u32; 3];
            for _ in 0..1000 {
                let index =
                    choose([9, 0, 1].into_iter(), points.next_point()).expect("the sum is not 0");
                counts[index] += 1;
            }
            assert_eq!(counts[1], 0);
            assert!((895..=905).contains(&counts[0]), "{counts:?} from {seed}");
        }
    }

    #[test]
    fn two_users_that_take_turns_both_get_their_shares() {
        let mut points = Points::new(42);
        let mut counts = [[0_u32; 2]; 2];
        for turn in 0..2000 {
            counts[turn % 2]
                [choose([1, 1].into_iter(), points.next_point()).expect("the sum is not 0")] += 1;
        }
        assert!(
            counts.iter().all(|counts| (480..=520).contains(&counts[0])),
            "{counts:?}"
        );
    }

    #[test]
    fn no_weight_means_no_choice() {
        assert_eq!(choose([0, 0].into_iter(), u64::MAX), None);
        assert_eq!(choose([].into_iter(), 0), None);
        assert_eq!(choose([0, 1].into_iter(), 0), Some(1));
        assert_eq!(choose([1, 1].into_iter(), u64::MAX), Some(1));
    }
}
