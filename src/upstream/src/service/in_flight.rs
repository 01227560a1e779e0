//! Counts the requests in flight at each endpoint, for balancing and for the watch on overload.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_model::spec::BalancingPolicy;
use raftgate_table::Service;

use crate::endpoint::Endpoint;

/// The further time for which a failed request counts. Otherwise an endpoint that fails quickly would look
/// like the least loaded one.
const FAILURE_TIME: Duration = Duration::from_secs(1);

/// A request that counts against an endpoint until this value is dropped.
#[derive(Debug)]
pub struct InFlight {
    endpoint: Rc<Endpoint>,
    /// The number of requests that were in flight before this one.
    found: u32,
}

impl InFlight {
    /// Counts a request against `endpoint`.
    #[inline]
    pub fn new(endpoint: &Rc<Endpoint>) -> InFlight {
        InFlight {
            found: endpoint.health().begin_request(),
            endpoint: Rc::clone(endpoint),
        }
    }

    /// Records that the response headers have arrived after `seconds`.
    #[inline]
    pub fn note_response(&self, service: &Service, seconds: f64) {
        self.endpoint.health().note_time(self.found, seconds);
        if service.spec.balancing_policy() == BalancingPolicy::PeakEwma {
            self.endpoint
                .note_latency(Duration::from_secs_f64(seconds), time::now());
        }
    }
}

impl Drop for InFlight {
    #[inline]
    fn drop(&mut self) {
        self.endpoint.health().end_request();
    }
}

/// The failed requests that still count, each with its end.
#[derive(Debug, Default)]
pub(super) struct RecentFailures(RefCell<VecDeque<(InFlight, Instant)>>);

impl RecentFailures {
    pub(super) fn add(&self, request: InFlight, elapsed: Duration, now: Instant) {
        request
            .endpoint
            .note_latency(elapsed.max(FAILURE_TIME), now);
        self.0.borrow_mut().push_back((request, now + FAILURE_TIME));
    }

    pub(super) fn expire(&self, now: Instant) {
        let mut failures = self.0.borrow_mut();
        while failures.pop_front_if(|(_, end)| *end <= now).is_some() {}
    }
}
