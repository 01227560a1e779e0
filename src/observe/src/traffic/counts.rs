//! Numbers of requests by status class and duration.

use std::ops::AddAssign;

use prometheus::core::Metric as _;
use serde::{Deserialize, Serialize};

use super::durations::Durations;
use crate::Histogram;
use crate::metrics::COARSE_BUCKETS;

/// The upper bounds of all duration buckets except the last, in seconds.
pub const BUCKET_BOUNDS: [f64; 14] = COARSE_BUCKETS;

/// The number of requests in each duration bucket.
pub(crate) type Buckets = [u64; 15];

/// The requests of one slot. The numbers have 32 bits to save memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Slot {
    durations: Durations,
    statuses: [u32; 4],
    buckets: [u32; 15],
}

impl AddAssign for Slot {
    fn add_assign(&mut self, other: Slot) {
        self.durations += &other.durations;
        let own = self.statuses.iter_mut().chain(&mut self.buckets);
        for (sum, more) in own.zip(other.statuses.into_iter().chain(other.buckets)) {
            *sum = sum.saturating_add(more);
        }
    }
}

impl From<Counts> for Slot {
    fn from(counts: Counts) -> Slot {
        let narrow = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        Slot {
            statuses: counts.statuses.map(narrow),
            buckets: counts.all_buckets().map(narrow),
            durations: counts.durations,
        }
    }
}

/// The requests of a period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The responses with a status below 300, and with 3xx, 4xx and 5xx.
    pub statuses: [u64; 4],
    /// The requests by duration. The last bucket has all above 10 seconds, as older members expect.
    pub buckets: [u64; 12],
    /// The parts of the last bucket that belong to later ones.
    #[serde(default)]
    pub(crate) later: [u64; 3],
    /// The same requests in narrower buckets, for percentiles.
    #[serde(default)]
    pub durations: Durations,
    /// The part of the period in which a node was running.
    pub millis: u64,
}

impl Counts {
    /// Returns the requests in each bucket of [`BUCKET_BOUNDS`].
    pub fn all_buckets(&self) -> Buckets {
        let mut all = Buckets::default();
        all[..12].copy_from_slice(&self.buckets);
        all[12..].copy_from_slice(&self.later);
        all[11] = self.later.into_iter().fold(all[11], u64::saturating_sub);
        all
    }

    pub(super) fn with_buckets(self, all: Buckets) -> Counts {
        let [mut buckets @ .., first, second, third] = all;
        let later = [first, second, third];
        buckets[11] = later.into_iter().fold(buckets[11], u64::saturating_add);
        Counts {
            buckets,
            later,
            ..self
        }
    }
}

/// Combines the requests of different routes or nodes in the same period.
impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        self.durations += &other.durations;
        let own = self
            .statuses
            .iter_mut()
            .chain(&mut self.buckets)
            .chain(&mut self.later);
        for (sum, more) in own.zip(
            other
                .statuses
                .into_iter()
                .chain(other.buckets)
                .chain(other.later),
        ) {
            *sum = sum.saturating_add(more);
        }
        self.millis = self.millis.max(other.millis);
    }
}

impl From<Slot> for Counts {
    fn from(slot: Slot) -> Counts {
        Counts {
            statuses: slot.statuses.map(u64::from),
            durations: slot.durations,
            ..Counts::default()
        }
        .with_buckets(slot.buckets.map(u64::from))
    }
}

impl Counts {
    /// Adds `count` responses whose status is `code`.
    pub(crate) fn add_status(&mut self, code: &str, count: u64) {
        let class = match code.as_bytes().first() {
            Some(b'1' | b'2') => 0,
            Some(b'3') => 1,
            Some(b'4') => 2,
            _ => 3,
        };
        self.statuses[class] += count;
    }

    /// Adds the durations that `histogram` has received in addition to `seen`, and updates `seen`.
    pub(crate) fn add_durations(&mut self, histogram: &Histogram, seen: &mut Buckets) {
        if histogram.get_sample_count() == seen.iter().sum::<u64>() {
            return;
        }
        let metric = histogram.metric();
        let sample = metric.get_histogram();
        let bounded = sample.get_bucket().iter();
        let bounded = bounded.filter(|bucket| BUCKET_BOUNDS.contains(&bucket.upper_bound()));
        let cumulative = bounded.map(|bucket| bucket.cumulative_count());
        let cumulative = cumulative.chain([sample.get_sample_count()]);
        let mut below = 0;
        let mut all = self.all_buckets();
        for ((sum, seen), total) in all.iter_mut().zip(seen).zip(cumulative) {
            let count = total - std::mem::replace(&mut below, total);
            *sum += count - std::mem::replace(seen, count);
        }
        *self = std::mem::take(self).with_buckets(all);
    }

    /// Returns the number of requests with any status.
    pub fn requests(&self) -> u64 {
        self.statuses.into_iter().fold(0, u64::saturating_add)
    }

    /// Returns the number of 5xx responses.
    pub fn errors(&self) -> u64 {
        self.statuses[3]
    }

    /// Returns the share of 4xx responses, from 0 to 1.
    pub fn client_error_share(&self) -> f64 {
        self.statuses[2] as f64 / self.requests().max(1) as f64
    }

    /// Returns the requests per second.
    pub fn rate(&self) -> f64 {
        self.requests() as f64 * 1000.0 / self.millis.max(1) as f64
    }

    /// Returns the share of 5xx responses, from 0 to 1.
    pub fn error_share(&self) -> f64 {
        self.errors() as f64 / self.requests().max(1) as f64
    }
}
