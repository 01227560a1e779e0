//! The largest callers of the last seconds, and those that a policy with `reportOnly` would have refused.
//!
//! A worker sums its requests in [`PendingCallers`], and passes them on once a second. The node keeps only summaries
//! of the heaviest callers (`heavy`), so the memory does not depend on their number.

mod heavy;
pub mod open;
pub mod unrefused;

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::net::IpAddr;
use std::ops::AddAssign;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use hashbrown::HashTable;
use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_model::Name;
use raftgate_model::spec::client_network;
use serde::{Deserialize, Serialize};

use self::heavy::Heavy;
use crate::{RequestOutcome, RequestResult, RouteFilter};

/// The length of a period, and the number of periods that a report covers, including the current one.
const PERIOD: Duration = Duration::from_secs(5);
const PERIODS: u32 = 3;
/// The time that a report covers at most.
pub const WINDOW: Duration = PERIOD.saturating_mul(PERIODS);
/// The number of callers in a node's report, by each order.
pub const REPORTED_MAX: usize = 1_000;
/// The number of keys from which a worker passes its sums on early.
const PENDING_MAX: usize = 1_024;

/// The kinds of callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum By {
    /// The verified addresses of clients.
    Address,
    /// The authenticated consumers.
    Consumer,
}

/// A caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CallerId {
    /// An IPv4 address, or the first address of an IPv6 /64.
    Address(IpAddr),
    /// An authenticated consumer.
    Consumer(Name),
}

impl By {
    /// Returns the caller of this kind, if the request has one.
    pub fn caller(self, client: IpAddr, consumer: Option<&Name>) -> Option<CallerId> {
        match self {
            By::Address => Some(CallerId::Address(client_network(client))),
            By::Consumer => consumer.cloned().map(CallerId::Consumer),
        }
    }
}

/// The requests of a caller.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct CallerCounts {
    /// The ended requests.
    pub requests: u64,
    /// The ended requests with a 4xx status.
    pub refused: u64,
    /// The ended requests that have failed or were broken off by the gateway or a backend.
    pub failed: u64,
    /// The requests in progress.
    pub open: u64,
    /// The time that backends have needed until their responses.
    pub seconds: f64,
}

impl CallerCounts {
    /// Describes one ended request.
    #[inline]
    pub fn of(outcome: RequestOutcome, seconds: f64) -> CallerCounts {
        CallerCounts {
            requests: 1,
            refused: (outcome.result == RequestResult::Refused).into(),
            failed: matches!(
                outcome.result,
                RequestResult::Failed | RequestResult::Broken
            )
            .into(),
            open: 0,
            seconds,
        }
    }
}

impl AddAssign for CallerCounts {
    #[inline]
    fn add_assign(&mut self, other: CallerCounts) {
        self.requests += other.requests;
        self.refused += other.refused;
        self.failed += other.failed;
        self.open += other.open;
        self.seconds += other.seconds;
    }
}

/// The names of a request's route and service, if it has them.
pub type Way = (Option<Name>, Option<Name>);

fn is_wanted((route, service): &Way, filter: &RouteFilter) -> bool {
    let [route, service] = [route, service].map(|name| name.as_ref().map_or("", Name::as_str));
    filter.matches(route, service)
}

/// The sums of one worker that it has not passed on yet, so that a request needs no lock.
#[derive(Debug, Default)]
pub struct PendingCallers {
    sums: HashTable<Pending>,
    hasher: foldhash::fast::RandomState,
}

#[derive(Debug)]
struct Pending {
    hash: u64,
    way: Way,
    client: IpAddr,
    consumer: Option<Name>,
    counts: CallerCounts,
}

