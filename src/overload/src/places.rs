//! All pools of a node, and their side of the exchange with the arbiter.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::pb::peer::{PlaceGrant, PlaceReport};
use raftgate_base::time;
use tokio::sync::Notify;

use crate::Map;
use crate::lease::{RENEWAL, SAMPLING};
use crate::pool::{Place, Pool};
use crate::seats::Seats;

/// The maximum number of reports or grants in one message.
pub const REPORTS_MAX: usize = 2_000;

/// Returns the shortest time between two messages of a node. It keeps the arbiter below 5,000 a second.
pub fn send_interval(members: u32) -> Duration {
    Duration::from_millis(2).max(Duration::from_micros(200) * members)
}

/// The state that all pools of a node refer to.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) epoch: Instant,
    pub(crate) seats: Arc<Seats>,
    members: AtomicU32,
    /// The pools whose reports are due.
    due: Mutex<Vec<Weak<Pool>>>,
    has_urgent: Notify,
    /// The time of the latest report.
    active_at: Mutex<Option<Instant>>,
}

impl Shared {
    pub(crate) fn members(&self) -> u32 {
        self.members.load(Ordering::Relaxed)
    }

    pub(crate) fn hurry(&self, pool: &Arc<Pool>) {
        self.due.lock().push(Arc::downgrade(pool));
        self.has_urgent.notify_one();
    }
}

/// Pools by their key, and the time at which they were last checked for reports.
#[derive(Debug, Default)]
struct Registry {
    pools: Map<u64, Arc<Pool>>,
    checked_at: Option<Instant>,
}

/// The pools of a node.
#[derive(Debug)]
pub struct Places {
    shared: Arc<Shared>,
    /// A random ID of this process. A restarted node has lost its places.
    process: u64,
    services: Mutex<Registry>,
    callers: Mutex<Registry>,
}

impl Default for Places {
    fn default() -> Places {
        let shared = Shared {
            epoch: time::now(),
            seats: Arc::default(),
            members: AtomicU32::new(1),
            due: Mutex::default(),
            has_urgent: Notify::new(),
            active_at: Mutex::default(),
        };
        Places {
            shared: Arc::new(shared),
            process: fastrand::u64(1..),
            services: Mutex::default(),
            callers: Mutex::default(),
        }
    }
}

impl Places {
    /// Returns the ID of this process.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// Sets the number of the cluster's members.
    pub fn set_members(&self, members: u32) {
        if self.shared.members.swap(members.max(1), Ordering::Relaxed) != members.max(1) {
            self.shared.has_urgent.notify_one();
        }
    }

    /// Returns the number of the cluster's members.
    pub fn members(&self) -> u32 {
        self.shared.members()
    }

    /// Returns true if a pool has had a report so recently that it may have another.
    pub fn is_in_use(&self) -> bool {
        self.shared
            .active_at
            .lock()
            .is_some_and(|at| time::since(at) < 3 * RENEWAL)
    }

    fn pool_in(&self, registry: &Mutex<Registry>, key: u64) -> Arc<Pool> {
        Arc::clone(
            registry
                .lock()
                .pools
                .entry(key)
                .or_insert_with(|| Pool::new(key, &self.shared)),
        )
    }

    /// Returns the pool of a service. All nodes must use the same `key` for it.
    pub fn of_service(&self, key: u64) -> Arc<Pool> {
        self.pool_in(&self.services, key)
    }

    /// Returns the pool of a service, if this node has used it or knows that it is full.
    pub fn known(&self, key: u64) -> Option<Arc<Pool>> {
        self.services.lock().pools.get(&key).cloned()
    }

    /// Returns one of the `limit` places of a key of `concurrency`, or `None` if all are in use.
    pub async fn take(&self, key: u64, limit: u32) -> Option<Place> {
        self.pool_in(&self.callers, key)
            .enter_as_caller(limit)
            .await
    }

    /// Returns the number of open requests of a key of `concurrency`, as far as this node knows it.
    pub fn open_of(&self, key: u64) -> u32 {
        let pool = self.callers.lock().pools.get(&key).cloned();
        pool.map_or(0, |pool| pool.open_everywhere())
    }

    /// Forgets the pools that are not in use. Call it about once a second.
    pub fn sweep(&self) {
        let now = time::now();
        for registry in [&self.services, &self.callers] {
            registry
                .lock()
                .pools
                .retain(|_, pool| !pool.rest(now) || Arc::strong_count(pool) > 1);
        }
        // A process that has left the cluster sends no reports.
        self.shared
            .due
            .lock()
            .retain(|pool| pool.strong_count() > 0);
    }

    /// Waits until a report is urgent.
    pub async fn has_urgent(&self) {
        self.shared.has_urgent.notified().await;
    }

    /// Returns the reports that are due.
    pub fn reports(&self) -> Vec<PlaceReport> {
        let now = time::now();
        let mut due = std::mem::take(&mut *self.shared.due.lock());
        for (registry, interval) in [
            (&self.services, SAMPLING * 9 / 10),
            (&self.callers, RENEWAL / 2),
        ] {
            let mut registry = registry.lock();
            if due.len() < REPORTS_MAX && registry.checked_at.is_none_or(|at| now >= at + interval)
            {
                registry.checked_at = Some(now);
                due.extend(registry.pools.values().map(Arc::downgrade));
            }
        }
        let mut due = due.into_iter();
        let reports: Vec<_> = due
            .by_ref()
            .filter_map(|pool| pool.upgrade()?.report(now))
            .take(REPORTS_MAX)
            .collect();
        if !reports.is_empty() {
            *self.shared.active_at.lock() = Some(now);
        }
        if due.len() > 0 {
            self.shared.due.lock().extend(due);
            self.shared.has_urgent.notify_one();
        }
        reports
    }

    /// Applies a message of the arbiter.
    pub fn apply(&self, grant: PlaceGrant) {
        let of_caller = self.callers.lock().pools.get(&grant.pool).cloned();
        let pool = match of_caller {
            Some(pool) => Some(pool),
            // A node must know of a full pool before its first request.
            None if grant.is_full => Some(self.of_service(grant.pool)),
            None => self.known(grant.pool),
        };
        if let Some(pool) = pool.filter(|_| [0, self.process].contains(&grant.process)) {
            pool.apply(grant);
        }
    }
}
