//! The failed, broken and slow requests of the last day, within a budget of memory.
//!
//! Requests with the same route, consumer, status and fault form a group. Room is made in the group
//! with the most requests, so a flood displaces only itself. Each group counts what it has lost.

mod packed;
mod record;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, LinkedList};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::fast::RandomState;
use itertools::Itertools as _;
use parking_lot::{Mutex, MutexGuard};
use raftgate_model::Timestamp;
use serde::{Deserialize, Serialize};

use self::packed::Packed;
pub(crate) use self::record::grpc_status_name;
pub use self::record::{Fault, KeptAttempt, KeptRequest, describe_grpc_status};

use super::{RequesterFilter, RouteFilter, TailFilter};

/// The default of `requests.memory`.
pub const KEPT_BYTES_DEFAULT: u64 = 8 << 20;
/// The age at which a request is forgotten.
pub const KEPT_MILLIS: u64 = 24 * 3_600_000;

/// The memory for the examples of recent errors, if clients cannot search the requests.
const EXAMPLE_BYTES: usize = 256 << 10;
/// The memory of a group's share of a sparse map.
const GROUP_OVERHEAD: usize = 384;
/// The part of the budget that is freed at one time, because finding the largest group visits all.
const FREED_PART: usize = 64;

/// The requests that a client wants.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeptQuery {
    /// The conditions on a request.
    pub filter: TailFilter,
    /// The conditions on its sender.
    pub requester: RequesterFilter,
    /// The highest age. It is not a time, because the members' clocks may differ.
    pub millis: u64,
    /// The highest number of requests.
    pub limit: usize,
}

/// The requests that were dropped to make room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// Their number.
    pub count: u64,
    /// The time of the latest one, in milliseconds since 1970.
    pub until: u64,
}

impl Dropped {
    /// Returns the sum of two losses.
    pub fn and(self, other: Dropped) -> Dropped {
        Dropped {
            count: self.count + other.count,
            until: self.until.max(other.until),
        }
    }
}

/// One node's result for a [`KeptQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub struct KeptReport<T> {
    /// The chosen requests, each with the number of later matches in its group.
    pub ranked: Vec<(usize, T)>,
    /// The number of all matches.
    pub matches: usize,
    /// The dropped requests that may have matched.
    pub dropped: Dropped,
    /// The time at which the node began to keep requests, if that is within the period.
    pub started_at: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct Group {
    route: Box<str>,
    consumer: Box<str>,
    status: u16,
    /// The requests, oldest first. Unlike a vector, a list has no spare capacity.
    records: LinkedList<Arc<Packed>>,
    dropped: Dropped,
}

impl Group {
    fn overhead(&self) -> usize {
        GROUP_OVERHEAD + self.route.len() + self.consumer.len()
    }

    fn oldest(&self) -> Option<u64> {
        self.records.front().map(|record| record.millis)
    }

    /// Returns a key that is highest for the group that should lose a request.
    fn dispensability(&self) -> (usize, bool, Reverse<Option<u64>>) {
        (
            self.records.len(),
            self.status < 500,
            Reverse(self.oldest()),
        )
    }

    /// Removes the oldest request, and returns the bytes that become free.
    fn pop(&mut self) -> usize {
        let Some(record) = self.records.pop_front() else {
            return 0;
        };
        record.cost()
            + if self.records.is_empty() {
                self.overhead()
            } else {
                0
            }
    }
}

#[derive(Debug, Default)]
struct Store {
    budget: usize,
    is_searchable: bool,
    used: usize,
    started_millis: u64,
    /// The groups by the hash of their facts.
    groups: HashMap<u64, Group, RandomState>,
    /// The losses of the groups that no longer exist.
    dropped: Dropped,
}

impl Store {
    #[cold]
    fn make_room(&mut self) {
        let mut groups = self.groups.values_mut().collect_vec();
        let mut order: BinaryHeap<_> = groups
            .iter()
            .map(|group| group.dispensability())
            .zip(0_usize..)
            .collect();
        while self.used > self.budget - self.budget / FREED_PART
            && let Some(mut first) = order.peek_mut()
        {
            let group = &mut *groups[first.1];
            let Some(until) = group.oldest() else { break };
            group.dropped = group.dropped.and(Dropped { count: 1, until });
            self.used -= group.pop();
            first.0 = group.dispensability();
        }
        for (_, group) in self.groups.extract_if(|_, group| group.records.is_empty()) {
            self.dropped = self.dropped.and(group.dropped);
        }
    }
}

/// The kept requests of a node. It keeps none until it has a budget.
#[derive(Debug, Default)]
pub struct KeptRequests(Mutex<Store>);

