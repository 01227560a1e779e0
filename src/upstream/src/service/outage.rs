//! Keeps the cost of a request constant while a large service has no endpoint that works.
//!
//! A request tries every endpoint of a small service. For a large one, a worker remembers that all are down, until
//! any endpoint recovers. Requests then try only the few that worked last, and probe some others.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::rc::Rc;

use itertools::Itertools as _;

use super::NoEndpoint;
use super::runtime::{Runtime, is_in};
use crate::endpoint::Endpoint;
use crate::monitor::health::{Exclusion, recoveries};

/// The number of endpoints that one request tries. A service with more is large.
pub(super) const TRIED_MAX: usize = 32;
/// The number of attempts after which a request to a large service takes any usable endpoint.
const BALANCED_MAX: usize = 3;
/// The number of endpoints that a request tries during an outage.
const LAST_RESORTS: usize = 3;
/// The number of endpoints that a request probes during an outage, if their probes are due.
const PROBED_MAX: usize = 8;

/// A worker's knowledge of whether all endpoints of a large service are down.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The index of the endpoint at which the next search or probe starts.
    position: Cell<usize>,
    /// The count of [`recoveries`] at which all endpoints were down.
    seen_at: Cell<Option<u64>>,
    last_resorts: RefCell<Vec<Rc<Endpoint>>>,
}

impl Runtime {
    #[inline]
    pub(super) fn is_large(&self) -> bool {
        self.endpoints.len() > TRIED_MAX
    }

    /// Returns true if the service is large, and all its endpoints are unreachable or unhealthy.
    #[inline]
    pub(super) fn has_outage(&self) -> bool {
        self.is_large() && self.finds_outage()
    }

    fn finds_outage(&self) -> bool {
        let outage = &self.outage;
        let recoveries = Some(recoveries());
        if outage.seen_at.get() == recoveries {
            return true;
        }
        let may_work =
            |index: usize| self.endpoints[index].exclusion() < Some(Exclusion::Unreachable);
        if self.search(may_work).is_some() || self.weighted().next().is_none() || self.is_panic() {
            return false;
        }
        let unreachable = self
            .weighted()
            .filter(|(_, endpoint)| endpoint.exclusion() == Some(Exclusion::Unreachable))
            .map(|(_, endpoint)| (endpoint.health().unreachable_since(), endpoint));
        let latest = unreachable.k_smallest_by_key(LAST_RESORTS, |(since, _)| Reverse(*since));
        outage
            .last_resorts
            .replace(latest.map(|(_, endpoint)| Rc::clone(endpoint)).collect());
        outage.seen_at.set(recoveries);
        true
    }

    /// Returns a usable endpoint for a request that has tried several of a large service. Many are then down, and
    /// the service's balancing would scan all of them for each attempt.
    #[inline]
    pub(super) fn after_failures(&self, tried: &[Rc<Endpoint>]) -> Option<Rc<Endpoint>> {
        if tried.len() < BALANCED_MAX || !self.is_large() {
            return None;
        }
        self.draw_among_many(tried).or_else(|| {
            let best = self.priorities[*self.tiers.first()?.indexes.first()?];
            let index = self.search(|index| {
                let endpoint = &self.endpoints[index];
                self.priorities[index] == best && !endpoint.is_excluded() && !is_in(endpoint, tried)
            })?;
            Some(Rc::clone(&self.endpoints[index]))
        })
    }

    /// Returns the next endpoint with a weight that satisfies `is_wanted`, from where the last search has ended.
    fn search(&self, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let start = self.outage.position.get();
        let mut indexes = (start..self.endpoints.len()).chain(0..start);
        let found = indexes.find(|index| self.weights[*index] > 0 && is_wanted(*index));
        found.inspect(|index| self.outage.position.set(*index))
    }

    /// Returns a last resort during an outage, and prefers one that is not in `tried`.
    #[cold]
    pub(super) fn last_resort(&self, tried: &[Rc<Endpoint>]) -> Result<Rc<Endpoint>, NoEndpoint> {
        if tried.is_empty() {
            self.probe_next();
        }
        let all = self.outage.last_resorts.borrow();
        let chosen = all.iter().find_or_first(|endpoint| !is_in(endpoint, tried));
        chosen.cloned().ok_or(NoEndpoint::Unhealthy)
    }

    pub(super) fn has_untried_last_resort(&self, tried: &[Rc<Endpoint>]) -> bool {
        let all = self.outage.last_resorts.borrow();
        all.iter().any(|endpoint| !is_in(endpoint, tried))
    }

    /// Probes the next few endpoints during an outage.
    pub(super) fn probe_next(&self) {
        for _ in 0..PROBED_MAX {
            let index = (self.outage.position.get() + 1) % self.endpoints.len();
            self.outage.position.set(index);
            if self.weights[index] > 0 {
                self.probe(&self.endpoints[index]);
            }
        }
    }
}
