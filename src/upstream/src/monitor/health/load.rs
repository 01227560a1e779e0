//! An endpoint's requests in flight, and their part in the load of its service.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::EndpointHealth;

impl EndpointHealth {
    /// Counts a request, and returns the number of the others on this node.
    #[inline]
    pub(crate) fn begin_request(&self) -> u32 {
        self.in_flight[0].fetch_add(1, Relaxed)
    }

    #[inline]
    pub(crate) fn end_request(&self) {
        self.in_flight[0].fetch_sub(1, Relaxed);
    }

    /// Returns the requests in flight that this node knows of.
    #[inline]
    pub(crate) fn requests_in_flight(&self) -> u32 {
        self.in_flight[0]
            .load(Relaxed)
            .saturating_add(self.in_flight[1].load(Relaxed))
    }

    /// Records the time of a response whose request has `found` others in flight.
    #[inline]
    pub(crate) fn note_time(&self, found: u32, seconds: f64) {
        if let Some(owner) = &self.owner {
            owner.load.watch.note_response(found, seconds as f32);
        }
    }

    /// Returns true if a check may be late only because the service's workers are all busy. That excuse ends if this
    /// node's own requests get no responses either.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        let pool = self
            .owner
            .as_ref()
            .and_then(|owner| owner.load.known_pool());
        let seems_alive = self.in_flight[0].load(Relaxed) == 0 || self.recent(now).responses > 0;
        seems_alive && pool.is_some_and(|pool| pool.is_saturated())
    }
}
