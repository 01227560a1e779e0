//! The responses of a trial's two groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::outcome::{Outcome, Outcomes};

/// The number of routes that one worker tells apart. It adds as many again if they have bad responses.
pub const ROUTES_MAX: usize = 50;
/// The number of cohorts that one worker tells apart. Further ones are merged by route.
const COHORTS_MAX: usize = 50;
/// The number of sets into which the cookies are divided, and likewise the addresses.
const CLIENT_SETS: u32 = 16;
/// The factor by which the trial's group may exceed the control group among many users, who may retry failures.
const IMBALANCE_MAX: u64 = 8;

/// The place of a request in a trial's counts.
#[derive(Debug)]
pub struct Seat {
    /// The group.
    pub group: Group,
    /// The route's name.
    pub route: String,
    /// The method, the host and the masked path.
    pub cohort: String,
    /// The random number in the client's cookie.
    pub client: Option<u32>,
    /// The hash of the client's address.
    pub address: u32,
    /// Whether the group comes from a cookie or a session. The client may then have drawn until it
    /// got that group.
    pub is_pinned: bool,
}

/// A group of requests. Its number is its index in the pairs of counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// The requests that get the change.
    Trial = 0,
    /// The requests that get the current revision.
    Control = 1,
}

/// The result of a request: the status of an error or a redirect, or one of the constants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Response(pub u16);

impl Response {
    /// A success in time.
    pub const GOOD: Response = Response(0);
    /// A success whose headers were late.
    pub const LATE: Response = Response(1);
    /// No headers so far, or none before the client left.
    pub const MISSING: Response = Response(2);
    /// A panic, or a body that broke off.
    pub const BROKEN: Response = Response(3);
    /// A connection that has ended before its first request.
    pub const UNCONNECTED: Response = Response(4);
    /// A request whose port is no longer open.
    pub const REFUSED: Response = Response(5);

    /// Classifies a response by its status.
    pub fn of(status: u16, is_late: bool) -> Response {
        match (status, is_late) {
            (..300 | 304, false) => Response::GOOD,
            (..300 | 304, true) => Response::LATE,
            _ => Response(status),
        }
    }

    /// Returns the status of an error or a redirect.
    pub fn status(self) -> Option<u16> {
        (self.0 >= 300).then_some(self.0)
    }

    /// Returns the class, unless the response is good.
    pub fn class(self) -> Option<Class> {
        match self {
            Response::GOOD => None,
            Response::LATE | Response::MISSING => Some(Class::Slow),
            Response(300..400) => Some(Class::Redirect),
            Response(400..500) => Some(Class::ClientError),
            _ => Some(Class::ServerError),
        }
    }
}

/// The kinds of bad responses, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A 5xx status, a panic or a broken body.
    ServerError,
    /// A 4xx status.
    ClientError,
    /// A 3xx status other than 304.
    Redirect,
    /// No headers in time.
    Slow,
}

/// The number of requests with each result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counts(BTreeMap<Response, i64>);

impl Counts {
    /// Adds requests, or removes them if `count` is negative.
    pub fn add(&mut self, response: Response, count: i64) {
        let sum = self.0.entry(response).or_default();
        *sum = sum.saturating_add(count);
    }

    /// Returns the results with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (Response, u64)> {
        let all = self.0.iter();
        all.filter_map(|(response, count)| Some((*response, u64::try_from(*count).ok()?)))
    }

    /// Returns the number of requests whose result satisfies `is_wanted`.
    pub fn sum(&self, is_wanted: impl Fn(Response) -> bool) -> u64 {
        let wanted = self.iter().filter(|(response, _)| is_wanted(*response));
        wanted.fold(0, |sum, (_, count)| sum.saturating_add(count))
    }

    /// Returns the number of all requests.
    pub fn requests(&self) -> u64 {
        self.sum(|_| true)
    }
}

impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        for (response, count) in &other.0 {
            self.add(*response, *count);
        }
    }
}

