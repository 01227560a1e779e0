//! Whether an endpoint gets requests, as all workers of a node know it.
//!
//! There are four reasons why one gets none ([`Exclusion`]):
//!
//! - *unreachable*: no connection could be opened. After a second one worker opens a connection next to the traffic, so that no request waits
//!   for a host that is gone. If that fails too, the next such probe follows after two seconds, then four, up to [`PROBE_INTERVAL_MAX`];
//! - *ejected*: several requests in a row failed. It ends by itself, and the first further failure ejects the endpoint again;
//! - *unhealthy*: it fails its active checks;
//! - *unchecked*: it has passed no check while another endpoint has, and is new or has failed one.
//!
//! Each request reads one atomic number. Everything else is behind a lock, which only changes take, and requests whose turn falls on an
//! endpoint that is excluded.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

use crate::model::spec::{ActiveCheck, PassiveCheck};
use crate::table::ServiceId;
use crate::upstream::addresses::EndpointId;

/// From the first failure to the first probe. It doubles with each probe that fails.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Between two probes at most.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How long an endpoint is ejected at most.
const EJECTION_MAX: Duration = Duration::from_secs(300);
/// An ejection that follows the end of the last one within this time is longer than that.
const EJECTIONS_REMEMBERED: Duration = Duration::from_secs(300);

/// Times are kept as milliseconds since this one, plus one: zero means "never".
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

fn stamp(time: Instant) -> u64 {
    u64::try_from(time.saturating_duration_since(*EPOCH).as_millis()).unwrap_or(u64::MAX - 1) + 1
}

/// Why an endpoint gets no requests. If there are several reasons, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exclusion {
    /// It has not passed its first check.
    Unchecked,
    /// Requests to it failed.
    Ejected,
    /// No connection can be opened.
    Unreachable,
    /// It fails its checks.
    Unhealthy,
}

impl Exclusion {
    const ALL: [Exclusion; 4] = [
        Exclusion::Unhealthy,
        Exclusion::Unreachable,
        Exclusion::Ejected,
        Exclusion::Unchecked,
    ];

    fn bit(self) -> u8 {
        1 << self as u8
    }

    /// Its name in the admin API and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Exclusion::Unchecked => "unchecked",
            Exclusion::Ejected => "ejected",
            Exclusion::Unreachable => "unreachable",
            Exclusion::Unhealthy => "unhealthy",
        }
    }
}

/// An exclusion, for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExclusionReport {
    /// Which.
    pub exclusion: Exclusion,
    /// When it began.
    pub since: SystemTime,
    /// What failed.
    pub reason: String,
    /// When it ends by itself.
    pub until: Option<SystemTime>,
}

/// The endpoints that get no requests: nobody has to look at all to find them.
#[derive(Debug, Default)]
pub(super) struct ExcludedEndpoints(Mutex<HashMap<usize, Weak<EndpointHealth>>>);

impl ExcludedEndpoints {
    fn lock(&self) -> MutexGuard<'_, HashMap<usize, Weak<EndpointHealth>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Those that there are, in no order.
    pub(super) fn all(&self) -> Vec<Arc<EndpointHealth>> {
        let mut excluded = self.lock();
        excluded.retain(|_, health| health.strong_count() > 0);
        excluded.values().filter_map(Weak::upgrade).collect()
    }
}

/// Whose health it is, and where that is listed while it is excluded.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) service: ServiceId,
    pub(super) endpoint: EndpointId,
    health: Weak<EndpointHealth>,
    excluded: Arc<ExcludedEndpoints>,
}

/// The health of one endpoint.
#[derive(Debug, Default)]
pub(in crate::upstream) struct EndpointHealth {
    /// `None`: it is nobody else's business.
    pub(super) owner: Option<Owner>,
    /// One bit for each [`Exclusion`]. Zero: the endpoint gets requests.
    exclusions: AtomicU8,
    /// Failed requests since one that did not fail.
    errors: AtomicU32,
    /// When a connection was opened last.
    last_opened: AtomicU64,
    /// When the next probe is due or an ejection ends, whichever comes first. Zero: neither.
    due: AtomicU64,
    details: Mutex<Details>,
}

