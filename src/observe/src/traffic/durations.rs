//! Durations in buckets that are narrow enough for percentiles. Prometheus would need too many series for them.
//!
//! Each doubling has four buckets, from 61 µs to 17 minutes, so a bucket ends at most a quarter above its start.

use std::ops::AddAssign;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use itertools::{EitherOrBoth, Itertools as _};
use serde::{Deserialize, Serialize};

use super::BUCKET_BOUNDS;

const BUCKETS: usize = 96;
/// The bits of a float below its exponent and the first two bits of its fraction.
const SHIFT: u32 = f64::MANTISSA_DIGITS - 3;
/// The remaining bits of the first bucket's start, which is 2⁻¹⁴ s.
const FIRST: u64 = (1.0_f64 / 16_384.0).to_bits() >> SHIFT;

fn start_of(bucket: u64) -> f64 {
    f64::from_bits((FIRST + bucket) << SHIFT)
}

/// The durations since the latest sample.
#[derive(Debug)]
pub(crate) struct Recorder([AtomicU32; BUCKETS]);

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder([const { AtomicU32::new(0) }; BUCKETS])
    }
}

impl Recorder {
    #[inline]
    pub(crate) fn add(&self, seconds: f64) {
        let bucket = (seconds.to_bits() >> SHIFT)
            .saturating_sub(FIRST)
            .min(BUCKETS as u64 - 1);
        self.0[bucket as usize].fetch_add(1, Relaxed);
    }

    /// Returns and resets the counts.
    pub(crate) fn take(&self) -> Durations {
        let used = (0..)
            .zip(&self.0)
            .filter(|(_, count)| count.load(Relaxed) > 0);
        Durations(
            used.map(|(bucket, count)| (bucket, count.swap(0, Relaxed)))
                .collect(),
        )
    }
}

/// The buckets that have requests, in their order, each with its number of requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durations(Box<[(u8, u32)]>);

impl AddAssign<&Durations> for Durations {
    fn add_assign(&mut self, other: &Durations) {
        let merged = self
            .0
            .iter()
            .merge_join_by(&other.0, |own, other| own.0.cmp(&other.0));
        let sum = |both: EitherOrBoth<&(u8, u32)>| {
            both.map_any(|own| *own, |other| *other)
                .reduce(|own, other| (own.0, own.1.saturating_add(other.1)))
        };
        self.0 = merged.map(sum).collect();
    }
}

impl Durations {
    /// Estimates a quantile in seconds. The result is at most the last of the [`BUCKET_BOUNDS`].
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile
            * self
                .0
                .iter()
                .map(|(_, count)| f64::from(*count))
                .sum::<f64>();
        let (bucket, count) = self.0.iter().find_or_last(|(_, count)| {
            rank -= f64::from(*count);
            rank <= 0.0
        })?;
        let [start, end] = [0, 1].map(|step| start_of(u64::from(*bucket) + step));
        let seconds = end + (end - start) * rank.min(0.0) / f64::from(*count).max(1.0);
        Some(seconds.min(*BUCKET_BOUNDS.last()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_accurate_to_a_quarter() {
        for step in 0..400 {
            let seconds = 0.0001 * 1.039_f64.powi(step);
            let recorder = Recorder::default();
            (0..50).for_each(|_| recorder.add(seconds));
            let mut durations = recorder.take();
            recorder.add(0.0);
            durations += &recorder.take();
            for quantile in [0.5, 0.99] {
                let error = durations.quantile(quantile).unwrap() / seconds - 1.0;
                assert!(error.abs() < 0.25, "{seconds} {quantile}: {error}");
            }
        }
        assert_eq!(Durations::default().quantile(0.5), None);
    }
}
