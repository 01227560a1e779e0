//! The 4xx and 5xx responses of the last 40 to 80 seconds, with their origin. The examples
//! come from the kept requests.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::time;
use raftgate_model::{Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::kept::{KeptQuery, KeptRequest};
use super::{CLIENT_LEFT, OVERLOADED, RequestRecords, RequesterFilter, RouteFilter, TailFilter};
use itertools::Itertools as _;

/// The length of one period. It is the longest time that counts as recent traffic.
const PERIOD: Duration = Duration::from_secs(40);
/// The maximum number of groups in a period. Those with 4xx get at most half.
const GROUPS_MAX: usize = 2048;
const EXAMPLES_MAX: usize = 3;

/// The facts that the responses of a group share.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ErrorKind {
    /// The route, and the index of its rule.
    pub rule: Option<(Name, u32)>,
    /// The service.
    pub service: Option<Name>,
    /// The status.
    pub status: u16,
    /// The RFC 9209 type if the gateway has responded, which may be empty. `None` for a backend.
    pub error: Option<&'static str>,
}

/// The part of a [`KeptRequest`] that `/v1/errors` shows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ErrorExample {
    /// The end of the request.
    pub at: Timestamp,
    /// The method, host and path.
    pub request: String,
    /// The last endpoint that was tried, or an empty text.
    pub endpoint: String,
    /// The description of the error, or an empty text.
    pub detail: String,
    /// The duration.
    pub seconds: f64,
}

/// The responses of one kind in one period, as members exchange them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ErrorGroup {
    /// The route's name, or an empty text.
    pub route: String,
    /// The index of the rule.
    pub rule: Option<u32>,
    /// The service's name, or an empty text.
    pub service: String,
    /// The status.
    pub status: u16,
    /// The value of [`ErrorKind::error`].
    pub error: Option<String>,
    /// The number of responses.
    pub count: u64,
    /// The latest requests, newest first.
    pub examples: VecDeque<ErrorExample>,
}

/// The numbers of 4xx and of 5xx responses from each origin.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ErrorOrigins {
    /// The responses of the gateway.
    pub gateway: [u64; 2],
    /// The responses of backends.
    pub backend: [u64; 2],
    /// The part of the gateway's 5xx responses with which an overloaded service has shed load.
    #[serde(default)]
    pub shed: u64,
}

impl std::ops::AddAssign for ErrorOrigins {
    fn add_assign(&mut self, other: ErrorOrigins) {
        self.shed = self.shed.saturating_add(other.shed);
        for class in 0..2 {
            self.gateway[class] = self.gateway[class].saturating_add(other.gateway[class]);
            self.backend[class] = self.backend[class].saturating_add(other.backend[class]);
        }
    }
}

impl ErrorOrigins {
    /// Returns the gateway's part of the 4xx and of the 5xx responses, if there are any.
    pub fn parts_of_gateway(&self) -> [Option<f64>; 2] {
        [0, 1].map(|class| {
            let (own, others) = (self.gateway[class] as f64, self.backend[class] as f64);
            (own + others > 0.0).then(|| own / (own + others))
        })
    }
}

/// The route, rule, service, status and error of an [`ErrorGroup`].
type GroupKey = (String, Option<u32>, String, u16, Option<String>);

#[derive(Debug, Default)]
struct Totals {
    count: u64,
    /// The latest revision that has routed a request.
    revision: Revision,
}

#[derive(Debug, Default)]
pub(super) struct Periods {
    started: Option<Instant>,
    /// The groups of the current period and of the one before.
    groups: [HashMap<ErrorKind, Totals, foldhash::fast::RandomState>; 2],
}

pub(super) type RecentErrors = Mutex<Periods>;

