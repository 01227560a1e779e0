//! Counts the requests in flight for the policies that compare endpoints by their load.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raftgate_base::time;

use crate::endpoint::Endpoint;

/// The time for which a failed request counts. Otherwise an endpoint that fails quickly would look
/// like the least loaded one.
const FAILURE_TIME: Duration = Duration::from_secs(1);

/// A request that counts against an endpoint until this value is dropped.
#[derive(Debug)]
pub struct InFlight {
    endpoint: Rc<Endpoint>,
    started: Instant,
}

impl InFlight {
    pub(super) fn new(endpoint: &Rc<Endpoint>, started: Instant) -> InFlight {
        endpoint.health().begin_request();
        InFlight {
            endpoint: Rc::clone(endpoint),
            started,
        }
    }

    /// Records that the response headers have arrived.
    pub fn note_response(&self) {
        let now = time::now();
        self.endpoint.note_latency(now - self.started, now);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.endpoint.health().end_request();
    }
}

/// The failed requests that still count, in the order of their failures.
#[derive(Debug, Default)]
pub(super) struct RecentFailures(RefCell<VecDeque<InFlight>>);

impl RecentFailures {
    pub(super) fn add(&self, request: InFlight, now: Instant) {
        let elapsed = now - request.started;
        request
            .endpoint
            .note_latency(elapsed.max(FAILURE_TIME), now);
        if elapsed < FAILURE_TIME {
            self.0.borrow_mut().push_back(request);
        }
    }

    pub(super) fn expire(&self, now: Instant) {
        let mut failures = self.0.borrow_mut();
        while (failures.front()).is_some_and(|oldest| oldest.started + FAILURE_TIME <= now) {
            failures.pop_front();
        }
    }
}
