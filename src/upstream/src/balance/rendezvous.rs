//! Weighted rendezvous hashing: each endpoint gets a score for the key, and the best score wins.
//!
//! There is no table to rebuild, and removing an endpoint moves only its own keys. All nodes and
//! versions must compute the same scores, so this module uses only integers, and its functions must
//! never change.

use std::hash::Hasher as _;

use itertools::Itertools as _;
use siphasher::sip::SipHasher13;

/// The number of fractional bits in a logarithm.
const FRACTION_BITS: u32 = 24;

/// Returns the hash of a key or of an endpoint's address.
pub fn stable_hash(bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish()
}

/// The endpoints of one priority, grouped by weight so that a group needs only one logarithm.
#[derive(Debug)]
pub(crate) struct Rendezvous(Vec<Group>);

#[derive(Debug)]
struct Group {
    weight: u32,
    /// The hash and the index of each endpoint.
    members: Vec<(u64, usize)>,
}

impl Rendezvous {
    /// Accepts the index, the nonzero weight and the [`stable_hash`] of each endpoint.
    pub(crate) fn new(endpoints: impl Iterator<Item = (usize, u32, u64)>) -> Rendezvous {
        let members = endpoints.map(|(index, weight, hash)| (weight, (hash, index)));
        let groups = members.into_group_map().into_iter();
        let groups = groups.map(|(weight, members)| Group { weight, members });
        Rendezvous(groups.sorted_by_key(|group| group.weight).collect())
    }

    /// Returns the index of the usable endpoint with the best score for `key`.
    pub(crate) fn pick(&self, key: u64, is_usable: impl Fn(usize) -> bool) -> Option<usize> {
        let best_of = |group: &Group| {
            let mut best = None;
            let mut score_min = 0;
            for &(hash, index) in &group.members {
                let score = mix(key ^ hash);
                if score >= score_min && is_usable(index) {
                    score_min = score;
                    best = Some(index);
                }
            }
            best.map(|index| (score_min, index))
        };
        if let [only] = &self.0[..] {
            return best_of(only).map(|(_, index)| index);
        }
        // The smallest of exponentially distributed values wins in proportion to its rate.
        let draws = self.0.iter().filter_map(|group| {
            let (score, index) = best_of(group)?;
            Some(((negative_log(score) << 32) / u64::from(group.weight), index))
        });
        draws.min_by_key(|(draw, _)| *draw).map(|(_, index)| index)
    }
}

fn mix(value: u64) -> u64 {
    let product = u128::from(value) * 0x9E37_79B9_7F4A_7C15;
    (product >> 64) as u64 ^ product as u64
}

/// Returns -log2(score / 2^64) in fixed point. Each squaring of the mantissa yields one bit.
fn negative_log(score: u64) -> u64 {
    let zeros = (score | 1).leading_zeros();
    let mut mantissa = ((score | 1) << zeros) >> 32;
    let mut fraction = 0;
    for _ in 0..FRACTION_BITS {
        let square = mantissa * mantissa;
        let bit = square >> 63;
        mantissa = square >> (31 + bit);
        fraction = (fraction << 1) | bit;
    }
    (u64::from(zeros + 1) << FRACTION_BITS) - fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: usize = 100_000;

    fn picks(weights: &[u32], is_usable: impl Fn(usize) -> bool) -> Vec<usize> {
        let hash = |index| stable_hash(format!("10.0.0.{index}:80").as_bytes());
        let endpoints = weights.iter().enumerate();
        let all = Rendezvous::new(endpoints.map(|(index, weight)| (index, *weight, hash(index))));
        let keys = (0..KEYS).map(|key| stable_hash(format!("user-{key}").as_bytes()));
        keys.map(|key| all.pick(key, &is_usable).unwrap()).collect()
    }

    #[test]
    fn scores_are_the_same_in_every_version() {
        assert_eq!(picks(&[1; 10], |_| true)[..8], [8, 8, 7, 5, 0, 2, 5, 3]);
        assert_eq!(
            picks(&[1, 2, 3, 4], |_| true)[..8],
            [3, 2, 3, 3, 0, 2, 2, 3]
        );
        assert_eq!(negative_log(1 << 62), 2 << FRACTION_BITS);
    }

    #[test]
    fn shares_follow_the_weights() {
        for weights in [&[1; 10][..], &[1, 2, 2, 5], &[900_000, 100_000]] {
            let counts = picks(weights, |_| true).into_iter().counts();
            let total: u32 = weights.iter().sum();
            for (index, weight) in weights.iter().enumerate() {
                let expected = KEYS as f64 * f64::from(*weight) / f64::from(total);
                let ratio = counts[&index] as f64 / expected;
                assert!((0.96..1.04).contains(&ratio), "{weights:?}: {counts:?}");
            }
        }
    }

    #[test]
    fn only_the_keys_of_a_removed_endpoint_move_and_they_spread_evenly() {
        let before = picks(&[1; 10], |_| true);
        let after = picks(&[1; 9], |_| true);
        assert_eq!(after, picks(&[1; 10], |index| index != 9));
        let moved = before.iter().zip(&after).filter(|(old, new)| old != new);
        assert!(moved.clone().all(|(old, _)| *old == 9));
        let counts = moved.counts_by(|(_, new)| new);
        assert!(
            counts.values().all(|it| (980..1250).contains(it)),
            "{counts:?}"
        );
    }
}