#[derive(Debug, Default)]
struct Details {
    unreachable: Option<Unreachable>,
    ejected: Option<Ejected>,
    /// How many there were in a row, and when the last one ended.
    ejections: (u32, Option<Instant>),
    check: CheckState,
}

#[derive(Debug)]
struct Unreachable {
    since: SystemTime,
    began: Instant,
    reason: String,
    failed_probes: u32,
    probe_due: Instant,
}

#[derive(Debug)]
struct Ejected {
    since: SystemTime,
    reason: String,
    until: Instant,
}

/// What active checks say.
#[derive(Debug, Default)]
struct CheckState {
    verdict: Option<Verdict>,
    /// Checks in a row that said the contrary.
    contrary: u32,
}

#[derive(Debug)]
enum Verdict {
    /// No check has succeeded, and none is needed for requests to come if there are no others.
    Unchecked(SystemTime),
    Healthy,
    Unhealthy(SystemTime, String),
}

impl EndpointHealth {
    /// Of this endpoint.
    pub(super) fn of(
        service: &ServiceId,
        endpoint: &EndpointId,
        excluded: &Arc<ExcludedEndpoints>,
    ) -> Arc<EndpointHealth> {
        Arc::new_cyclic(|health| {
            let service = service.clone();
            let endpoint = endpoint.clone();
            let owner = Owner {
                service,
                endpoint,
                health: Weak::clone(health),
                excluded: Arc::clone(excluded),
            };
            EndpointHealth {
                owner: Some(owner),
                ..EndpointHealth::default()
            }
        })
    }

    /// Excludes the endpoint until it passes a check, unless checks have already given a verdict.
    pub(super) fn await_check(&self) {
        let mut details = self.lock();
        details
            .check
            .verdict
            .get_or_insert_with(|| Verdict::Unchecked(SystemTime::now()));
        self.publish(&details);
    }

    fn lock(&self) -> MutexGuard<'_, Details> {
        self.details.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the atomic numbers agree with `details`.
    fn publish(&self, details: &Details) {
        let of = |is_so: bool, exclusion: Exclusion| if is_so { exclusion.bit() } else { 0 };
        let exclusions = of(details.unreachable.is_some(), Exclusion::Unreachable)
            | of(details.ejected.is_some(), Exclusion::Ejected)
            | match details.check.verdict {
                None | Some(Verdict::Healthy) => 0,
                Some(Verdict::Unchecked(_)) => Exclusion::Unchecked.bit(),
                Some(Verdict::Unhealthy(..)) => Exclusion::Unhealthy.bit(),
            };
        let probe = details
            .unreachable
            .as_ref()
            .map(|unreachable| unreachable.probe_due);
        let end = details.ejected.as_ref().map(|ejected| ejected.until);
        self.due.store(
            probe.into_iter().chain(end).min().map_or(0, stamp),
            Ordering::Relaxed,
        );
        let before = self.exclusions.swap(exclusions, Ordering::Relaxed);
        if let Some(Owner {
            health, excluded, ..
        }) = &self.owner
            && (before == 0) != (exclusions == 0)
        {
            let key = Weak::as_ptr(health).addr();
            match exclusions {
                0 => drop(excluded.lock().remove(&key)),
                _ => drop(excluded.lock().insert(key, Weak::clone(health))),
            }
        }
    }

    /// Whether requests go to other endpoints, if there are any.
    pub(in crate::upstream) fn is_excluded(&self) -> bool {
        self.exclusions.load(Ordering::Relaxed) != 0
    }

    /// Why they do.
    pub(in crate::upstream) fn exclusion(&self) -> Option<Exclusion> {
        let exclusions = self.exclusions.load(Ordering::Relaxed);
        Exclusion::ALL
            .into_iter()
            .find(|exclusion| exclusions & exclusion.bit() != 0)
    }

    /// When it became unreachable: of several that are, the last one worked last.
    pub(in crate::upstream) fn unreachable_since(&self) -> Option<Instant> {
        self.lock()
            .unreachable
            .as_ref()
            .map(|unreachable| unreachable.began)
    }

