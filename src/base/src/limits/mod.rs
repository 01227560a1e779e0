//! Cluster-wide rate limits. This module does no I/O, and the caller supplies the current time.
//!
//! Every node keeps a full-size bucket for every key, and sends its usage to the other members
//! ([`Limits::collect`]), which add that usage to their own buckets ([`Limits::add`]). No request
//! waits for another node.
//!
//! A bucket holds `burst` requests, and refills at a steady rate of `requests` per `per`. This is
//! the generic cell rate algorithm, which stores one number per key: the time at which the bucket
//! will be full. Usage is therefore also measured as a duration, which a member can add without
//! knowing the policy. A bucket's *level* or *deficit* is the time that it needs to refill.
//!
//! With N members, R requests per second and burst b, at most `R t + (N + 1/5) b + (N - 1) R d`
//! requests are allowed in any period of length t, where d is the delay in exchanging counts. A
//! node that cannot reach a majority counts each request `members / heard` times, so the parts of a
//! partitioned cluster together allow less than 1.5 times the limit.

mod buckets;

use std::collections::HashMap;
use std::hash::Hasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;
use tokio::sync::Notify;

use self::buckets::{Buckets, Charge};
use crate::time;

/// The maximum time that an empty bucket may take to fill.
pub(crate) const FILLS_WITHIN_MAX: Duration = Duration::from_secs(366 * 86_400);
/// A key's count is sent immediately once it exceeds `burst / members` divided by this number.
const URGENT_SHARE: u64 = 5;

/// The rate and burst size of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The cost of one request, expressed as refill time in nanoseconds.
    cost: u64,
    /// The time that an empty bucket takes to fill, in nanoseconds.
    fills_within: u64,
    /// The ID of the limit in [`Limits::remaining`].
    limit: u64,
}

impl Rate {
    /// Creates a rate of `requests` per `per`, with bursts of up to `burst` requests.
    pub fn new(requests: u64, per: Duration, burst: u64) -> Rate {
        let per = u64::try_from(per.as_nanos()).unwrap_or(u64::MAX);
        // Round up, so that no more than `requests` can pass.
        let cost = per.div_ceil(requests.max(1)).max(1);
        Rate {
            cost,
            fills_within: cost.saturating_mul(burst.max(1)),
            limit: 0,
        }
    }

    /// Sets the ID of the limit that this rate belongs to.
    pub fn of_limit(self, limit: u64) -> Rate {
        Rate { limit, ..self }
    }
}

/// The result of checking a request against a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the request is allowed.
    pub passes: bool,
    /// The number of further requests that would be allowed now.
    pub left: u64,
    /// The time until one more request becomes available.
    pub next_within: Duration,
}

/// The usage or the deficit of one key's bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Taken {
    /// The key of the bucket. See [`Limits::hasher`].
    pub key: u64,
    /// The amount, expressed as refill time in nanoseconds.
    pub nanos: u64,
}

/// The buckets of a node.
#[derive(Debug)]
pub struct Limits {
    /// The bucket table, allocated on first use because it uses 10 MiB.
    buckets: OnceLock<Buckets>,
    began: Instant,
    /// The hash seed, which makes keys differ between clusters.
    seed: OnceLock<(u64, u64)>,
    /// The member count and the reachable-member count (including this node), packed into one word.
    members: AtomicU64,
    urgent: Notify,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            buckets: OnceLock::new(),
            began: time::now(),
            seed: OnceLock::new(),
            members: AtomicU64::new(pack(1, 1)),
            urgent: Notify::new(),
        }
    }
}

fn pack(members: u32, heard: u32) -> u64 {
    u64::from(members) << 32 | u64::from(heard)
}

impl Limits {
    /// Seeds the key hash, so that keys cannot be predicted outside the cluster. Earlier counts no
    /// longer apply.
    pub fn seed(&self, cluster: u128) {
        let high = (cluster >> 64) as u64;
        let low = cluster as u64;
        self.seed.get_or_init(|| (high, low));
    }

    /// Sets the total member count and the number of reachable members (including this node).
    pub fn set_members(&self, members: u32, heard: u32) {
        self.members
            .store(pack(members.max(1), heard.max(1)), Relaxed);
    }

    /// Returns a bucket-key hasher that produces the same keys on all members.
    pub fn hasher(&self) -> KeyHasher {
        let (high, low) = self.seed.get().copied().unwrap_or_default();
        KeyHasher(SipHasher13::new_with_keys(high, low))
    }

    fn nanos(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }

    fn charge(&self, rate: Rate) -> Charge {
        let packed = self.members.load(Relaxed);
        let members = packed >> 32;
        let heard = packed & u64::from(u32::MAX);
        let is_majority = 2 * heard > members;
        let cost = if is_majority {
            rate.cost
        } else {
            rate.cost.saturating_mul(members) / heard
        };
        Charge {
            cost,
            limit: rate.limit,
            fills_within: rate.fills_within,
            urgent_above: rate.fills_within / (URGENT_SHARE * members),
        }
    }

    /// Checks one request against the limit, and counts the request if it is allowed.
    pub fn take(&self, key: u64, rate: Rate, now: Instant) -> Verdict {
        let now = self.nanos(now);
        let charge = self.charge(rate);
        let first_use = || {
            self.urgent.notify_one();
            Buckets::new()
        };
        let taken = self.buckets.get_or_init(first_use).take(key, charge, now);
        if taken.is_urgent {
            self.urgent.notify_one();
        }
        verdict(taken.passes, taken.full_at, charge, now)
    }

