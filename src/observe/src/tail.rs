//! Samples of live requests for `GET /v1/tail`.
//!
//! Workers collect the details of a request only while a tail has room, and otherwise just count
//! the request. A tail gains room only when it is polled, so a client that stops reading uses no more
//! memory. A tail that is no longer polled expires.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{AccessEntry, Requester, RequesterFilter, RouteFilter};

/// The maximum number of tails on a node.
const TAILS_MAX: usize = 8;
/// The maximum number of tails of all accounts with a scope, which leaves some for admins.
const TEAM_TAILS_MAX: usize = 6;
/// The number of lines per second that a tail gets from one node.
const LINES_PER_SECOND: u64 = 100;
/// The room that is kept for requests in flight. Without it, fast requests would use all room before
/// a slow one completes.
const RESERVED_LINES: u64 = 50;
/// The time without a poll after which a tail expires.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The requests that a tail wants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TailFilter {
    /// The routes and services.
    pub routes: RouteFilter,
    /// The request's host, or `None` for any.
    pub host: Option<String>,
    /// The lowest and the highest status.
    pub statuses: (u16, u16),
    /// The shortest duration.
    pub seconds_min: f64,
    /// The client's account and its maximum number of tails, if it has a scope.
    #[serde(default)]
    pub team: Option<(String, usize)>,
}

/// The reason why a tail cannot start.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum TailError {
    #[error("it already has {TAILS_MAX} tails")]
    Full,
    #[error("its remaining tails are reserved for other accounts")]
    Reserved,
    #[error("the account already has the {0} tails that its `scope.limits.tails` allows")]
    Limit(usize),
}

/// The facts about a completed request that filters use.
#[derive(Debug, Clone, Copy)]
pub struct Completed<'a> {
    /// The name of the route that matched.
    pub route: &'a str,
    /// The name of the service, or empty if the request reached none.
    pub service: &'a str,
    /// The request's host.
    pub host: &'a str,
    /// The response's status.
    pub status: u16,
    /// The request's duration.
    pub seconds: f64,
}

impl TailFilter {
    /// Returns the filter for all requests of these routes.
    pub fn of_routes(routes: RouteFilter) -> TailFilter {
        TailFilter {
            routes,
            host: None,
            statuses: (0, u16::MAX),
            seconds_min: 0.0,
            team: None,
        }
    }

    /// Checks that there is room for this tail next to `others`.
    fn check_room(&self, others: &[Arc<Tail>]) -> Result<(), TailError> {
        let teams = others.iter().filter_map(|it| it.filter.team.as_ref());
        let count_of = |name: &String| teams.clone().filter(|(it, _)| it == name).count();
        match self.team.as_ref().map(|(name, max)| (count_of(name), *max)) {
            Some((own, max)) if own >= max => Err(TailError::Limit(max)),
            _ if others.len() >= TAILS_MAX => Err(TailError::Full),
            // The teams' last place is for one that has no tail.
            Some((own, _)) if teams.count() + own.min(1) >= TEAM_TAILS_MAX => {
                Err(TailError::Reserved)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn has_status(&self, status: u16) -> bool {
        (self.statuses.0..=self.statuses.1).contains(&status)
    }

    pub(super) fn matches(&self, request: &Completed<'_>) -> bool {
        self.has_status(request.status)
            && request.seconds >= self.seconds_min
            && self.host.as_ref().is_none_or(|host| host == request.host)
            && self.routes.matches(request.route, request.service)
    }
}

/// A live request, with the facts that its explanation needs.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "AccessEntry")]
pub struct Tailed {
    /// The fields of the access log.
    #[serde(flatten)]
    pub entry: AccessEntry,
    /// The client's scheme, which a trusted proxy may have reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheme: Option<&'static str>,
    /// The listener's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
}

/// One client's subscription.
#[derive(Debug)]
pub struct Tail {
    id: u64,
    filter: TailFilter,
    requester: RequesterFilter,
    /// The number of entries that may be added before the next poll.
    room: AtomicU64,
    skipped: AtomicU64,
    entries: Mutex<Vec<Tailed>>,
    polled_at: Mutex<Instant>,
}

impl Tail {
    /// Adds an entry for which [`Tails::reserve`] has returned this tail.
    pub fn push(&self, mut entry: Tailed) {
        entry.entry.user_agent = None;
        entry.entry.referer = None;
        entry.entry.request_headers.clear();
        entry.entry.response_headers.clear();
        self.entries.lock().push(entry);
    }

    /// The host and the sender are details, so a tail that filters by them needs details even to count.
    fn needs_details(&self) -> bool {
        self.filter.host.is_some()
            || !self.requester.is_all()
            || self.room.load(Ordering::Relaxed) > RESERVED_LINES
    }

    fn take_room(&self) -> bool {
        let less = |room: u64| room.checked_sub(1);
        let taken = (self.room).fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        if taken.is_err() {
            self.skipped.fetch_add(1, Ordering::Relaxed);
        }
        taken.is_ok()
    }

    fn take(&self, now: Instant) -> (Vec<Tailed>, u64) {
        let mut polled_at = self.polled_at.lock();
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut polled_at, now));
        let earned = (elapsed.as_secs_f64() * LINES_PER_SECOND as f64) as u64;
        let more = |room: u64| Some(room.saturating_add(earned).min(LINES_PER_SECOND));
        let mut entries = self.entries.lock();
        // The update never fails.
        let _ = (self.room).fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        let skipped = self.skipped.swap(0, Ordering::Relaxed);
        (std::mem::take(&mut entries), skipped)
    }

    fn is_expired(&self, now: Instant) -> bool {
        let polled_at = self.polled_at.lock();
        now.saturating_duration_since(*polled_at) > POLL_TIMEOUT
    }
}

/// The tails of a node.
#[derive(Debug, Default)]
pub struct Tails {
    is_active: AtomicBool,
    needs_details: AtomicBool,
    started: AtomicU64,
    tails: RwLock<Vec<Arc<Tail>>>,
}

impl Tails {
    /// Returns true if there is a tail.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns the number of tails that have started so far.
    #[inline]
    pub fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }

    /// Returns true if a tail needs the details of a request that begins now.
    pub fn needs_details(&self) -> bool {
        self.needs_details.load(Ordering::Relaxed)
    }

    /// Counts a request whose details were not collected as skipped by the tails that want it.
    pub fn skip(&self, request: &Completed<'_>) {
        let tails = self.tails.read();
        for tail in tails
            .iter()
            .filter(|tail| tail.requester.is_all() && tail.filter.matches(request))
        {
            tail.skipped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the tails that want a request and have room for it.
    pub fn reserve(&self, request: &Completed<'_>) -> Vec<Arc<Tail>> {
        self.reserve_for(request, &Requester::default())
    }

    /// Works like [`Tails::reserve`] for a request whose sender is known.
    pub fn reserve_for(
        &self,
        request: &Completed<'_>,
        requester: &Requester<'_>,
    ) -> Vec<Arc<Tail>> {
        if !self.is_active() {
            return Vec::new();
        }
        let tails = self.tails.read();
        let wanting = tails
            .iter()
            .filter(|tail| tail.requester.matches(requester) && tail.filter.matches(request));
        let reserved: Vec<_> = wanting.filter(|tail| tail.take_room()).cloned().collect();
        // Room is added only under the write lock, so this cannot hide new room.
        if !reserved.is_empty() && !tails.iter().any(|tail| tail.needs_details()) {
            self.needs_details.store(false, Ordering::Relaxed);
        }
        reserved
    }

    /// Starts the tail `id` if necessary, and returns its new entries and the number of skipped
    /// ones.
    pub fn poll(
        &self,
        id: u64,
        filter: TailFilter,
        requester: RequesterFilter,
        now: Instant,
    ) -> Result<(Vec<Tailed>, u64), TailError> {
        self.change(|tails| {
            tails.retain(|tail| tail.id == id || !tail.is_expired(now));
            if tails.iter().all(|tail| tail.id != id) {
                filter.check_room(tails)?;
                self.started.fetch_add(1, Ordering::Relaxed);
                tails.push(Arc::new(Tail {
                    id,
                    filter,
                    requester,
                    room: AtomicU64::new(LINES_PER_SECOND),
                    skipped: AtomicU64::new(0),
                    entries: Mutex::default(),
                    polled_at: Mutex::new(now),
                }));
            }
            let tail = tails.iter().find(|tail| tail.id == id);
            Ok(tail.map(|tail| tail.take(now)).unwrap_or_default())
        })
    }

    pub fn end(&self, id: u64) {
        self.change(|tails| tails.retain(|tail| tail.id != id));
    }

    /// Ends the tails that are no longer polled.
    pub fn expire(&self, now: Instant) {
        self.change(|tails| tails.retain(|tail| !tail.is_expired(now)));
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Arc<Tail>>) -> T) -> T {
        let mut tails = self.tails.write();
        let result = change(&mut tails);
        self.is_active.store(!tails.is_empty(), Ordering::Relaxed);
        let needs_details = tails.iter().any(|tail| tail.needs_details());
        self.needs_details.store(needs_details, Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors() -> TailFilter {
        TailFilter {
            routes: RouteFilter::default(),
            host: None,
            statuses: (500, 599),
            seconds_min: 0.0,
            team: None,
        }
    }

    #[test]
    fn a_tail_gets_a_hundred_lines_a_second_and_counts_the_others() {
        let tails = Tails::default();
        let start = Instant::now();
        let poll = |millis| {
            let polled = tails.poll(
                1,
                errors(),
                RequesterFilter::default(),
                start + Duration::from_millis(millis),
            );
            polled
                .ok()
                .map(|(entries, skipped)| (entries.len(), skipped))
        };
        let request = |status| Completed {
            route: "r",
            service: "s",
            host: "h",
            status,
            seconds: 0.1,
        };
        let flood = || {
            for status in [200, 503].repeat(1_000) {
                let request = request(status);
                if !tails.needs_details() {
                    tails.skip(&request);
                    continue;
                }
                for tail in tails.reserve(&request) {
                    tail.push(Tailed::default());
                }
            }
        };
        assert_eq!(poll(0), Some((0, 0)));
        flood();
        assert!(!tails.needs_details());
        assert_eq!(poll(250), Some((50, 950)));
        flood();
        assert_eq!(poll(500), Some((25, 975)));
        // A slow request that began while details were collected still finds room.
        flood();
        assert_eq!(tails.reserve(&request(504)).len(), 1);
    }

    #[test]
    fn a_ninth_tail_waits_until_another_one_expires() {
        let tails = Tails::default();
        let start = Instant::now();
        let accepted = (0..9).filter_map(|id| {
            tails
                .poll(id, errors(), RequesterFilter::default(), start)
                .ok()
        });
        assert_eq!(accepted.count(), TAILS_MAX);
        assert!(
            tails
                .poll(
                    8,
                    errors(),
                    RequesterFilter::default(),
                    start + 2 * POLL_TIMEOUT
                )
                .is_ok()
        );
        tails.expire(start + 4 * POLL_TIMEOUT);
        assert!(!tails.is_active());
    }
}