    /// A connection was opened. True if the endpoint was unreachable.
    pub(in crate::upstream) fn note_opened(&self, now: Instant) -> bool {
        self.last_opened.store(stamp(now), Ordering::Relaxed);
        if self.exclusions.load(Ordering::Relaxed) & Exclusion::Unreachable.bit() == 0 {
            return false;
        }
        let mut details = self.lock();
        let was_unreachable = details.unreachable.take().is_some();
        self.publish(&details);
        was_unreachable
    }

    /// A connection whose opening began at `begun` failed at `now`. True if the endpoint is unreachable because of it. If another one was
    /// opened since `begun`, the failure says nothing: a backend that gets many connections at once drops some of them.
    pub(in crate::upstream) fn note_failed(
        &self,
        begun: Instant,
        now: Instant,
        reason: &dyn ToString,
    ) -> bool {
        if self.last_opened.load(Ordering::Relaxed) > stamp(begun) {
            return false;
        }
        let mut details = self.lock();
        if details.unreachable.is_some() {
            return false;
        }
        let since = SystemTime::now();
        let reason = reason.to_string();
        details.unreachable = Some(Unreachable {
            since,
            began: now,
            reason,
            failed_probes: 0,
            probe_due: now + PROBE_INTERVAL,
        });
        self.publish(&details);
        true
    }

    /// Ends an ejection whose time is over. True if the caller is to probe the endpoint now, which is said to one caller each time that a
    /// probe is due.
    pub(in crate::upstream) fn begins_probe(&self, now: Instant) -> bool {
        let due = self.due.load(Ordering::Relaxed);
        if due == 0 || due > stamp(now) {
            return false;
        }
        let mut details = self.lock();
        if details
            .ejected
            .as_ref()
            .is_some_and(|ejected| ejected.until <= now)
        {
            details.ejected = None;
            details.ejections.1 = Some(now);
        }
        let is_due = match &mut details.unreachable {
            Some(unreachable) if unreachable.probe_due <= now => {
                // The next one is due if this one does not succeed, whatever becomes of the worker that makes it.
                unreachable.failed_probes = unreachable.failed_probes.saturating_add(1);
                let interval =
                    PROBE_INTERVAL.saturating_mul(2_u32.saturating_pow(unreachable.failed_probes));
                unreachable.probe_due = now + interval.min(PROBE_INTERVAL_MAX);
                true
            }
            _ => false,
        };
        self.publish(&details);
        is_due
    }

    /// A request was answered.
    pub(in crate::upstream) fn note_answer(&self) {
        if self.errors.load(Ordering::Relaxed) != 0 {
            self.errors.store(0, Ordering::Relaxed);
        }
    }

    /// A request failed. True if `policy` has the endpoint ejected for it.
    pub(in crate::upstream) fn note_error(&self, policy: &PassiveCheck, now: Instant) -> bool {
        let errors = self
            .errors
            .fetch_add(1, Ordering::Relaxed)
            .saturating_add(1);
        // An endpoint that comes back is not trusted at once.
        let is_known = || {
            self.lock()
                .ejections
                .1
                .is_some_and(|ended| now.saturating_duration_since(ended) < policy.eject_for)
        };
        policy.consecutive_errors > 0 && (errors >= policy.consecutive_errors || is_known())
    }

    /// Ejects the endpoint. Gives for how long; `None` if it is ejected already. `random` is from 0 to 1.
    pub(in crate::upstream) fn eject(
        &self,
        policy: &PassiveCheck,
        reason: &dyn ToString,
        now: Instant,
        random: f64,
    ) -> Option<Duration> {
        let mut details = self.lock();
        if details.ejected.is_some() {
            return None;
        }
        let (count, ended) = details.ejections;
        let is_remembered =
            ended.is_some_and(|ended| now.saturating_duration_since(ended) < EJECTIONS_REMEMBERED);
        let count = if is_remembered {
            count.saturating_add(1)
        } else {
            1
        };
        let time = policy
            .eject_for
            .saturating_mul(count)
            .min(EJECTION_MAX.max(policy.eject_for))
            .mul_f64(1.0 + 0.1 * random);
        details.ejections = (count, None);
        details.ejected = Some(Ejected {
            since: SystemTime::now(),
            reason: reason.to_string(),
            until: now + time,
        });
        self.errors.store(0, Ordering::Relaxed);
        self.publish(&details);
        Some(time)
    }

