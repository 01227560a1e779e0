//! Rate limits that hold for the whole cluster. No I/O: the caller passes the time.
//!
//! Every node keeps the whole bucket of every key, and sends the other members what it took ([`Limits::collect`]); they put that on their own
//! buckets ([`Limits::add`]). No request waits for another node.
//!
//! A bucket holds `burst` requests and gets `requests` back each `per`, evenly: the generic cell rate algorithm, which needs one number a
//! key, the time when the bucket is full. So a count is a time too, and a member can add it without knowing the policy.
//!
//! With N members, R requests a second and burst b at most `R t + (N + 1/5) b + (N - 1) R d` requests pass in any time t, d being how old counts
//! are. A node that does not hear a majority of the members counts each request `members / heard` times: the parts of a cluster that was
//! divided let through less than one and a half times the limit together.

mod buckets;

use std::collections::HashMap;
use std::hash::Hasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;
use tokio::sync::Notify;

use self::buckets::{Buckets, Charge};

/// The longest time in which an empty bucket may fill.
pub const FILLS_WITHIN_MAX: Duration = Duration::from_secs(366 * 86_400);
/// The count of a key that used this part of `burst / members` is sent immediately.
const URGENT_SHARE: u64 = 5;

/// How many requests pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// Of one request, in nanoseconds: how long the bucket takes to get it back.
    cost: u64,
    /// Of all of them.
    fills_within: u64,
    /// Identifies the limit in [`Limits::remaining`].
    limit: u64,
}

impl Rate {
    /// `requests` each `per`, `burst` of them at once.
    pub fn new(requests: u64, per: Duration, burst: u64) -> Rate {
        let per = u64::try_from(per.as_nanos()).unwrap_or(u64::MAX);
        // Rounded up, so that never more than `requests` pass.
        let cost = per.div_ceil(requests.max(1)).max(1);
        Rate {
            cost,
            fills_within: cost.saturating_mul(burst.max(1)),
            limit: 0,
        }
    }

    /// The same, of the limit with this identity.
    pub fn of_limit(self, limit: u64) -> Rate {
        Rate { limit, ..self }
    }
}

/// What a limit says of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// Whether it passes.
    pub passes: bool,
    /// Requests that would pass after it.
    pub left: u64,
    /// How long until there is one more.
    pub next_within: Duration,
}

/// What was taken of the bucket of one key, or is missing in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Taken {
    /// See [`Limits::hasher`].
    pub key: u64,
    /// How long the bucket takes to get it back.
    pub nanos: u64,
}

/// The buckets of a node.
#[derive(Debug)]
pub struct Limits {
    /// Made when they are needed first: they take 10 MiB.
    buckets: OnceLock<Buckets>,
    began: Instant,
    /// What makes the keys of this cluster unlike those of others.
    seed: OnceLock<(u64, u64)>,
    /// Members, and those that this node hears from, itself included.
    members: AtomicU64,
    urgent: Notify,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            buckets: OnceLock::new(),
            began: Instant::now(),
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
    /// Makes keys that nobody outside the cluster can work out. What is counted before that is forgotten.
    pub fn seed(&self, cluster: u128) {
        let high = (cluster >> 64) as u64;
        let low = cluster as u64;
        self.seed.get_or_init(|| (high, low));
    }

    /// Says how many members there are, and from how many of them this node hears, itself included.
    pub fn set_members(&self, members: u32, heard: u32) {
        self.members
            .store(pack(members.max(1), heard.max(1)), Relaxed);
    }

    /// Makes a key of what is written into it, the same on all members.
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

    /// Asks for one request, and counts it if it passes.
    pub fn take(&self, key: u64, rate: Rate, now: Instant) -> Verdict {
        let now = self.nanos(now);
        let charge = self.charge(rate);
        let taken = self
            .buckets
            .get_or_init(Buckets::new)
            .take(key, charge, now);
        if taken.is_urgent {
            self.urgent.notify_one();
        }
        verdict(taken.passes, taken.full_at, charge, now)
    }

    /// What [`Limits::take`] would say, of which `left` are there now. Counts nothing.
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

    /// Waits until other members should get a count immediately.
    pub async fn is_urgent(&self) {
        self.urgent.notified().await;
    }

    /// Takes the counts that were not sent yet: all, or the urgent ones.
    pub fn collect(&self, only_urgent: bool) -> Vec<Taken> {
        self.buckets
            .get()
            .map(|buckets| buckets.collect(only_urgent))
            .unwrap_or_default()
    }

    /// How empty the buckets are, without what [`Limits::collect`] will give: for a member that heard nothing before.
    pub fn levels(&self, now: Instant) -> Vec<Taken> {
        self.buckets
            .get()
            .map(|buckets| buckets.levels(self.nanos(now)))
            .unwrap_or_default()
    }

    /// Another member took this.
    pub fn add(&self, taken: impl IntoIterator<Item = Taken>, now: Instant) {
        let buckets = self.buckets.get_or_init(Buckets::new);
        let now = self.nanos(now);
        taken
            .into_iter()
            .filter(|taken| taken.key != 0)
            .for_each(|taken| buckets.add(taken, now));
    }

    /// Another member's buckets are as empty as this.
    pub fn empty_to(&self, levels: impl IntoIterator<Item = Taken>, now: Instant) {
        let buckets = self.buckets.get_or_init(Buckets::new);
        let now = self.nanos(now);
        levels
            .into_iter()
            .filter(|level| level.key != 0)
            .for_each(|level| buckets.empty_to(level, now));
    }

    /// The level of one bucket, as [`Limits::levels`] has it.
    pub fn level(&self, key: u64, now: Instant) -> u64 {
        self.buckets
            .get()
            .map_or(0, |buckets| buckets.level(key, self.nanos(now)))
    }

    /// Adopts those of another member's levels that are below empty: it gets counts that do not arrive here. Other levels are ignored, because
    /// they may hold counts that are still in flight, and counting those twice would refuse clients who keep to the limit.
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

    /// For each bucket that is not full: the index of its limit in `rates`, and the requests that are left. Scans all buckets.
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

    /// Keys that were forgotten before their buckets were full, because there were too many.
    pub fn dropped(&self) -> u64 {
        self.buckets.get().map_or(0, Buckets::dropped)
    }
}

fn verdict(passes: bool, full_at: u64, charge: Charge, now: u64) -> Verdict {
    let missing = full_at.saturating_sub(now);
    let left = charge.fills_within.saturating_sub(missing) / charge.cost;
    // The next one is there once less is missing than it takes.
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

/// Makes the key of a bucket. What is written cannot run into what comes after it.
#[derive(Debug)]
pub struct KeyHasher(SipHasher13);

impl KeyHasher {
    /// One part of the key.
    pub fn write(&mut self, part: &[u8]) {
        self.write_number(part.len() as u64);
        self.0.write(part);
    }

    /// A number as a part of the key.
    pub fn write_number(&mut self, number: u64) {
        self.0.write(&number.to_le_bytes());
    }

    /// The key.
    pub fn finish(&self) -> u64 {
        // 0 marks a free slot.
        self.0.finish().max(1)
    }
}

#[cfg(test)]
mod tests;
