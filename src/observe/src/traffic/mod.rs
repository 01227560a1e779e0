//! The recent traffic of this node, for the console and `raftgate top`.
//!
//! Requests only count their [`durations`] for it. [`Metrics::sample_traffic`] reads the counters of the metrics, and
//! adds their increase to rings: one for the node, and one for each pair of route and service.
//! Nothing is stored on disk, so a restart leaves a gap.

mod counts;
pub(super) mod durations;
mod ring;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::{MutexGuard, PoisonError};

use itertools::Itertools as _;
use raftgate_model::Timestamp;
use serde::{Deserialize, Serialize};

pub(super) use self::counts::Buckets;
use self::counts::Slot;
pub use self::counts::{BUCKET_BOUNDS, Counts};
pub use self::ring::Range;

use self::ring::Ring;
use super::Metrics;

/// The maximum number of pairs that have a ring, which needs 18 KB, and up to 60 KB after a busy day.
const PAIRS_MAX: usize = 1_000;
/// The time without requests after which a pair can lose its ring to another, in seconds.
const IDLE_SECONDS: u64 = 300;
/// The number of the shortest slots that count as the present. The last one is incomplete.
const RECENT_SLOTS: usize = 4;
/// The share of 5xx responses above which a route counts as failing.
pub const FAILING_SHARE: f64 = 0.02;
/// The time without a failing slot after which a failure has ended, in seconds.
const RECOVERY_SECONDS: u64 = 60;

/// A route with one of its services. The service is empty for requests that reached none.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pair {
    /// The route's kind.
    pub kind: String,
    /// The route's name.
    pub route: String,
    /// The service's name.
    pub service: String,
}

/// A choice of requests by their route and service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteFilter {
    /// The route's name, or `None` for any.
    pub route: Option<String>,
    /// The service's name, or `None` for any.
    pub service: Option<String>,
    /// The name prefixes of the routes that the client may see, if it has a scope.
    pub prefixes: Option<Vec<String>>,
}

impl RouteFilter {
    /// Returns true if the filter selects the requests of this route to this service.
    pub fn matches(&self, route: &str, service: &str) -> bool {
        let owns = |prefixes: &Vec<String>| prefixes.iter().any(|it| route.starts_with(it));
        self.route.as_ref().is_none_or(|it| it == route)
            && self.service.as_ref().is_none_or(|it| it == service)
            && self.prefixes.as_ref().is_none_or(owns)
    }

    /// Returns true if all requests match, including those without a route.
    pub fn is_all(&self) -> bool {
        *self == RouteFilter::default()
    }
}

/// The requests of the last 30 to 40 seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RecentTraffic {
    /// The sum of all requests.
    pub all: Counts,
    /// The pairs that had requests.
    pub pairs: Vec<RecentPair>,
}

/// The recent requests of one pair.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecentPair {
    pub pair: Pair,
    pub counts: Counts,
    /// The Unix time of the slot in which the current failure began.
    pub failing_since: Option<u64>,
    /// The Unix time of the latest sample that had requests but no 5xx response.
    #[serde(default)]
    pub succeeded_at: u64,
}

/// The rings of a node.
#[derive(Debug, Default)]
pub struct Traffic {
    sampled_at: Option<Timestamp>,
    /// The milliseconds of each slot that samples have covered.
    covered: Ring<u32>,
    all: Ring<Slot>,
    seen_durations: Buckets,
    pairs: HashMap<Pair, PairHistory>,
    /// The connections of TCP and TLS routes since the latest sample.
    connections: HashMap<Pair, Counts>,
}

#[derive(Debug, Default)]
struct PairHistory {
    ring: Ring<Slot>,
    /// The Unix times of the first and the latest slot of a failure.
    failure: Option<(u64, u64)>,
    succeeded_at: u64,
}

impl PairHistory {
    fn add(&mut self, at: u64, counts: Counts) {
        if counts.errors() == 0 && counts.requests() > 0 {
            self.succeeded_at = at;
        }
        self.ring.add(at, counts.into());
        self.failure
            .take_if(|(_, latest)| at.abs_diff(*latest) > RECOVERY_SECONDS);
        if Counts::from(self.ring.get(Range::FiveMinutes, at)).error_share() > FAILING_SHARE {
            let start = at - at % Range::FiveMinutes.step();
            self.failure.get_or_insert((start, start)).1 = start;
        }
    }
}

impl Metrics {
    /// Records the duration of a request for the whole node.
    #[inline]
    pub fn observe_request(&self, seconds: f64) {
        self.request_duration.observe(seconds);
        self.durations.add(seconds);
    }

    /// Counts a new connection for its route, with the status that a request would have had. The
    /// node's own figures include only requests.
    pub fn note_connection(&self, pair: Pair, status: &str) {
        let mut traffic = self.traffic.lock().unwrap_or_else(PoisonError::into_inner);
        traffic
            .connections
            .entry(pair)
            .or_default()
            .add_status(status, 1);
    }