    /// Ends an ejection, and forgets earlier ones: another policy judges from now on.
    pub(in crate::upstream) fn pardon(&self) {
        let mut details = self.lock();
        details.ejected = None;
        details.ejections = (0, None);
        self.errors.store(0, Ordering::Relaxed);
        self.publish(&details);
    }

    /// An active check ended. Gives whether the endpoint is healthy, if that changed.
    pub(in crate::upstream) fn note_check(
        &self,
        check: &ActiveCheck,
        result: Result<(), String>,
    ) -> Option<bool> {
        let mut details = self.lock();
        let state = &mut details.check;
        let (is_contrary, needed) = match (&state.verdict, &result) {
            (None | Some(Verdict::Unchecked(_)), Ok(())) => (true, 1),
            (None | Some(Verdict::Unchecked(_)), Err(_)) => (true, check.unhealthy_after),
            (Some(Verdict::Healthy), Ok(())) | (Some(Verdict::Unhealthy(..)), Err(_)) => (false, 0),
            (Some(Verdict::Healthy), Err(_)) => (true, check.unhealthy_after),
            (Some(Verdict::Unhealthy(..)), Ok(())) => (true, check.healthy_after),
        };
        state.contrary = if is_contrary { state.contrary + 1 } else { 0 };
        if let (Some(Verdict::Unhealthy(_, known)), Err(reason)) = (&mut state.verdict, &result) {
            known.clone_from(reason);
        }
        if !is_contrary || state.contrary < needed {
            return None;
        }
        let is_healthy = result.is_ok();
        let is_news = state.verdict.is_some() || !is_healthy;
        state.contrary = 0;
        state.verdict = Some(match result {
            Ok(()) => Verdict::Healthy,
            Err(reason) => Verdict::Unhealthy(SystemTime::now(), reason),
        });
        self.publish(&details);
        is_news.then_some(is_healthy)
    }

    /// Whether it has passed a check.
    pub(in crate::upstream) fn is_checked_healthy(&self) -> bool {
        matches!(self.lock().check.verdict, Some(Verdict::Healthy))
    }

    /// There are no active checks any more.
    pub(in crate::upstream) fn forget_checks(&self) {
        let mut details = self.lock();
        details.check = CheckState::default();
        self.publish(&details);
    }