impl KeptRequests {
    fn lock(&self) -> MutexGuard<'_, Store> {
        self.0.lock()
    }

    /// Sets the memory in bytes. With 0, all requests are forgotten, and later ones serve only as examples.
    pub fn set_budget(&self, bytes: u64, now: Timestamp) {
        let mut store = self.lock();
        if !store.is_searchable || bytes == 0 {
            *store = Store {
                started_millis: now.0,
                ..Store::default()
            };
        }
        store.is_searchable = bytes > 0;
        store.budget = if bytes > 0 {
            bytes as usize
        } else {
            EXAMPLE_BYTES
        };
        if store.used > store.budget {
            store.make_room();
        }
    }

    /// Keeps a request.
    pub fn add(&self, request: &KeptRequest<'_>) {
        let record = Arc::new(Packed::of(request));
        let store = &mut *self.lock();
        if store.budget == 0 {
            return;
        }
        let KeptRequest {
            route,
            consumer,
            fault,
            ..
        } = *request;
        let status = request.counted_status();
        let key = store
            .groups
            .hasher()
            .hash_one((route, consumer, status, fault));
        let group = store.groups.entry(key).or_insert_with(|| {
            let group = Group {
                route: route.into(),
                consumer: consumer.into(),
                status,
                ..Group::default()
            };
            store.used += group.overhead();
            group
        });
        store.used += record.cost();
        group.records.push_back(record);
        if store.used > store.budget {
            store.make_room();
        }
    }

    /// Forgets the requests that are older than a day.
    pub fn expire(&self, now: Timestamp) {
        let store = &mut *self.lock();
        let is_old = |millis: u64| millis + KEPT_MILLIS < now.0;
        store.groups.retain(|_, group| {
            while group.oldest().is_some_and(is_old) {
                store.used -= group.pop();
            }
            !group.records.is_empty()
        });
        store.groups.shrink_to_fit();
        let of_groups = store.groups.values_mut().map(|group| &mut group.dropped);
        for dropped in of_groups
            .chain([&mut store.dropped])
            .filter(|dropped| is_old(dropped.until))
        {
            *dropped = Dropped::default();
        }
    }

    /// Returns the latest matches of each group as `describe` shows them, or `None` without a budget.
    pub fn find<T>(
        &self,
        query: &KeptQuery,
        now: Timestamp,
        describe: impl Fn(KeptRequest<'_>) -> T,
    ) -> Option<KeptReport<T>> {
        let is_searchable = self.lock().is_searchable;
        is_searchable.then(|| self.latest(query, now, describe))
    }

    /// Works like [`KeptRequests::find`], and includes the requests that serve only as examples.
    pub(super) fn latest<T>(
        &self,
        query: &KeptQuery,
        now: Timestamp,
        describe: impl Fn(KeptRequest<'_>) -> T,
    ) -> KeptReport<T> {
        let KeptQuery {
            filter, requester, ..
        } = query;
        let since = now.0.saturating_sub(query.millis.min(KEPT_MILLIS));
        let routes = RouteFilter {
            service: None,
            ..filter.routes.clone()
        };
        let store = self.lock();
        let groups = store.groups.values().filter(|group| {
            routes.matches(&group.route, "")
                && filter.has_status(group.status)
                && requester.has_consumer(&group.consumer)
        });
        let losses = groups
            .clone()
            .map(|group| group.dropped)
            .chain([store.dropped]);
        let dropped = losses
            .filter(|dropped| dropped.until >= since)
            .fold(Dropped::default(), Dropped::and);
        let started_at = (store.started_millis > since).then_some(Timestamp(store.started_millis));
        let recent = |group: &Group| {
            group
                .records
                .iter()
                .rev()
                .filter(|record| record.millis >= since)
                .cloned()
                .collect_vec()
        };
        let groups = groups.map(recent).collect_vec();
        // Workers must not wait for the search.
        drop(store);

        let is_wanted = |request: KeptRequest<'_>| {
            let (completed, sender) = request.filtered();
            filter.matches(&completed) && requester.matches(&sender)
        };
        let ranked = groups
            .iter()
            .flat_map(|group| {
                group
                    .iter()
                    .filter(|record| is_wanted(record.unpack()))
                    .enumerate()
            })
            .collect_vec();
        let chosen = ranked
            .iter()
            .k_smallest_by_key(query.limit, |(rank, record)| {
                (*rank, Reverse(record.millis))
            });
        KeptReport {
            ranked: chosen
                .map(|(rank, record)| (*rank, describe(record.unpack())))
                .collect(),
            matches: ranked.len(),
            dropped,
            started_at,
        }
    }
}
