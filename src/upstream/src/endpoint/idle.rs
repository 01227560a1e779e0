//! Limits the number of idle HTTP/1.1 connections that a worker keeps, and finds all connections of its
//! endpoints for a drain.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Instant;

use raftgate_base::time;

use super::Endpoint;
use crate::census::Place;

/// The maximum number of idle connections per endpoint and worker. With more concurrent clients
/// than this, connections are opened and closed repeatedly.
const IDLE_PER_ENDPOINT_MAX: usize = 1024;
/// The maximum number of idle connections per worker.
const IDLE_PER_WORKER_MAX: usize = 4096;

/// An endpoint, whose HTTP/2 connections and tunnels can outlast it.
#[derive(Debug)]
struct Registered {
    endpoint: Weak<Endpoint>,
    place: Rc<Place>,
    sockets: Weak<()>,
}

/// The idle-connection limit shared by all of a worker's pools.
#[derive(Debug)]
pub(crate) struct IdleBudget {
    /// The maximum number of idle connections per endpoint.
    per_endpoint: usize,
    /// The current number of idle connections in all pools.
    count: Cell<usize>,
    endpoints: RefCell<Vec<Registered>>,
    /// The time of the last sweep. This coarse clock is precise enough for a one-minute idle
    /// timeout.
    now: Cell<Option<Instant>>,
}

impl Default for IdleBudget {
    fn default() -> IdleBudget {
        IdleBudget::new(IDLE_PER_ENDPOINT_MAX)
    }
}

impl IdleBudget {
    /// Creates a budget that allows `per_endpoint` idle connections for each endpoint.
    pub(crate) fn new(per_endpoint: usize) -> IdleBudget {
        IdleBudget {
            per_endpoint,
            count: Cell::new(0),
            endpoints: RefCell::default(),
            now: Cell::new(None),
        }
    }

    pub(crate) fn register(&self, endpoint: &Rc<Endpoint>) {
        self.endpoints.borrow_mut().push(Registered {
            endpoint: Rc::downgrade(endpoint),
            place: Rc::clone(endpoint.place()),
            sockets: Rc::downgrade(&endpoint.sockets),
        });
    }

    /// Closes the connections that no request uses at the places that `is_drained` selects.
    pub(crate) fn close_unused(&self, is_drained: impl Fn(&Place) -> bool) {
        let endpoints = self.endpoints.borrow();
        let drained = endpoints.iter().filter(|own| is_drained(&own.place));
        drained
            .filter_map(|own| own.endpoint.upgrade())
            .for_each(|endpoint| endpoint.close_unused());
    }

    /// Returns the place of each endpoint that has connections, with their number.
    pub(crate) fn connections(&self) -> Vec<(Rc<Place>, u64)> {
        let with_count = |own: &Registered| {
            let of_endpoint = usize::from(own.endpoint.strong_count() > 0);
            let count = own.sockets.strong_count() - of_endpoint;
            (count > 0).then(|| (Rc::clone(&own.place), count as u64))
        };
        self.endpoints
            .borrow()
            .iter()
            .filter_map(with_count)
            .collect()
    }

    pub(crate) fn sweep(&self, now: Instant) {
        self.now.set(Some(now));
        self.endpoints
            .borrow_mut()
            .retain(|own| own.sockets.strong_count() > 0);
    }

    /// Returns the time of the last sweep.
    pub(crate) fn now(&self) -> Instant {
        self.now.get().unwrap_or_else(time::now)
    }

    /// Returns true if an endpoint with `count` idle connections has reached its limit.
    pub(crate) fn is_full(&self, count: usize) -> bool {
        count >= self.per_endpoint
    }

    /// Counts a new idle connection. If the limit is reached, first closes the worker's oldest idle
    /// connection.
    pub(crate) fn add(&self) {
        if self.count.get() >= IDLE_PER_WORKER_MAX {
            self.close_oldest();
        }
        self.count.set(self.count.get() + 1);
    }

    /// Subtracts `count` connections that are no longer idle.
    pub(crate) fn remove(&self, count: usize) {
        self.count.set(self.count.get() - count);
    }

    /// Closes the connection that has been idle longest, and returns false if there is none. This
    /// scans all endpoints, but runs only when a limit is reached.
    pub(crate) fn close_oldest(&self) -> bool {
        let endpoints = self.endpoints.borrow();
        let oldest = endpoints
            .iter()
            .filter_map(|own| own.endpoint.upgrade())
            .filter_map(|endpoint| endpoint.oldest().map(|at| (at, endpoint)));
        let found = oldest.min_by_key(|(at, _)| *at);
        found
            .inspect(|(_, endpoint)| endpoint.close_oldest())
            .is_some()
    }
}