impl PendingCallers {
    /// Counts an ended request of a route and a service. Returns true if the sums must now be passed on.
    #[inline]
    pub fn note(
        &mut self,
        way: [Option<&Name>; 2],
        client: IpAddr,
        consumer: Option<&Name>,
        counts: CallerCounts,
    ) -> bool {
        // Most requests refer to the same copy of a name, whose address is cheaper to hash. Another copy only gets a
        // sum of its own.
        let [route, service] = way.map(|name| name.map_or(0, |name| ptr::from_ref(name).addr()));
        let bits = match client {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => address.to_bits(),
        };
        let of_consumer = consumer.map_or(0, |name| self.hasher.hash_one(name));
        let hash = self.hasher.hash_one((route, service, bits)) ^ of_consumer;
        let is_same = |sum: &Pending| {
            sum.client == client
                && [sum.way.0.as_ref(), sum.way.1.as_ref()] == way
                && sum.consumer.as_ref() == consumer
        };
        if let Some(sum) = self.sums.find_mut(hash, is_same) {
            sum.counts += counts;
            return false;
        }
        let way = way.map(Option::<&Name>::cloned).into();
        let sum = Pending {
            hash,
            way,
            client,
            consumer: consumer.cloned(),
            counts,
        };
        self.sums.insert_unique(hash, sum, |sum| sum.hash);
        self.sums.len() >= PENDING_MAX
    }

    /// Passes the sums on to the node's summaries.
    pub fn flush(&mut self, callers: &Callers, now: Instant) {
        let mut periods = callers.periods.lock();
        periods.retain(|period| now < period.start + WINDOW);
        if self.sums.is_empty() || !callers.is_enabled() {
            return self.sums.clear();
        }
        if periods
            .back()
            .is_none_or(|latest| now >= latest.start + PERIOD)
        {
            periods.push_back(Period::new(now));
        }
        if let Some(period) = periods.back_mut() {
            for sum in self.sums.drain() {
                period.add(sum.way, sum.client, sum.consumer.as_ref(), sum.counts);
            }
        }
    }
}

/// The summaries of one kind of callers.
#[derive(Debug, Default)]
struct Summaries {
    /// A caller that spreads its requests over many routes is heavy only here.
    of_all: Heavy<CallerId, 512>,
    by_way: Heavy<(Way, CallerId), 512>,
}

#[derive(Debug)]
struct Period {
    start: Instant,
    total: CallerCounts,
    totals: Heavy<Way, 512>,
    kinds: [Summaries; 2],
}

impl Period {
    fn new(start: Instant) -> Period {
        Period {
            start,
            total: CallerCounts::default(),
            totals: Heavy::default(),
            kinds: Default::default(),
        }
    }

    fn add(&mut self, way: Way, client: IpAddr, consumer: Option<&Name>, counts: CallerCounts) {
        for by in [By::Address, By::Consumer] {
            if let Some(caller) = by.caller(client, consumer) {
                let summaries = &mut self.kinds[by as usize];
                summaries.by_way.add((way.clone(), caller.clone()), counts);
                summaries.of_all.add(caller, counts);
            }
        }
        self.total += counts;
        self.totals.add(way, counts);
    }
}

/// The callers of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CallerReport {
    /// The time that the counts cover.
    pub seconds: f64,
    /// The requests of all callers.
    pub total: CallerCounts,
    /// The number of requests by which a caller's count for one route and service may be too low.
    pub error: u64,
    /// The largest callers by requests, by time, by errors and by open requests.
    pub callers: Vec<(CallerId, CallerCounts)>,
}

impl CallerReport {
    /// Adds further counts, and keeps only the largest callers.
    pub fn add(
        &mut self,
        total: CallerCounts,
        callers: impl IntoIterator<Item = (CallerId, CallerCounts)>,
    ) {
        self.total += total;
        let mut sums = HashMap::<CallerId, CallerCounts>::new();
        for (caller, counts) in self.callers.drain(..).chain(callers) {
            *sums.entry(caller).or_default() += counts;
        }
        let orders: [fn(&CallerCounts) -> u64; 4] = [
            |counts| counts.requests,
            |counts| counts.seconds.to_bits(),
            |counts| counts.refused + counts.failed,
            |counts| counts.open,
        ];
        for (index, order) in orders.into_iter().enumerate() {
            let largest = sums
                .iter()
                .k_largest_by_key(REPORTED_MAX, |(_, counts)| order(counts));
            let largest = Vec::from_iter(
                largest
                    .filter(|(_, counts)| order(counts) > 0)
                    .map(|(caller, _)| caller.clone()),
            );
            self.callers.extend(
                largest
                    .iter()
                    .filter_map(|caller| sums.remove_entry(caller)),
            );
            if index == 0 {
                self.error += sums
                    .values()
                    .map(|counts| counts.requests)
                    .max()
                    .unwrap_or(0);
            }
        }
    }
}

