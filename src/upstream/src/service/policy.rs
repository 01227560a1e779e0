//! Chooses an endpoint by a service's balancing policy, and finds the endpoint of a session.
//!
//! A policy chooses only among usable endpoints. If there are none, the fallbacks of the plain round
//! robin apply.

use std::cell::LazyCell;
use std::rc::Rc;
use std::time::Instant;

use itertools::Itertools as _;
use raftgate_base::time;
use raftgate_model::spec::{self, BalancingPolicy, LoadBalancing};

use super::runtime::{Runtime, gets_requests, is_in};
use crate::balance::{Load, Rendezvous, slow_start_share};
use crate::endpoint::Endpoint;

/// The number of random picks in search of a usable endpoint. After that, all are scanned.
const PICKS_MAX: usize = 8;
/// The numbers of other endpoints that `LeastOpen` compares, without and with a capacity.
const COMPARED: usize = 3;
const COMPARED_AT_CAPACITY: usize = 64;
/// The maximum number of round-robin turns that starting endpoints can pass on.
pub(super) const TURNS_MAX: usize = 32;

/// The endpoints of one priority that have a weight.
#[derive(Debug)]
pub(super) struct Tier {
    pub(super) indexes: Vec<usize>,
    /// The sum of the weights up to and including each endpoint.
    ends: Vec<u64>,
    rendezvous: Rendezvous,
}

impl Tier {
    /// Draws a place in `indexes` by weight. Returns `None` if there is none but `except`.
    fn draw(&self, except: Option<usize>) -> Option<usize> {
        let start_of = |place: usize| place.checked_sub(1).map_or(0, |before| self.ends[before]);
        let (start, end) = except.map_or((0, 0), |place| (start_of(place), self.ends[place]));
        let total = self.ends.last()? - (end - start);
        let point = fastrand::u64(..=total.checked_sub(1)?);
        let point = if point < start {
            point
        } else {
            point + end - start
        };
        Some(self.ends.partition_point(|end| *end <= point))
    }
}

impl Runtime {
    /// Groups the endpoints by priority, best first. Endpoints in reserve are omitted.
    pub(super) fn group_by_priority(&self) -> Vec<Tier> {
        let listed = (0..self.endpoints.len()).filter(|&index| {
            self.weights[index] > 0 && self.priorities[index] != spec::Endpoint::RESERVE
        });
        let groups = listed.into_group_map_by(|&index| self.priorities[index]);
        groups
            .into_iter()
            .sorted()
            .map(|(_, indexes)| self.tier_of(indexes))
            .collect()
    }

