//! A fixed-size, lock-free table that stores the bucket for each key.
//!
//! Each key maps to one eight-slot set. A ninth key evicts the fullest bucket, so an attacker who
//! floods other keys to reset a bucket spends more requests than the reset gains. Because there is
//! no lock, a request that races with the eviction of its key may go uncounted.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::Taken;

const SETS: usize = 32_768;
const WAYS: usize = 8;
/// The maximum deficit of a bucket, in nanoseconds.
const EMPTIEST: u64 = 2 * super::FILLS_WITHIN_MAX.as_nanos() as u64;

/// The slots of one set. Their keys share a cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Set {
    /// The key of each slot, or 0 if the slot is free.
    keys: [AtomicU64; WAYS],
    /// The time at which each bucket will be full, in nanoseconds of the table's clock.
    full_at: [AtomicU64; WAYS],
    /// The usage in nanoseconds that has not been sent to other members yet.
    unsent: [AtomicU64; WAYS],
    /// The time that an empty bucket takes to fill, or 0 until this node gets a request for the
    /// bucket.
    fills_within: [AtomicU64; WAYS],
    /// The ID of the bucket's limit, or 0 until this node gets a request for the bucket.
    limit: [AtomicU64; WAYS],
}

/// A bitmap with one bit per set.
#[derive(Debug)]
struct Marks(Box<[AtomicU64]>);

impl Marks {
    fn new() -> Marks {
        Marks((0..SETS / 64).map(|_| AtomicU64::new(0)).collect())
    }

    fn set(&self, set: usize) -> bool {
        let word = &self.0[set / 64];
        let bit = 1 << (set % 64);
        word.load(SeqCst) & bit == 0 && word.fetch_or(bit, SeqCst) & bit == 0
    }

    /// Returns the indexes of the marked sets, and clears their marks.
    fn take(&self) -> impl Iterator<Item = usize> {
        let words = self
            .0
            .iter()
            .enumerate()
            .filter(|(_, word)| word.load(SeqCst) != 0);
        words.flat_map(|(index, word)| {
            let bits = word.swap(0, SeqCst);
            (0..64)
                .filter(move |bit| bits & (1 << bit) != 0)
                .map(move |bit| index * 64 + bit)
        })
    }
}

/// The cost of one request and the capacity of its bucket, in nanoseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Charge {
    pub(super) cost: u64,
    pub(super) fills_within: u64,
    pub(super) limit: u64,
    /// The threshold above which unsent usage is sent to other members immediately.
    pub(super) urgent_above: u64,
}

/// The result of charging a request to a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChargeResult {
    pub(super) passes: bool,
    /// The time at which the bucket will be full.
    pub(super) full_at: u64,
    /// Whether the count should be sent to other members immediately.
    pub(super) is_urgent: bool,
}

#[derive(Debug)]
pub(super) struct Buckets {
    sets: Box<[Set]>,
    /// The sets with unsent usage.
    unsent: Marks,
    /// The sets whose unsent usage should be sent immediately.
    urgent: Marks,
    dropped: AtomicU64,
}

impl Buckets {
    pub(super) fn new() -> Buckets {
        Buckets {
            sets: (0..SETS).map(|_| Set::default()).collect(),
            unsent: Marks::new(),
            urgent: Marks::new(),
            dropped: AtomicU64::new(0),
        }
    }