/// The counts of both groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The responses of each [`Group`].
    pub groups: [Counts; 2],
    /// The same for each route, if there is room for it.
    pub routes: BTreeMap<String, [Counts; 2]>,
    /// The outcomes of each cohort. A key is the route's name, a space, and the cohort.
    #[serde(default)]
    pub cohorts: BTreeMap<String, [Outcomes; 2]>,
    /// The part of these counts for each set of clients with a cookie.
    #[serde(default)]
    pub clients: BTreeMap<u32, Tally>,
    /// The part of these counts for each set of addresses.
    #[serde(default)]
    pub addresses: BTreeMap<u32, AddressCounts>,
    /// The hashes of each worker's first two addresses, which show whether there are several.
    #[serde(default)]
    pub senders: BTreeSet<u32>,
}

/// The counts of one set of addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressCounts {
    /// The requests whose group was random.
    drawn: Tally,
    /// The requests whose group came from a cookie or a session.
    pinned: Tally,
}

impl Tally {
    /// Counts a request in all lists. It no longer counts as `earlier`.
    pub fn note_outcome(&mut self, seat: &Seat, earlier: Option<Outcome>, now: Outcome) {
        let keys = [
            (format!("{} {}", seat.route, seat.cohort), COHORTS_MAX),
            (format!("{} ", seat.route), 2 * COHORTS_MAX),
        ];
        let key = keys
            .into_iter()
            .find(|(key, room)| self.cohorts.len() < *room || self.cohorts.contains_key(key));
        let count = |tally: &mut Tally| {
            tally.note(
                seat.group,
                &seat.route,
                earlier.map(|outcome| outcome.response),
                now.response,
            );
            if let Some((key, _)) = &key {
                let outcomes =
                    &mut tally.cohorts.entry(key.clone()).or_default()[seat.group as usize];
                earlier
                    .into_iter()
                    .for_each(|outcome| outcomes.add(outcome, -1));
                outcomes.add(now, 1);
            }
        };
        count(self);
        if let Some(client) = seat.client {
            count(self.clients.entry(client % CLIENT_SETS).or_default());
        }
        let of_address = self
            .addresses
            .entry(seat.address % CLIENT_SETS)
            .or_default();
        count(if seat.is_pinned {
            &mut of_address.pinned
        } else {
            &mut of_address.drawn
        });
        if self.senders.len() < 2 {
            self.senders.insert(seat.address);
        }
    }

    /// Returns the counts without each set of cookies or addresses in turn. A verdict must hold for
    /// all of them, so that no client can decide it by sending its requests to one group.
    ///
    /// Requests with a random group always count, because they reach both groups alike.
    pub fn without_each_client(&self) -> impl Iterator<Item = Tally> {
        let pinned = self.separate_addresses().map(|set| &set.pinned);
        let parts = Vec::from_iter(self.clients.values().chain(pinned));
        // Nor can a client hide the trial's failures behind its own.
        let failures = |tally: &Tally| {
            tally.groups[Group::Control as usize].sum(|response| response != Response::GOOD)
        };
        let loudest = parts.iter().max_by_key(|part| failures(part));
        let mut all = self.totals();
        if let Some(part) = loudest.filter(|part| 2 * failures(part) > failures(self)) {
            all.remove(part, Group::Control);
        }
        all.without_each(parts)
    }

    /// Works like [`Tally::without_each_client`], but first removes all requests of the busiest set
    /// of addresses, whose flood could hide the failures of the others. Returns nothing if there is
    /// only one address.
    pub fn without_busiest_address(&self) -> impl Iterator<Item = Tally> {
        let mut sets = Vec::from_iter(self.separate_addresses());
        sets.sort_by_cached_key(|set| {
            let groups = set.drawn.groups.iter().chain(&set.pinned.groups);
            groups.map(Counts::requests).fold(0, u64::saturating_add)
        });
        let rests = sets.pop().map(|busiest| {
            let mut others = self.totals();
            for group in [Group::Trial, Group::Control] {
                others.remove(&busiest.drawn, group);
                others.remove(&busiest.pinned, group);
            }
            let pinned = sets.iter().map(|set| &set.pinned);
            others.without_each(self.clients.values().chain(pinned).collect())
        });
        rests.into_iter().flatten()
    }