    pub(super) fn tier_of(&self, indexes: Vec<usize>) -> Tier {
        let member = |&index: &usize| (index, self.weights[index], self.endpoints[index].hash());
        let add_weight = |sum: &mut u64, &index: &usize| {
            *sum += u64::from(self.weights[index]);
            Some(*sum)
        };
        Tier {
            rendezvous: Rendezvous::new(indexes.iter().map(member)),
            ends: indexes.iter().scan(0, add_weight).collect(),
            indexes,
        }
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
            BalancingPolicy::LeastOpen | BalancingPolicy::RoundRobin if tried.is_empty() => self
                .next_turn(settings, now)
                .map(|turn| self.least_open(turn, None)),
            BalancingPolicy::LeastOpen
            | BalancingPolicy::RoundRobin
            | BalancingPolicy::ConsistentHash => None,
            BalancingPolicy::LeastRequest | BalancingPolicy::PeakEwma => {
                let is_candidate = self.candidates(tried);
                let mut tiers = self.tiers.iter();
                tiers.find_map(|tier| self.better_of_two(tier, settings, &is_candidate, now))
            }
        };
        index.map(|index| Rc::clone(&self.endpoints[index]))
    }

    /// Returns the endpoint whose `turn` it is, unless the policy is `LeastOpen` and a later one has fewer requests in
    /// flight. `zone` limits the choice.
    #[inline]
    pub(super) fn least_open(&self, turn: usize, zone: Option<&Tier>) -> usize {
        let is_idle =
            self.endpoints.len() == 1 || self.endpoints[turn].health().requests_in_flight() == 0;
        if is_idle || self.service.spec.balancing_policy() != BalancingPolicy::LeastOpen {
            return turn;
        }
        self.less_open_than(turn, zone)
    }

    fn less_open_than(&self, turn: usize, zone: Option<&Tier>) -> usize {
        let spec = &self.service.spec;
        let load = |index: usize| Load {
            requests: self.endpoints[index].health().requests_in_flight(),
            weight: self.weights[index].into(),
            latency: None,
        };
        let is_candidate = |index: &usize| {
            self.weights[*index] > 0
                && self.priorities[*index] == self.priorities[turn]
                && !self.endpoints[*index].is_excluded()
                && zone.is_none_or(|zone| zone.indexes.binary_search(index).is_ok())
                && spec.load_balancing.as_ref().is_none_or(|settings| {
                    settings.slow_start.is_none() || self.is_admitted(*index, settings, time::now())
                })
        };
        // At its capacity, an endpoint with one request too few has an idle worker.
        let compared = if spec.capacity().is_some() {
            COMPARED_AT_CAPACITY
        } else {
            COMPARED
        };
        let later = (turn + 1..self.endpoints.len()).chain(0..turn);
        let mut best = (turn, load(turn));
        for index in later
            .take(COMPARED_AT_CAPACITY)
            .filter(is_candidate)
            .take(compared)
        {
            let other = load(index);
            if best.1.yields_to(other) {
                best = (index, other);
            }
            if best.1.requests == 0 {
                break;
            }
        }
        best.0
    }

    /// Draws a usable endpoint of a large service by weight, which usually spares a scan of all.
    pub(super) fn draw_among_many(&self, tried: &[Rc<Endpoint>]) -> Option<Rc<Endpoint>> {
        let tier = self.tiers.first().filter(|_| self.is_large())?;
        let places = (0..PICKS_MAX).map_while(|_| tier.draw(None));
        let mut drawn = places.map(|place| &self.endpoints[tier.indexes[place]]);
        drawn
            .find(|endpoint| !endpoint.is_excluded() && !is_in(endpoint, tried))
            .cloned()
    }

    /// Returns a test for the indexes of usable endpoints that are not in `tried`.
    pub(super) fn candidates(&self, tried: &[Rc<Endpoint>]) -> impl Fn(usize) -> bool {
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

    /// Returns the share of its weight that an endpoint has, which is below 1 while it starts.
    pub(super) fn share(&self, index: usize, settings: &LoadBalancing, now: Instant) -> f64 {
        let Some(slow_start) = settings.slow_start else {
            return 1.0;
        };
        let endpoint = &self.endpoints[index];
        let added = self.starts.added.get(&*endpoint.id().address);
        let of_cluster = added.map(|added| now.saturating_duration_since(*added));
        let ages = endpoint
            .health()
            .time_in_use(now)
            .into_iter()
            .chain(of_cluster);
        ages.min()
            .map_or(1.0, |age| slow_start_share(age, slow_start))
    }

    /// Returns false for a starting endpoint, as often as its weight is reduced.
    pub(super) fn is_admitted(&self, index: usize, settings: &LoadBalancing, now: Instant) -> bool {
        settings.slow_start.is_none() || fastrand::f64() < self.share(index, settings, now)
    }

    fn next_turn(&mut self, settings: &LoadBalancing, now: Instant) -> Option<usize> {
        (0..TURNS_MAX).find_map(|_| {
            let index = self.robin.pick()?;
            let is_usable = self.is_usable(&self.endpoints[index], || self.is_panic());
            (is_usable && self.is_admitted(index, settings, now)).then_some(index)
        })
    }

    pub(super) fn better_of_two(
        &self,
        tier: &Tier,
        settings: &LoadBalancing,
        is_usable: impl Fn(usize) -> bool,
        now: Instant,
    ) -> Option<usize> {
        let weight =
            |index: usize| f64::from(self.weights[index]) * self.share(index, settings, now);
        let draw = |except: Option<usize>| {
            let mut draws = (0..PICKS_MAX).map_while(|_| tier.draw(except));
            let drawn = draws.find(|&place| {
                is_usable(tier.indexes[place])
                    && self.is_admitted(tier.indexes[place], settings, now)
            });
            drawn.or_else(|| {
                // Each usable endpoint replaces the choice in proportion to its weight.
                let mut total = 0.0;
                let places = (0..tier.indexes.len())
                    .filter(|&place| Some(place) != except && is_usable(tier.indexes[place]));
                places.fold(None, |chosen, place| {
                    let own = weight(tier.indexes[place]);
                    total += own;
                    if fastrand::f64() * total <= own {
                        Some(place)
                    } else {
                        chosen
                    }
                })
            })
        };
        let place = draw(None)?;
        let first = tier.indexes[place];
        let load = |index: usize| Load {
            requests: self.endpoints[index].health().requests_in_flight(),
            weight: weight(index),
            latency: (settings.policy == BalancingPolicy::PeakEwma)
                .then(|| self.endpoints[index].latency(now))
                .flatten(),
        };
        let second = draw(Some(place)).map(|place| tier.indexes[place]);
        Some(
            second
                .filter(|&second| load(first).yields_to(load(second)))
                .unwrap_or(first),
        )
    }
}