    /// Returns the number of buckets that were evicted before they were full.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(SeqCst)
    }

    fn set_of(key: u64) -> usize {
        usize::try_from(key >> 32).unwrap_or_default() % SETS
    }

    fn find(&self, key: u64) -> Option<(&Set, usize)> {
        let set = &self.sets[Buckets::set_of(key)];
        set.keys
            .iter()
            .position(|present| present.load(SeqCst) == key)
            .map(|way| (set, way))
    }

    /// Returns the slot for `key`, evicting another bucket if the key has no slot yet.
    fn claim(&self, key: u64, now: u64) -> (&Set, usize) {
        if let Some(found) = self.find(key) {
            return found;
        }
        let set = &self.sets[Buckets::set_of(key)];
        loop {
            let slots = (0..WAYS).map(|way| {
                (
                    set.full_at[way].load(SeqCst),
                    set.keys[way].load(SeqCst),
                    way,
                )
            });
            let (full_at, evicted, way) = slots.min().unwrap_or_default();
            let unsent = set.unsent[way].load(SeqCst);
            // A concurrent thread with the same key has either chosen the same slot or already
            // claimed a different slot.
            if let Some(found) = self.find(key) {
                return found;
            }
            let replace = |field: &[AtomicU64; WAYS], old, new| {
                field[way]
                    .compare_exchange(old, new, SeqCst, SeqCst)
                    .is_ok()
            };
            if !replace(&set.full_at, full_at, 0) {
                continue;
            }
            if full_at > now {
                self.dropped.fetch_add(1, SeqCst);
            }
            if replace(&set.unsent, unsent, 0) && replace(&set.keys, evicted, key) {
                set.limit[way].store(0, SeqCst);
                set.fills_within[way].store(0, SeqCst);
                return (set, way);
            }
        }
    }

    /// Charges one request to the bucket for `key` if the bucket has enough capacity.
    pub(super) fn take(&self, key: u64, charge: Charge, now: u64) -> ChargeResult {
        loop {
            let (set, way) = self.claim(key, now);
            let present = set.full_at[way].load(SeqCst);
            if set.keys[way].load(SeqCst) != key {
                continue;
            }
            for (field, value) in [
                (&set.fills_within[way], charge.fills_within),
                (&set.limit[way], charge.limit),
            ] {
                if field.load(SeqCst) != value {
                    field.store(value, SeqCst);
                }
            }
            let begins = present.max(now);
            let full_at = begins.saturating_add(charge.cost);
            // A full bucket always allows one request, even if the request's cost exceeds the
            // capacity.
            if begins > now && full_at > now.saturating_add(charge.fills_within) {
                return ChargeResult {
                    passes: false,
                    full_at: begins,
                    is_urgent: false,
                };
            }
            if set.full_at[way]
                .compare_exchange(present, full_at, SeqCst, SeqCst)
                .is_err()
            {
                continue;
            }
            let unsent = set.unsent[way]
                .fetch_add(charge.cost, SeqCst)
                .saturating_add(charge.cost);
            let index = Buckets::set_of(key);
            self.unsent.set(index);
            return ChargeResult {
                passes: true,
                full_at,
                is_urgent: unsent > charge.urgent_above && self.urgent.set(index),
            };
        }
    }

    /// Returns the time at which the bucket will be full.
    pub(super) fn full_at(&self, key: u64) -> u64 {
        self.find(key)
            .map_or(0, |(set, way)| set.full_at[way].load(SeqCst))
    }

    /// Adds another member's usage to this node's bucket, without checking the capacity.
    pub(super) fn add(&self, taken: Taken, now: u64) {
        self.change(taken.key, now, |full_at| {
            full_at.max(now).saturating_add(taken.nanos)
        });
    }

    /// Drains the bucket to another member's level, unless the bucket is already emptier.
    pub(super) fn empty_to(&self, level: Taken, now: u64) {
        self.change(level.key, now, |full_at| {
            full_at.max(now.saturating_add(level.nanos))
        });
    }

    fn change(&self, key: u64, now: u64, change: impl Fn(u64) -> u64) {
        let (set, way) = self.claim(key, now);
        let emptiest = now.saturating_add(EMPTIEST);
        // This cannot fail, because the closure always returns `Some`.
        let _ = set.full_at[way].fetch_update(SeqCst, SeqCst, |full_at| {
            Some(change(full_at).min(emptiest))
        });
    }

    /// Takes the unsent counts of all sets, or only of the urgent ones.
    pub(super) fn collect(&self, only_urgent: bool) -> Vec<Taken> {
        let mut taken = Vec::new();
        let mut collect = |index: usize| {
            let set = &self.sets[index];
            for (key, unsent) in set.keys.iter().zip(&set.unsent) {
                let key = key.load(SeqCst);
                let nanos = unsent.swap(0, SeqCst);
                if key != 0 && nanos != 0 {
                    taken.push(Taken { key, nanos });
                }
            }
        };
        self.urgent.take().for_each(&mut collect);
        if !only_urgent {
            self.unsent.take().for_each(&mut collect);
        }
        taken
    }

    /// Returns true if the deficit in `level` exceeds the capacity of its bucket.
    pub(super) fn is_overdrawn(&self, level: Taken) -> bool {
        self.find(level.key).is_some_and(|(set, way)| {
            (1..level.nanos).contains(&set.fills_within[way].load(SeqCst))
        })
    }

    /// Returns the bucket's deficit, excluding unsent usage.
    pub(super) fn level(&self, key: u64, now: u64) -> u64 {
        self.find(key).map_or(0, |(set, way)| set.level(way, now))
    }

    fn slots(&self) -> impl Iterator<Item = (&Set, usize)> {
        self.sets
            .iter()
            .flat_map(|set| (0..WAYS).map(move |way| (set, way)))
    }

    /// Returns the levels of all buckets that are not full.
    pub(super) fn levels(&self, now: u64) -> Vec<Taken> {
        let levels = self.slots().map(|(set, way)| Taken {
            key: set.keys[way].load(SeqCst),
            nanos: set.level(way, now),
        });
        levels.filter(|level| level.nanos > 0).collect()
    }

    /// Returns the limit ID and the time at which the bucket will be full, for each bucket that is
    /// not yet full.
    pub(super) fn in_use(&self, now: u64) -> impl Iterator<Item = (u64, u64)> {
        let all = self
            .slots()
            .map(|(set, way)| (set.limit[way].load(SeqCst), set.full_at[way].load(SeqCst)));
        all.filter(move |(_, full_at)| *full_at > now)
    }
}

impl Set {
    fn level(&self, way: usize, now: u64) -> u64 {
        self.full_at[way]
            .load(SeqCst)
            .saturating_sub(now)
            .saturating_sub(self.unsent[way].load(SeqCst))
    }
}
