//! The open connections of one worker, and their drain.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_observe::Gauge;
use raftgate_table::Snapshot;

use super::DRAIN_GRACE;
use crate::connection::Downstream;
use crate::connection::revocation::Cause;

/// The delay before freed memory can be returned to the system. mimalloc retains freed memory for
/// one second.
const PURGE_DELAY: Duration = Duration::from_millis(1100);
/// An allocation size that gets its own page in mimalloc. Freeing such a page makes mimalloc return
/// unused memory to the system.
const OWN_PAGE_BYTES: usize = 1024 * 1024;

/// The connections and streams that a worker serves.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) all: RefCell<HashMap<u64, Rc<Downstream>, foldhash::fast::RandomState>>,
    next_id: Cell<u64>,
    /// The metric of open sockets.
    sockets: Gauge,
    draining_since: Cell<Option<Instant>>,
    /// Whether the process that has replaced this one has a later table.
    pub(crate) is_outdated: Cell<bool>,
    /// Whether that process has seen a revocation.
    pub(crate) revokes_all: Cell<bool>,
    /// The times of the first and last buffer releases whose memory may not have been returned to
    /// the system yet.
    resting: Cell<Option<(Instant, Instant)>>,
}

impl Connections {
    pub(super) fn new(sockets: Gauge) -> Connections {
        Connections {
            all: RefCell::default(),
            next_id: Cell::new(0),
            sockets,
            draining_since: Cell::new(None),
            is_outdated: Cell::new(false),
            revokes_all: Cell::new(false),
            resting: Cell::new(None),
        }
    }

    /// Returns true if connections should close after their next response.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining_since.get().is_some()
    }

    /// Starts closing connections after their next response. Called before the first listener
    /// closes.
    pub(crate) fn begin_drain(&self) {
        if !self.is_draining() {
            self.draining_since.set(Some(time::now()));
        }
    }

    /// Ends the exchanges whose credential has been revoked.
    pub(super) fn check_grants(&self, table: &Arc<Snapshot>) {
        for connection in self.all.borrow().values() {
            connection.check_grants(table);
        }
    }

    /// Registers a connection or stream with the worker's tick, and returns the ID for
    /// [`Connections::remove`].
    pub(crate) fn add(&self, connection: Rc<Downstream>) -> u64 {
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        if connection.is_socket() {
            self.sockets.inc();
        }
        self.all.borrow_mut().insert(id, connection);
        id
    }

    pub(crate) fn remove(&self, id: u64, connection: &Downstream) {
        self.all.borrow_mut().remove(&id);
        if connection.is_socket() {
            self.sockets.dec();
        }
    }

    /// Records that an idle connection has freed its buffers.
    pub(crate) fn note_rest(&self, now: Instant) {
        let first = self.resting.get().map_or(now, |(first, _)| first);
        self.resting.set(Some((first, now)));
    }

    /// Makes the allocator return the freed buffers to the system. The allocator normally does this
    /// during later work, but a worker whose clients are all idle has no work to do.
    fn release_memory(&self, now: Instant) {
        let Some((first, last)) = self.resting.get() else {
            return;
        };
        if now.saturating_duration_since(first) >= PURGE_DELAY {
            // The most recently freed buffers may need another round.
            self.resting
                .set(Some((last, last)).filter(|_| last > first));
            drop(std::hint::black_box(Vec::<u8>::with_capacity(
                OWN_PAGE_BYTES,
            )));
        }
    }

    /// Checks the deadlines, and ends the connections that a drain has waited for long enough.
    pub(super) fn tick(&self, now: Instant) {
        self.release_memory(now);
        let draining_since = self.draining_since.get();
        for connection in self.all.borrow().values() {
            connection.check_deadlines(now);
            let listener = connection.listener();
            if draining_since.is_none() && !listener.is_ending() {
                continue;
            }
            connection.leave();
            // If only the options changed, requests in flight have no drain deadline.
            let Some(since) = connection.drained_since().or(draining_since) else {
                continue;
            };
            let drained_for = now.saturating_duration_since(since);
            let is_over = drained_for >= listener.options.drain_timeout;
            let grace = if connection.protocol().has_streams() {
                2 * DRAIN_GRACE
            } else {
                DRAIN_GRACE
            };
            if is_over {
                connection.end_exchange_for(Cause::Outlasted);
                connection.close();
            } else if drained_for >= grace && connection.is_idle() {
                connection.close();
            }
        }
    }
}
