//! How many connections of HTTP/1.1 a worker keeps although no request goes over them.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Instant;

use super::Endpoint;

/// Idle connections that one endpoint keeps in one worker. Of more clients at once each would open one again and again.
const IDLE_PER_ENDPOINT_MAX: usize = 1024;
/// Idle connections that one worker keeps.
const IDLE_PER_WORKER_MAX: usize = 4096;

/// All pools of a worker, for the bound that they share.
#[derive(Debug)]
pub(crate) struct IdleBudget {
    /// For each endpoint.
    per_endpoint: usize,
    /// Those that there are.
    count: Cell<usize>,
    endpoints: RefCell<Vec<Weak<Endpoint>>>,
    /// When the last sweep was: time enough for connections that stay idle for a minute.
    now: Cell<Option<Instant>>,
}

impl Default for IdleBudget {
    fn default() -> IdleBudget {
        IdleBudget::new(IDLE_PER_ENDPOINT_MAX)
    }
}

impl IdleBudget {
    /// With so many for each endpoint.
    pub(crate) fn new(per_endpoint: usize) -> IdleBudget {
        IdleBudget {
            per_endpoint,
            count: Cell::new(0),
            endpoints: RefCell::default(),
            now: Cell::new(None),
        }
    }

    pub(crate) fn register(&self, endpoint: &Rc<Endpoint>) {
        self.endpoints.borrow_mut().push(Rc::downgrade(endpoint));
    }

    pub(crate) fn sweep(&self, now: Instant) {
        self.now.set(Some(now));
        self.endpoints
            .borrow_mut()
            .retain(|endpoint| endpoint.strong_count() > 0);
    }

    /// The time, as the last sweep had it.
    pub(crate) fn now(&self) -> Instant {
        self.now.get().unwrap_or_else(Instant::now)
    }

    /// Whether an endpoint that has so many keeps no more.
    pub(crate) fn is_full(&self, count: usize) -> bool {
        count >= self.per_endpoint
    }

    /// Counts one more, for which the oldest of all is closed where there are too many.
    pub(crate) fn add(&self) {
        if self.count.get() >= IDLE_PER_WORKER_MAX {
            self.close_oldest();
        }
        self.count.set(self.count.get() + 1);
    }

    /// Counts so many less.
    pub(crate) fn remove(&self, count: usize) {
        self.count.set(self.count.get() - count);
    }

    /// Closes the one that is idle for longest, if there is one. A scan, but only at a bound.
    pub(crate) fn close_oldest(&self) -> bool {
        let endpoints = self.endpoints.borrow();
        let oldest = endpoints
            .iter()
            .filter_map(Weak::upgrade)
            .filter_map(|endpoint| endpoint.oldest().map(|at| (at, endpoint)));
        let found = oldest.min_by_key(|(at, _)| *at);
        found
            .inspect(|(_, endpoint)| endpoint.close_oldest())
            .is_some()
    }
}