    /// Returns counts in which an address is not left out if it may be a load balancer, or `None` if
    /// there is no such address.
    ///
    /// A balancer's users are in both groups. It also hides them, so that the other addresses have
    /// sent fewer than `evidence` requests of the trial's group with a cookie or a session.
    pub fn trusting_balancer(&self, evidence: u64) -> Option<Tally> {
        let pinned = |set: &AddressCounts| set.pinned.groups.each_ref().map(Counts::requests);
        let all = self.addresses.values().map(|set| pinned(set)[0]);
        let all = all.fold(0, u64::saturating_add);
        let (balancer, _) = self.addresses.iter().find(|(_, set)| {
            let [trial, control] = pinned(set);
            trial > all / 2 && all - trial < evidence && control >= trial / IMBALANCE_MAX
        })?;
        let mut tally = self.clone();
        tally.addresses.remove(balancer);
        Some(tally)
    }

    /// Returns the sets of addresses, unless one address has sent all requests. That one is a load
    /// balancer or the only user, and there is no other evidence.
    fn separate_addresses(&self) -> impl Iterator<Item = &AddressCounts> {
        self.addresses.values().filter(|_| self.senders.len() > 1)
    }

    /// Returns the counts without their parts.
    fn totals(&self) -> Tally {
        Tally {
            groups: self.groups.clone(),
            routes: self.routes.clone(),
            cohorts: self.cohorts.clone(),
            ..Tally::default()
        }
    }

    /// Returns these counts, and then the counts without the trial group of each part.
    fn without_each(self, mut parts: Vec<&Tally>) -> impl Iterator<Item = Tally> {
        parts.retain(|part| part.groups[Group::Trial as usize].requests() > 0);
        let parts = [None].into_iter().chain(parts.into_iter().map(Some));
        parts.map(move |part| {
            let mut rest = self.clone();
            if let Some(part) = part {
                rest.remove(part, Group::Trial);
            }
            rest
        })
    }

    fn remove(&mut self, part: &Tally, group: Group) {
        let index = group as usize;
        let routes = self
            .routes
            .iter_mut()
            .filter_map(|(route, own)| Some((own, part.routes.get(route)?)));
        for (own, other) in routes.chain([(&mut self.groups, &part.groups)]) {
            other[index]
                .iter()
                .for_each(|(response, count)| own[index].add(response, -count.cast_signed()));
        }
        for (cohort, own) in &mut self.cohorts {
            for (outcome, count) in part
                .cohorts
                .get(cohort)
                .into_iter()
                .flat_map(|other| other[index].iter())
            {
                own[index].add(outcome, -count.cast_signed());
            }
        }
    }

    /// Counts a request. It no longer counts as `earlier`, if it had a result before.
    pub fn note(&mut self, group: Group, route: &str, earlier: Option<Response>, now: Response) {
        let count = |groups: &mut [Counts; 2]| {
            let counts = &mut groups[group as usize];
            earlier.into_iter().for_each(|it| counts.add(it, -1));
            counts.add(now, 1);
        };
        count(&mut self.groups);
        let room = ROUTES_MAX * if now == Response::GOOD { 1 } else { 2 };
        if let Some(groups) = self.routes.get_mut(route) {
            count(groups);
        } else if self.routes.len() < room {
            count(self.routes.entry(route.to_owned()).or_default());
        }
    }
}

impl AddAssign<&Tally> for Tally {
    fn add_assign(&mut self, other: &Tally) {
        let add = |own: &mut [Counts; 2], other: &[Counts; 2]| {
            own.iter_mut()
                .zip(other)
                .for_each(|(own, other)| *own += other);
        };
        add(&mut self.groups, &other.groups);
        for (cohort, groups) in &other.cohorts {
            let own = self.cohorts.entry(cohort.clone()).or_default();
            own.iter_mut()
                .zip(groups)
                .for_each(|(own, other)| *own += other);
        }
        for (set, tally) in &other.clients {
            *self.clients.entry(*set).or_default() += tally;
        }
        for (set, counts) in &other.addresses {
            let own = self.addresses.entry(*set).or_default();
            own.drawn += &counts.drawn;
            own.pinned += &counts.pinned;
        }
        self.senders.extend(&other.senders);
        for (route, groups) in &other.routes {
            add(self.routes.entry(route.clone()).or_default(), groups);
        }
    }
}