    /// Checks a request like [`Limits::take`] without counting it, so `left` includes that request.
    pub fn peek(&self, key: u64, rate: Rate, now: Instant) -> Verdict {
        let now = self.nanos(now);
        let charge = self.charge(rate);
        let full_at = self.buckets.get().map_or(0, |buckets| buckets.full_at(key));
        let verdict = verdict(true, full_at, charge, now);
        Verdict {
            passes: verdict.left > 0 || full_at <= now,
            ..verdict
        }
    }

    /// Returns true once any request or count has arrived.
    pub fn is_used(&self) -> bool {
        self.buckets.get().is_some()
    }

    /// Waits until there is an urgent count to send to other members, or the first count.
    pub async fn is_urgent(&self) {
        self.urgent.notified().await;
    }

    /// Takes the unsent counts: all of them, or only the urgent ones.
    pub fn collect(&self, only_urgent: bool) -> Vec<Taken> {
        self.buckets
            .get()
            .map(|buckets| buckets.collect(only_urgent))
            .unwrap_or_default()
    }

    /// Returns the deficits of all buckets, to initialise a member that has received no counts yet.
    /// Excludes the usage that [`Limits::collect`] will return later.
    pub fn levels(&self, now: Instant) -> Vec<Taken> {
        self.buckets
            .get()
            .map(|buckets| buckets.levels(self.nanos(now)))
            .unwrap_or_default()
    }

    /// Adds another member's usage to this node's buckets.
    pub fn add(&self, taken: impl IntoIterator<Item = Taken>, now: Instant) {
        let buckets = self.buckets.get_or_init(Buckets::new);
        let now = self.nanos(now);
        taken
            .into_iter()
            .filter(|taken| taken.key != 0)
            .for_each(|taken| buckets.add(taken, now));
    }

    /// Drains this node's buckets to another member's levels, skipping buckets that are already
    /// emptier.
    pub fn empty_to(&self, levels: impl IntoIterator<Item = Taken>, now: Instant) {
        let buckets = self.buckets.get_or_init(Buckets::new);
        let now = self.nanos(now);
        levels
            .into_iter()
            .filter(|level| level.key != 0)
            .for_each(|level| buckets.empty_to(level, now));
    }

    /// Returns the level of one bucket, as in [`Limits::levels`].
    pub fn level(&self, key: u64, now: Instant) -> u64 {
        self.buckets
            .get()
            .map_or(0, |buckets| buckets.level(key, self.nanos(now)))
    }

    /// Adopts another member's levels for buckets that are overdrawn, because an overdrawn bucket
    /// shows that the member is receiving counts that this node is missing.
    ///
    /// Other levels are ignored because they may include counts that are still in flight. Counting
    /// those twice would cause clients that are within the limit to be rejected.
    pub fn adopt_overdrawn(&self, levels: impl IntoIterator<Item = Taken>, now: Instant) {
        let Some(buckets) = self.buckets.get() else {
            return;
        };
        self.empty_to(
            levels
                .into_iter()
                .filter(|level| buckets.is_overdrawn(*level)),
            now,
        );
    }

    /// Returns the index in `rates` and the number of remaining requests for each bucket that is
    /// not full. This scans all buckets.
    pub fn remaining(&self, rates: &[Rate], now: Instant) -> impl Iterator<Item = (usize, u64)> {
        let now = self.nanos(now);
        let indexes: HashMap<u64, usize> = rates.iter().map(|rate| rate.limit).zip(0..).collect();
        self.buckets
            .get()
            .into_iter()
            .flat_map(move |buckets| buckets.in_use(now))
            .filter_map(move |(limit, full_at)| {
                let index = *indexes.get(&limit)?;
                Some((
                    index,
                    verdict(true, full_at, self.charge(rates[index]), now).left,
                ))
            })
    }

    /// Returns the number of keys that were evicted from the table before their buckets were full.
    pub fn dropped(&self) -> u64 {
        self.buckets.get().map_or(0, Buckets::dropped)
    }
}

fn verdict(passes: bool, full_at: u64, charge: Charge, now: u64) -> Verdict {
    let missing = full_at.saturating_sub(now);
    let left = charge.fills_within.saturating_sub(missing) / charge.cost;
    // Compute the time until the deficit is small enough for one more request.
    let next = missing.saturating_sub(
        charge
            .fills_within
            .saturating_sub(charge.cost.saturating_mul(left + 1)),
    );
    Verdict {
        passes,
        left,
        next_within: Duration::from_nanos(next.min(missing)),
    }
}

/// A hasher for bucket keys. Parts are length-prefixed, so that adjacent parts cannot be confused.
#[derive(Debug)]
pub struct KeyHasher(SipHasher13);

impl KeyHasher {
    /// Adds a byte string to the key.
    pub fn write(&mut self, part: &[u8]) {
        self.write_number(part.len() as u64);
        self.0.write(part);
    }

    /// Adds a number to the key.
    #[inline]
    pub fn write_number(&mut self, number: u64) {
        self.0.write_u64(number.to_le());
    }

    /// Returns the key, which is never 0.
    pub fn finish(&self) -> u64 {
        // 0 marks a free slot.
        self.0.finish().max(1)
    }
}

#[cfg(test)]
mod tests;