impl RequestRecords {
    fn error_periods(&self, now: Instant) -> MutexGuard<'_, Periods> {
        let mut periods = self.recent_errors.lock();
        let started = *periods.started.get_or_insert(now);
        if now >= started + 2 * PERIOD {
            *periods = Periods {
                started: Some(now),
                ..Periods::default()
            };
        } else if now >= started + PERIOD {
            periods.started = Some(started + PERIOD);
            periods.groups[1] = std::mem::take(&mut periods.groups[0]);
        }
        periods
    }

    /// Counts a request whose counted status is at least 400.
    pub fn note_error_response(&self, kind: ErrorKind, now: Instant, revision: Revision) {
        let groups = &mut self.error_periods(now).groups[0];
        let limit = if kind.status < 500 {
            GROUPS_MAX / 2
        } else {
            GROUPS_MAX
        };
        if groups.len() >= limit && !groups.contains_key(&kind) {
            return;
        }
        let totals = groups.entry(kind).or_default();
        totals.count += 1;
        totals.revision = totals.revision.max(revision);
    }

    /// Returns the latest kept requests of each group.
    fn error_examples(&self, routes: &RouteFilter) -> HashMap<GroupKey, Vec<ErrorExample>> {
        let query = KeptQuery {
            filter: TailFilter {
                routes: routes.clone(),
                host: None,
                statuses: (400, u16::MAX),
                seconds_min: 0.0,
                team: None,
            },
            requester: RequesterFilter::default(),
            millis: 2 * PERIOD.as_millis() as u64,
            limit: GROUPS_MAX * EXAMPLES_MAX,
        };
        let describe = |request: KeptRequest<'_>| {
            let rule = request.rule.map(|(index, _)| index);
            let error = request.fault.error(request.outcome).map(str::to_owned);
            let key = (
                request.route.to_owned(),
                rule,
                request.service.to_owned(),
                request.counted_status(),
                error,
            );
            let example = ErrorExample {
                at: Timestamp(request.millis),
                request: format!("{} {}{}", request.method, request.host, request.path),
                endpoint: request.endpoint.to_owned(),
                detail: request.description(),
                seconds: request.seconds,
            };
            (key, example)
        };
        let found = self
            .kept
            .latest(&query, Timestamp::of(time::wall()), describe);
        let ranked = found.ranked.into_iter();
        ranked.map(|(_, example)| example).into_group_map()
    }

    /// Returns the groups that match. Each can appear once for each period.
    pub fn error_groups(&self, filter: &RouteFilter, now: Instant) -> Vec<ErrorGroup> {
        let mut examples = self.error_examples(filter);
        let periods = self.error_periods(now);
        let groups = periods
            .groups
            .iter()
            .flatten()
            .filter_map(|(kind, totals)| {
                let route = kind.rule.as_ref().map_or("", |(name, _)| name.as_str());
                let service = kind.service.as_ref().map_or("", Name::as_str);
                let rule = kind.rule.as_ref().map(|(_, index)| *index);
                let key = (
                    route.to_owned(),
                    rule,
                    service.to_owned(),
                    kind.status,
                    kind.error.map(str::to_owned),
                );
                let latest = examples.remove(&key).into_iter().flatten();
                let examples = latest
                    .k_largest_by_key(EXAMPLES_MAX, |example| example.at)
                    .collect();
                let (route, rule, service, status, error) = key;
                filter.matches(&route, &service).then_some(ErrorGroup {
                    route,
                    rule,
                    service,
                    status,
                    error,
                    count: totals.count,
                    examples,
                })
            });
        groups.collect()
    }

    /// Returns the origins of the responses of each route and service.
    pub fn error_origins(&self, now: Instant) -> Vec<(String, String, ErrorOrigins)> {
        let periods = self.error_periods(now);
        let mut sums: HashMap<_, ErrorOrigins> = HashMap::new();
        // Neither the gateway nor a backend has responded to a client that has left.
        let responses = periods
            .groups
            .iter()
            .flatten()
            .filter(|(kind, _)| kind.status != CLIENT_LEFT);
        for (kind, totals) in responses {
            let route = kind.rule.as_ref().map_or("", |(name, _)| name.as_str());
            let origins = sums
                .entry((route, kind.service.as_ref().map_or("", Name::as_str)))
                .or_default();
            origins.shed += if kind.error == Some(OVERLOADED) {
                totals.count
            } else {
                0
            };
            let counts = if kind.error.is_some() {
                &mut origins.gateway
            } else {
                &mut origins.backend
            };
            counts[usize::from(kind.status >= 500)] += totals.count;
        }
        let named = sums
            .into_iter()
            .map(|((route, service), origins)| (route.to_owned(), service.to_owned(), origins));
        named.collect()
    }

    /// Returns the latest revision in which each route has had a 5xx response.
    pub fn failed_revisions(&self, now: Instant) -> HashMap<String, Revision> {
        let mut revisions = HashMap::new();
        for (kind, totals) in self.error_periods(now).groups.iter().flatten() {
            if let (Some((route, _)), 500..) = (&kind.rule, kind.status) {
                let latest = revisions.entry(route.to_string()).or_default();
                *latest = totals.revision.max(*latest);
            }
        }
        revisions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_leave_room_for_failures_and_all_are_forgotten() {
        let records = RequestRecords::default();
        records.kept.set_budget(1 << 20, Timestamp(0));
        let start = Instant::now();
        let note = |rule, status, now| {
            let kind = ErrorKind {
                rule: Some((Name::new("a").unwrap(), rule)),
                service: None,
                status,
                error: None,
            };
            records.note_error_response(kind, now, Revision(7));
            records.kept.add(&KeptRequest {
                millis: Timestamp::of(time::wall()).0,
                route: "a",
                rule: Some((rule, "")),
                status,
                fault: crate::kept::Fault::Backend,
                ..KeptRequest::default()
            });
        };
        (0..5000).for_each(|rule| note(rule, 429, start));
        (0..50).for_each(|_| note(0, 502, start));
        let groups = |now| records.error_groups(&RouteFilter::default(), now);
        let later = groups(start + PERIOD);
        let failure = later.iter().find(|it| it.status == 502).unwrap();
        assert_eq!(
            (later.len(), failure.count, failure.examples.len()),
            (GROUPS_MAX / 2 + 1, 50, EXAMPLES_MAX)
        );
        assert_eq!(records.failed_revisions(start + PERIOD)["a"], Revision(7));
        assert!(groups(start + 2 * PERIOD).is_empty());
    }
}
