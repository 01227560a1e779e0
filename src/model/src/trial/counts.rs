//! The responses of a trial's two groups.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// The maximum number of routes whose bad responses one worker tells apart.
const ROUTES_MAX: usize = 50;

/// A group of requests. Its number is its index in the pairs of counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// The requests that get the change.
    Trial = 0,
    /// Equally many requests that get the current revision.
    Control = 1,
}

/// The result of a request: the status of an error or a redirect, or one of the constants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The bad responses of each route in the trial group, minus those in the control group.
    pub excess: BTreeMap<String, Counts>,
}

impl Tally {
    /// Counts a request. It no longer counts as `earlier`, if it had a result before.
    pub fn note(&mut self, group: Group, route: &str, earlier: Option<Response>, now: Response) {
        let changes = earlier.map(|it| (it, -1)).into_iter().chain([(now, 1)]);
        for (response, count) in changes {
            self.groups[group as usize].add(response, count);
            let has_room = || self.excess.len() < ROUTES_MAX || self.excess.contains_key(route);
            if response != Response::GOOD && has_room() {
                let excess = if group == Group::Trial { count } else { -count };
                let of_route = self.excess.entry(route.to_owned()).or_default();
                of_route.add(response, excess);
            }
        }
    }
}

impl AddAssign<&Tally> for Tally {
    fn add_assign(&mut self, other: &Tally) {
        for (own, other) in self.groups.iter_mut().zip(&other.groups) {
            *own += other;
        }
        for (route, counts) in &other.excess {
            *self.excess.entry(route.clone()).or_default() += counts;
        }
    }
}