/// The summaries of a node. It keeps none until they are enabled.
#[derive(Debug, Default)]
pub struct Callers {
    is_enabled: AtomicBool,
    periods: Mutex<VecDeque<Period>>,
}

impl Callers {
    /// Switches the summaries on or off.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
        self.periods.lock().retain(|_| is_enabled);
    }

    /// Returns true if requests are counted.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    /// Returns the callers of the ended requests that match `filter`.
    pub fn report(&self, by: By, filter: &RouteFilter, now: Instant) -> CallerReport {
        let mut report = CallerReport::default();
        let mut total = CallerCounts::default();
        let mut callers = Vec::new();
        for period in self
            .periods
            .lock()
            .iter()
            .filter(|period| now < period.start + WINDOW)
        {
            // A period begins with the sums of the second before it, and lacks those of the current one.
            report.seconds = report
                .seconds
                .max(now.saturating_duration_since(period.start).as_secs_f64())
                .max(1.0);
            let summaries = &period.kinds[by as usize];
            if filter.is_all() {
                total += period.total;
                report.error += summaries.of_all.error();
                callers.extend(
                    summaries
                        .of_all
                        .iter()
                        .map(|(caller, counts)| (caller.clone(), counts)),
                );
            } else {
                let wanted = period
                    .totals
                    .iter()
                    .filter(|(way, _)| is_wanted(way, filter));
                wanted.for_each(|(_, counts)| total += counts);
                report.error += summaries.by_way.error();
                let wanted = summaries
                    .by_way
                    .iter()
                    .filter(|((way, _), _)| is_wanted(way, filter));
                callers.extend(wanted.map(|((_, caller), counts)| (caller.clone(), counts)));
            }
        }
        report.add(total, callers);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Side;

    #[test]
    fn three_scanners_stand_out_among_ten_thousand_addresses_until_their_period_ends() {
        let (callers, mut pending, now) = (
            Callers::default(),
            PendingCallers::default(),
            Instant::now(),
        );
        callers.set_enabled(true);
        let address = |number: u32| IpAddr::from((0x0a00_0000 + number).to_be_bytes());
        let route = Name::new("shop-web").ok();
        for number in 0..20_000 {
            let (way, client, status) = match number % 50 {
                scanner @ 0..3 => ([None, None], scanner, 404),
                _ => ([route.as_ref(), None], 3 + number % 10_000, 200),
            };
            let counts = CallerCounts::of(RequestOutcome::of(status, Side::Client), 0.0);
            if pending.note(way, address(client), None, counts) {
                pending.flush(&callers, now);
            }
        }
        pending.flush(&callers, now);
        let report = callers.report(By::Address, &RouteFilter::default(), now);
        let first = report
            .callers
            .iter()
            .take(3)
            .map(|(caller, counts)| (caller.clone(), counts.refused + report.error >= 400));
        assert!(
            first
                .sorted()
                .eq((0..3).map(|number| (CallerId::Address(address(number)), true)))
        );
        assert!(report.total.requests == 20_000 && report.error <= 20_000 / 250);

        let of_team = RouteFilter {
            prefixes: Some(vec!["shop-".into()]),
            ..RouteFilter::default()
        };
        let report = callers.report(By::Address, &of_team, now);
        assert!(
            report.total.requests == 18_800
                && report.callers.iter().all(|(_, counts)| counts.refused == 0)
        );
        assert_eq!(
            callers
                .report(By::Address, &of_team, now + WINDOW)
                .total
                .requests,
            0
        );
    }
}
