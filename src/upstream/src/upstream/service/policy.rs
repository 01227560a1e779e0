//! Chooses an endpoint for a service with `loadBalancing`, and finds the endpoint of a session.
//!
//! A policy chooses only among usable endpoints. If there are none, the fallbacks of the plain round
//! robin apply.

use std::cell::LazyCell;
use std::rc::Rc;
use std::time::Instant;

use itertools::Itertools as _;

use super::runtime::{Runtime, gets_requests, is_in};
use crate::model::spec::{self, BalancingPolicy, LoadBalancing};
use crate::upstream::balance::{Load, Rendezvous, slow_start_share};
use crate::upstream::endpoint::Endpoint;

/// The number of random picks in search of a usable endpoint. After that, all are scanned.
const PICKS_MAX: usize = 8;
/// The maximum number of round-robin turns that starting endpoints can pass on.
const TURNS_MAX: usize = 32;

/// The endpoints of one priority that have a weight.
#[derive(Debug)]
pub(super) struct Tier {
    indexes: Vec<usize>,
    rendezvous: Rendezvous,
}

impl Runtime {
    /// Groups the endpoints by priority, best first. Endpoints in reserve are omitted.
    pub(super) fn group_by_priority(&self) -> Vec<Tier> {
        let listed = (0..self.endpoints.len()).filter(|&index| {
            self.weights[index] > 0 && self.priorities[index] != spec::Endpoint::RESERVE
        });
        let groups = listed.into_group_map_by(|&index| self.priorities[index]);
        let tiers = groups.into_iter().sorted().map(|(_, indexes)| {
            let member =
                |&index: &usize| (index, self.weights[index], self.endpoints[index].hash());
            Tier {
                rendezvous: Rendezvous::new(indexes.iter().map(member)),
                indexes,
            }
        });
        tiers.collect()
    }

    /// Returns the endpoint with this hash, if it can still serve its sessions. Its weight may be 0.
    pub(super) fn pinned(&self, hash: u64) -> Option<Rc<Endpoint>> {
        let index = self.endpoints.iter().position(|it| it.hash() == hash)?;
        let endpoint = &self.endpoints[index];
        let is_listed = self.priorities[index] < spec::Endpoint::UNREADY;
        (is_listed && self.is_usable(endpoint, || self.is_panic())).then(|| Rc::clone(endpoint))
    }

    /// Chooses a usable endpoint that is not in `tried`, for the hash of a request's key.
    pub(super) fn choose_by_key(&self, key: u64, tried: &[Rc<Endpoint>]) -> Option<Rc<Endpoint>> {
        let is_candidate = self.candidates(tried);
        let mut tiers = self.tiers.iter();
        let index = tiers.find_map(|tier| tier.rendezvous.pick(key, &is_candidate))?;
        Some(Rc::clone(&self.endpoints[index]))
    }

    /// Chooses a usable endpoint that is not in `tried`, for a request without a key.
    pub(super) fn choose(
        &mut self,
        settings: &LoadBalancing,
        tried: &[Rc<Endpoint>],
        now: Instant,
    ) -> Option<Rc<Endpoint>> {
        let index = match settings.policy {
            BalancingPolicy::RoundRobin if tried.is_empty() => self.next_turn(settings, now),
            BalancingPolicy::RoundRobin | BalancingPolicy::ConsistentHash => None,
            BalancingPolicy::LeastRequest | BalancingPolicy::PeakEwma => {
                let is_candidate = self.candidates(tried);
                let mut tiers = self.tiers.iter();
                tiers.find_map(|tier| self.better_of_two(tier, settings, &is_candidate, now))
            }
        };
        index.map(|index| Rc::clone(&self.endpoints[index]))
    }

    /// Returns a test for the indexes of usable endpoints that are not in `tried`.
    fn candidates(&self, tried: &[Rc<Endpoint>]) -> impl Fn(usize) -> bool {
        let is_panic = LazyCell::new(|| self.is_panic());
        move |index| {
            let endpoint = &self.endpoints[index];
            self.is_usable(endpoint, || *is_panic) && !is_in(endpoint, tried)
        }
    }

    fn is_usable(&self, endpoint: &Rc<Endpoint>, is_panic: impl FnOnce() -> bool) -> bool {
        !endpoint.is_excluded() || {
            self.probe(endpoint);
            gets_requests(endpoint, is_panic())
        }
    }

    /// Returns false for a starting endpoint, as often as its weight is reduced.
    fn is_admitted(&self, index: usize, settings: &LoadBalancing, now: Instant) -> bool {
        let age = || self.endpoints[index].health().time_in_use(now);
        let starting = settings.slow_start.and_then(|time| Some((age()?, time)));
        starting.is_none_or(|(age, time)| fastrand::f64() < slow_start_share(age, time))
    }

    fn next_turn(&mut self, settings: &LoadBalancing, now: Instant) -> Option<usize> {
        (0..TURNS_MAX).find_map(|_| {
            let index = self.robin.pick()?;
            let is_usable = self.is_usable(&self.endpoints[index], || self.is_panic());
            (is_usable && self.is_admitted(index, settings, now)).then_some(index)
        })
    }

    fn better_of_two(
        &self,
        tier: &Tier,
        settings: &LoadBalancing,
        is_usable: impl Fn(usize) -> bool,
        now: Instant,
    ) -> Option<usize> {
        let random_except = |other: Option<usize>| {
            let count = tier.indexes.len();
            let picks = (0..PICKS_MAX).map(|_| fastrand::usize(..count));
            let mut indexes = picks.chain(0..count).map(|place| tier.indexes[place]);
            indexes.find(|&index| Some(index) != other && is_usable(index))
        };
        let first = random_except(None)?;
        let Some(second) = random_except(Some(first)) else {
            return Some(first);
        };
        let load = |index: usize| Load {
            requests: self.endpoints[index].health().requests_in_flight(),
            weight: self.weights[index],
            latency: (settings.policy == BalancingPolicy::PeakEwma)
                .then(|| self.endpoints[index].latency(now))
                .flatten(),
        };
        let is_first = match [first, second].map(|index| self.is_admitted(index, settings, now)) {
            [one, other] if one != other => one,
            _ => load(first).beats(load(second), fastrand::f64()),
        };
        Some(if is_first { first } else { second })
    }
}