    /// Adds the requests since the previous sample to the rings, and returns the rings.
    pub fn sample_traffic(&self, now: Timestamp) -> MutexGuard<'_, Traffic> {
        let mut traffic = self.traffic.lock().unwrap_or_else(PoisonError::into_inner);
        // A thread that read the clock later may have got the lock first.
        let now = now.max(traffic.sample_near(now).unwrap_or(now));
        let previous = traffic.sampled_at.replace(now).unwrap_or(now).min(now);
        // There is a sample just after the start of each slot, so the middle is in the right one.
        let at = previous.0.midpoint(now.0) / 1000;
        let millis = u32::try_from(now.0 - previous.0).unwrap_or(0);
        traffic.covered.add(at, millis);
        let mut increases = self.take_increases();
        let mut all = Counts::default();
        increases.iter().for_each(|(_, counts)| all += counts);
        // Unlike those of the routes, this histogram includes the requests without a service.
        all = all.with_buckets(Buckets::default());
        all.add_durations(&self.request_duration, &mut traffic.seen_durations);
        all.durations = self.durations.take();
        traffic.all.add(at, all.into());
        increases.extend(traffic.connections.drain());
        traffic.add_pairs(at, increases);
        traffic
    }

    /// Returns the rings, after a new sample unless there is one from the last second.
    pub fn traffic_at(&self, now: Timestamp) -> MutexGuard<'_, Traffic> {
        let traffic = self.traffic.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = Some(traffic).filter(|it| it.sample_near(now).is_some());
        fresh.unwrap_or_else(|| self.sample_traffic(now))
    }
}

impl Traffic {
    /// Returns the time of the latest sample, if it is less than a second from `now`.
    fn sample_near(&self, now: Timestamp) -> Option<Timestamp> {
        self.sampled_at.filter(|at| at.0.abs_diff(now.0) < 1000)
    }

    fn add_pairs(&mut self, at: u64, increases: Vec<(Pair, Counts)>) {
        let mut new = Vec::new();
        for (pair, counts) in increases {
            match self.pairs.get_mut(&pair) {
                Some(history) => history.add(at, counts),
                None if pair.route.is_empty() => {}
                None => new.push((pair, counts)),
            }
        }
        let lacking = (self.pairs.len() + new.len()).saturating_sub(PAIRS_MAX);
        let ages = self.pairs.iter().map(|(pair, it)| (it.ring.newest, pair));
        let idle = ages.filter(|(newest, _)| at.abs_diff(*newest) > IDLE_SECONDS);
        let longest_idle = idle.k_smallest_by_key(lacking, |(newest, _)| *newest);
        for pair in longest_idle.map(|(_, pair)| pair.clone()).collect_vec() {
            self.pairs.remove(&pair);
        }
        let failing = new.iter().filter(|(_, it)| it.errors() > 0).count();
        self.remove_quietest((self.pairs.len() + failing).saturating_sub(PAIRS_MAX), at);
        new.sort_by_key(|(_, counts)| std::cmp::Reverse((counts.errors(), counts.requests())));
        for (pair, counts) in new.into_iter().take(PAIRS_MAX - self.pairs.len()) {
            self.pairs.entry(pair).or_default().add(at, counts);
        }
    }

    /// Makes room for pairs with errors, so that busy healthy routes cannot hide a failure.
    fn remove_quietest(&mut self, count: usize, at: u64) {
        let healthy = self.pairs.iter().filter(|(_, it)| it.failure.is_none());
        let quietest = healthy.k_smallest_by_key(count, |(_, it)| {
            Counts::from(it.ring.get(Range::Day, at)).requests()
        });
        for pair in quietest.map(|(pair, _)| pair.clone()).collect_vec() {
            self.pairs.remove(&pair);
        }
    }

    fn now(&self) -> u64 {
        self.sampled_at.map_or(0, |at| at.0 / 1000)
    }

    /// Returns the requests up to the latest sample.
    pub fn recent(&self) -> RecentTraffic {
        let range = Range::FiveMinutes;
        let starts = || range.starts(self.now()).rev().take(RECENT_SLOTS);
        let covered = starts().map(|at| u64::from(self.covered.get(range, at)));
        let millis = covered.sum();
        let sum = |ring: &Ring<Slot>| {
            let mut counts = Counts::default();
            starts().for_each(|at| counts += &Counts::from(ring.get(range, at)));
            Counts { millis, ..counts }
        };
        let pairs = self.pairs.iter().filter_map(|(pair, history)| {
            let counts = sum(&history.ring);
            (counts.requests() > 0).then(|| RecentPair {
                pair: pair.clone(),
                counts,
                succeeded_at: history.succeeded_at,
                failing_since: history.failure.map(|(first, _)| first),
            })
        });
        RecentTraffic {
            all: sum(&self.all),
            pairs: pairs.collect(),
        }
    }

    /// Returns the Unix time and the matching requests of each slot in which the node was running.
    pub fn series(&self, filter: &RouteFilter, range: Range) -> Vec<(u64, Counts)> {
        let matching = self.pairs.iter();
        let matching = matching.filter(|(pair, _)| filter.matches(&pair.route, &pair.service));
        let rings: Vec<_> = match filter.is_all() {
            true => vec![&self.all],
            false => matching.map(|(_, history)| &history.ring).collect(),
        };
        let slots = range.starts(self.now()).map(|at| {
            let mut counts = Counts {
                millis: self.covered.get(range, at).into(),
                ..Counts::default()
            };
            for ring in &rings {
                counts += &Counts::from(ring.get(range, at));
            }
            (at, counts)
        });
        slots.filter(|(_, counts)| counts.millis > 0).collect()
    }
}
