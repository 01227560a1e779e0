//! Counts the open connections on an address, in total and per worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The tolerated imbalance. For every `UNEVENNESS` connections on the least loaded worker, another
/// worker may have one extra connection before it hands new ones over. When there are many
/// connections, the kernel distributes them evenly enough.
const UNEVENNESS: usize = 8;

/// The connection counts for one address. They are not used to synchronise other data, so relaxed
/// ordering is sufficient.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionCounts(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    all: AtomicUsize,
    by_worker: Box<[AtomicUsize]>,
    /// Notified when a connection ends or the limit changes.
    changed: Notify,
}

/// A guard that counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedConnection {
    loads: ConnectionCounts,
    worker: usize,
}

impl ConnectionCounts {
    pub(crate) fn new(workers: usize) -> ConnectionCounts {
        let by_worker = (0..workers.max(1)).map(|_| AtomicUsize::new(0)).collect();
        ConnectionCounts(Arc::new(Counts {
            all: AtomicUsize::new(0),
            by_worker,
            changed: Notify::new(),
        }))
    }

    pub(crate) fn of(&self, worker: usize) -> usize {
        self.0
            .by_worker
            .get(worker)
            .map_or(0, |load| load.load(Ordering::Relaxed))
    }

    /// Counts a connection.
    pub(crate) fn add(&self, worker: usize) -> CountedConnection {
        self.0.all.fetch_add(1, Ordering::Relaxed);
        self.counted(worker)
    }

    /// Counts a connection, or returns `None` if there are already `most` connections.
    pub(crate) fn add_below(&self, worker: usize, most: usize) -> Option<CountedConnection> {
        let added = self
            .0
            .all
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |all| {
                (all < most).then_some(all + 1)
            });
        added.ok().map(|_| self.counted(worker))
    }

    /// Returns true if there are at least `most` connections, in which case clients may be waiting.
    pub(crate) fn are_at(&self, most: usize) -> bool {
        self.0.all.load(Ordering::Relaxed) >= most
    }

    fn counted(&self, worker: usize) -> CountedConnection {
        if let Some(load) = self.0.by_worker.get(worker) {
            load.fetch_add(1, Ordering::Relaxed);
        }
        CountedConnection {
            loads: self.clone(),
            worker,
        }
    }

    /// Returns a future that completes when there may be room for another connection.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    /// Wakes all tasks that are waiting for room.
    pub(crate) fn notify_changed(&self) {
        self.0.changed.notify_waiters();
    }

    /// Returns the least loaded worker if `worker` should hand a new connection over to it.
    pub(crate) fn less_loaded_than(&self, worker: usize) -> Option<usize> {
        let own = self.of(worker);
        let (other, least) = (0..self.0.by_worker.len())
            .map(|other| (other, self.of(other)))
            .min_by_key(|(_, load)| *load)?;
        (own > least + least / UNEVENNESS).then_some(other)
    }
}

impl CountedConnection {
    /// Returns the worker that the connection is counted against.
    pub(crate) fn worker(&self) -> usize {
        self.worker
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        if let Some(load) = self.loads.0.by_worker.get(self.worker) {
            load.fetch_sub(1, Ordering::Relaxed);
        }
        self.loads.0.all.fetch_sub(1, Ordering::Relaxed);
        self.loads.notify_changed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_balanced_between_workers() {
        let loads = ConnectionCounts::new(2);
        let mut held = Vec::new();
        // Assume that the kernel gives all connections to the first worker.
        for count in 1..=40 {
            let other = loads.less_loaded_than(0).unwrap_or(0);
            held.push(loads.add(other));
            let most = loads.of(0);
            let least = loads.of(1);
            assert!(
                most <= least + least / UNEVENNESS + 1,
                "{most} and {least} of {count}"
            );
        }
        assert_eq!(loads.of(0) + loads.of(1), 40);
        held.clear();
        assert_eq!(
            (loads.of(0), loads.of(1), loads.less_loaded_than(0)),
            (0, 0, None)
        );
    }

    #[test]
    fn the_limit_applies_to_all_workers_together() {
        let loads = ConnectionCounts::new(2);
        let mut held: Vec<_> = (0..5)
            .map(|count| loads.add_below(usize::from(count > 3), 5).unwrap())
            .collect();
        assert_eq!([loads.of(0), loads.of(1)], [4, 1]);
        assert!((0..2).all(|worker| loads.add_below(worker, 5).is_none()) && loads.are_at(5));
        held.pop();
        assert!(!loads.are_at(5));
        assert!(loads.add_below(0, 5).is_some());
    }
}