    /// Why the endpoint gets no requests, for people.
    pub(in crate::upstream) fn report(&self, now: Instant) -> Option<ExclusionReport> {
        let details = self.lock();
        let report = |exclusion, since: &SystemTime, reason: &str, until| {
            Some(ExclusionReport {
                exclusion,
                since: *since,
                reason: reason.to_owned(),
                until,
            })
        };
        match (
            &details.check.verdict,
            &details.unreachable,
            &details.ejected,
        ) {
            (Some(Verdict::Unhealthy(since, reason)), _, _) => {
                report(Exclusion::Unhealthy, since, reason, None)
            }
            (_, Some(Unreachable { since, reason, .. }), _) => {
                report(Exclusion::Unreachable, since, reason, None)
            }
            (
                _,
                _,
                Some(Ejected {
                    since,
                    reason,
                    until,
                }),
            ) if *until > now => report(
                Exclusion::Ejected,
                since,
                reason,
                Some(SystemTime::now() + (*until - now)),
            ),
            (Some(Verdict::Unchecked(since)), _, _) => report(
                Exclusion::Unchecked,
                since,
                "has not passed a check yet",
                None,
            ),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::spec::CheckRequest;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn probes_follow_at_growing_intervals_and_one_caller_makes_each() {
        let health = EndpointHealth::default();
        let start = Instant::now();
        assert!(!health.is_excluded() && !health.begins_probe(start + seconds(99)));
        assert!(health.note_failed(start, start, &"refused"));
        assert!(
            health.is_excluded() && !health.note_failed(start, start, &"refused"),
            "it is out once"
        );
        assert_eq!(health.report(start).unwrap().reason, "refused");
        let mut now = start;
        for interval in [1, 2, 4, 8, 16, 30, 30] {
            assert!(
                !health.begins_probe(now + seconds(interval) - Duration::from_millis(2)),
                "{interval}"
            );
            now += seconds(interval);
            assert!(
                health.begins_probe(now) && !health.begins_probe(now),
                "{interval}"
            );
            assert!(!health.note_failed(now, now + seconds(1), &"refused"));
        }
        assert!(health.note_opened(now) && !health.is_excluded() && !health.note_opened(now));
        // What began before that says nothing any more.
        assert!(!health.note_failed(now - seconds(1), now + seconds(1), &"refused"));
        let later = now + seconds(2);
        assert!(
            health.note_failed(later, later, &"refused") && health.begins_probe(later + seconds(1)),
            "it begins with a second again"
        );
    }

    #[test]
    fn errors_in_a_row_eject_for_longer_each_time() {
        let health = EndpointHealth::default();
        let policy = PassiveCheck::DEFAULT;
        let mut now = Instant::now();
        for _ in 0..3 {
            assert!((0..4).all(|_| !health.note_error(&policy, now)));
            health.note_answer();
        }
        assert!(
            (0..4).all(|_| !health.note_error(&policy, now)) && health.note_error(&policy, now)
        );
        for times in [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 10] {
            assert_eq!(
                health.eject(&policy, &"reset", now, 0.0),
                Some(seconds(30 * times))
            );
            assert_eq!(
                (
                    health.eject(&policy, &"reset", now, 0.0),
                    health.exclusion()
                ),
                (None, Some(Exclusion::Ejected))
            );
            assert_eq!(health.report(now).unwrap().exclusion, Exclusion::Ejected);
            now += seconds(30 * times);
            assert!(!health.begins_probe(now) && !health.is_excluded());
            assert!(health.note_error(&policy, now), "one error is enough now");
        }
        now += EJECTIONS_REMEMBERED;
        assert!(!health.note_error(&policy, now), "it is trusted again");
        assert_eq!(health.eject(&policy, &"reset", now, 1.0), Some(seconds(33)));
        let never = PassiveCheck {
            consecutive_errors: 0,
            ..policy
        };
        assert!((0..99).all(|_| !EndpointHealth::default().note_error(&never, now)));
    }

    #[test]
    fn checks_change_their_verdict_after_as_many_as_it_says() {
        let times = (seconds(5), seconds(1));
        let check = ActiveCheck {
            request: CheckRequest::Tcp,
            headers: Box::default(),
            port: None,
            interval: times.0,
            timeout: times.1,
            healthy_after: 2,
            unhealthy_after: 3,
        };
        for is_unchecked in [false, true] {
            let health = EndpointHealth::default();
            if is_unchecked {
                health.await_check();
            }
            assert_eq!(health.is_excluded(), is_unchecked);
            let check = |good: bool| {
                health.note_check(
                    &check,
                    if good {
                        Ok(())
                    } else {
                        Err("status 500".into())
                    },
                )
            };
            assert_eq!(
                (check(true), health.is_excluded()),
                (is_unchecked.then_some(true), false),
                "one success is enough"
            );
            assert_eq!(
                [
                    check(false),
                    check(false),
                    check(true),
                    check(false),
                    check(false)
                ],
                [None; 5]
            );
            assert_eq!(
                (check(false), health.exclusion()),
                (Some(false), Some(Exclusion::Unhealthy))
            );
            assert_eq!(health.report(Instant::now()).unwrap().reason, "status 500");
            assert_eq!([check(true), check(false), check(true)], [None; 3]);
            assert_eq!((check(true), health.is_excluded()), (Some(true), false));
            assert_eq!([check(false), check(false)], [None; 2]);
            assert_eq!(check(false), Some(false));
            health.forget_checks();
            assert!(!health.is_excluded() && !health.is_checked_healthy());
        }
    }

    #[test]
    fn the_strongest_reason_counts_and_the_others_stay() {
        let health = EndpointHealth::default();
        let now = Instant::now();
        health.await_check();
        health.eject(&PassiveCheck::DEFAULT, &"reset", now, 0.0);
        assert_eq!(health.exclusion(), Some(Exclusion::Ejected));
        health.note_failed(now, now, &"refused");
        assert_eq!(health.exclusion(), Some(Exclusion::Unreachable));
        assert!(health.note_opened(now) && health.exclusion() == Some(Exclusion::Ejected));
        health.begins_probe(now + seconds(40));
        assert_eq!(health.exclusion(), Some(Exclusion::Unchecked));
    }
}
