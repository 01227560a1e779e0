//! The health of an endpoint, shared by all workers of a node.
//!
//! An endpoint is excluded from load balancing for one of four reasons ([`Exclusion`]):
//!
//! - *unreachable*: no connection could be opened. After a second, one worker probes the endpoint
//!   in the background, so that no request waits for a dead host. After each failed probe the
//!   interval doubles, up to [`PROBE_INTERVAL_MAX`].
//! - *ejected*: several consecutive requests failed. The ejection expires automatically, but the
//!   next failure ejects the endpoint again.
//! - *unhealthy*: the endpoint is failing its active checks.
//! - *unchecked*: the endpoint is new or has failed a check, and has not passed one yet, although
//!   another endpoint has.
//!
//! A request normally reads one atomic and increments another. The lock is taken only for changes, and when the
//! balancer picks an excluded endpoint for a request.

#[cfg(test)]
mod tests;

mod abandoned;
mod exclusion;
mod load;
mod recent;
mod verdict;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::backoff::Backoff;
use raftgate_base::time;
use raftgate_model::spec::PassiveCheck;
use raftgate_overload::EndpointCounts;
use raftgate_table::ServiceId;

pub(super) use self::exclusion::ExcludedEndpoints;
pub use self::exclusion::{Exclusion, ExclusionReport};
pub use self::recent::RecentRequests;

use self::abandoned::Abandoned;
use self::recent::Window;
use self::verdict::{CheckResult, CheckState};
use crate::addresses::EndpointId;
use crate::overload::ServiceLoad;

static RECOVERIES: AtomicU64 = AtomicU64::new(0);

/// Returns a number that changes whenever an exclusion of any endpoint ends.
pub(crate) fn recoveries() -> u64 {
    RECOVERIES.load(Ordering::Acquire)
}

/// The delay between the first failure and the first probe. It doubles after each failed probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum interval between two probes.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The maximum duration to which repeated ejections can grow.
const EJECTION_MAX: Duration = Duration::from_secs(300);
/// If an ejection starts within this period after the previous one ended, it lasts longer than the
/// previous one.
const EJECTIONS_REMEMBERED: Duration = Duration::from_secs(300);

/// The reference point for timestamps. A timestamp is stored as the number of milliseconds since
/// this point plus one, so that zero can mean "never".
#[expect(
    clippy::disallowed_methods,
    reason = "it precedes the clocks of all tests"
)]
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

fn stamp(time: Instant) -> u64 {
    u64::try_from(time.saturating_duration_since(*EPOCH).as_millis()).unwrap_or(u64::MAX - 1) + 1
}

/// The endpoint that a health record belongs to, and the index that lists the endpoint while it is
/// excluded.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) service: ServiceId,
    pub(super) endpoint: EndpointId,
    health: Weak<EndpointHealth>,
    excluded: Arc<ExcludedEndpoints>,
    load: Arc<ServiceLoad>,
}

/// The health of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct EndpointHealth {
    /// `None` if the record is private and never listed.
    pub(super) owner: Option<Owner>,
    /// One bit for each [`Exclusion`], or zero if the endpoint gets requests.
    exclusions: AtomicU8,
    /// The number of consecutive failed requests.
    errors: AtomicU32,
    /// The number of consecutive responses that the endpoint broke off. Their headers reset `errors`.
    broken: AtomicU32,
    /// The time at which a connection was last opened.
    last_opened: AtomicU64,
    /// The time of the next probe or the end of the ejection, whichever is earlier. Zero if there
    /// is neither.
    due: AtomicU64,
    /// The numbers of all requests that got a response, and of those that got none.
    responses: AtomicU64,
    unanswered: AtomicU64,
    /// The number of all failed requests.
    failures: AtomicU64,

    recent: Window,
    /// The numbers of requests in flight on this node, and on the others while the service's capacity is used up.
    pub(crate) in_flight: EndpointCounts,
    /// The time at which this node learned of the endpoint.
    created: u64,
    /// The time at which the endpoint was added to a service in use, or recovered. Zero if it has
    /// been usable from the start.
    in_use_since: AtomicU64,
    /// Whether any worker has balanced over the endpoint.
    is_used: AtomicBool,
    details: Mutex<Details>,
    /// The signal for an early active check.
    pub(crate) hurry: tokio::sync::Notify,
}

#[derive(Debug, Default)]
struct Details {
    unreachable: Option<Unreachable>,
    ejected: Option<Ejected>,
    /// The number of consecutive ejections, and the time at which the last one ended.
    ejections: (u32, Option<Instant>),
    check: CheckState,
    abandoned: Abandoned,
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

impl EndpointHealth {
    /// Creates the health record of an endpoint.
    pub(super) fn of(
        service: &ServiceId,
        endpoint: &EndpointId,
        excluded: &Arc<ExcludedEndpoints>,
        load: Arc<ServiceLoad>,
    ) -> Arc<EndpointHealth> {
        Arc::new_cyclic(|health| {
            let service = service.clone();
            let endpoint = endpoint.clone();
            let owner = Owner {
                service,
                endpoint,
                health: Weak::clone(health),
                excluded: Arc::clone(excluded),
                load,
            };
            EndpointHealth {
                owner: Some(owner),
                created: stamp(time::now()),
                ..EndpointHealth::default()
            }
        })
    }

    fn lock(&self) -> MutexGuard<'_, Details> {
        self.details.lock()
    }

    /// Updates the atomics from `details`.
    fn publish(&self, details: &Details) {
        let of = |applies: bool, exclusion: Exclusion| if applies { exclusion.bit() } else { 0 };
        let exclusions = of(details.unreachable.is_some(), Exclusion::Unreachable)
            | of(details.ejected.is_some(), Exclusion::Ejected)
            | match details.check.verdict {
                None | Some(CheckResult::Healthy) => 0,
                Some(CheckResult::Unchecked(_)) => Exclusion::Unchecked.bit(),
                Some(CheckResult::Unhealthy(..)) => Exclusion::Unhealthy.bit(),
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
        if before & !exclusions != 0 {
            RECOVERIES.fetch_add(1, Ordering::Release);
        }
        if before != 0 && exclusions == 0 {
            self.note_recovered();
        }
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

    /// Returns true if the balancer prefers other endpoints to this one.
    pub(crate) fn is_excluded(&self) -> bool {
        self.exclusions.load(Ordering::Relaxed) != 0
    }

    /// Returns the strongest reason why the endpoint is excluded.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        let exclusions = self.exclusions.load(Ordering::Relaxed);
        Exclusion::ALL
            .into_iter()
            .find(|exclusion| exclusions & exclusion.bit() != 0)
    }

    /// Returns the time at which the endpoint became unreachable. This is used to find the endpoint
    /// that worked most recently.
    pub(crate) fn unreachable_since(&self) -> Option<Instant> {
        self.lock()
            .unreachable
            .as_ref()
            .map(|unreachable| unreachable.began)
    }

    /// Records that a connection was opened. Returns true if the endpoint was unreachable.
    pub(crate) fn note_opened(&self, now: Instant) -> bool {
        self.last_opened.store(stamp(now), Ordering::Relaxed);
        if self.exclusions.load(Ordering::Relaxed) & Exclusion::Unreachable.bit() == 0 {
            return false;
        }
        let mut details = self.lock();
        let was_unreachable = details.unreachable.take().is_some();
        self.publish(&details);
        was_unreachable
    }

    /// Records a connection attempt that started at `begun` and failed at `now`. Returns true if
    /// this makes the endpoint unreachable.
    ///
    /// The failure is ignored if another connection has been opened since `begun`, because a
    /// working backend may drop some connections during a burst.
    pub(crate) fn note_failed(&self, begun: Instant, now: Instant, reason: &dyn ToString) -> bool {
        if self.last_opened.load(Ordering::Relaxed) > stamp(begun) {
            return false;
        }
        let mut details = self.lock();
        if let Some(unreachable) = &mut details.unreachable {
            unreachable.reason = reason.to_string();
            return false;
        }
        let since = time::wall();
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

    /// Ends an expired ejection. Returns true if the caller should probe the endpoint now. Only one
    /// caller gets true for each probe.
    pub(crate) fn begins_probe(&self, now: Instant) -> bool {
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
                // Schedule the next probe now, so that it happens even if this worker never reports
                // a result.
                unreachable.failed_probes = unreachable.failed_probes.saturating_add(1);
                let backoff = Backoff::new(PROBE_INTERVAL, PROBE_INTERVAL_MAX);
                unreachable.probe_due = now + backoff.delay(unreachable.failed_probes);
                true
            }
            _ => false,
        };
        self.publish(&details);
        is_due
    }

    pub(crate) fn count_attempt(
        &self,
        at: Instant,
        is_failure: bool,
        response_seconds: Option<f64>,
    ) {
        self.recent.add(
            stamp(at),
            is_failure,
            response_seconds.map(|it| (it * 1e6) as u64),
        );
        let count = if response_seconds.is_some() {
            &self.responses
        } else {
            &self.unanswered
        };
        count.fetch_add(1, Ordering::Relaxed);
        if is_failure {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Records that a worker balances over the endpoint. Only the first call has an effect.
    pub(super) fn note_used(&self, starts_slowly: bool) {
        if !self.is_used.swap(true, Ordering::Relaxed) && starts_slowly {
            self.in_use_since.fetch_max(self.created, Ordering::Relaxed);
        }
    }

    /// Records that the endpoint gets requests again.
    pub(crate) fn note_recovered(&self) {
        self.in_use_since
            .store(stamp(time::now()), Ordering::Relaxed);
    }

    /// Returns the time since the endpoint was added or recovered, if either has happened.
    pub(crate) fn time_in_use(&self, now: Instant) -> Option<Duration> {
        let since = self.in_use_since.load(Ordering::Relaxed);
        (since != 0).then(|| Duration::from_millis(stamp(now).saturating_sub(since)))
    }

    /// Returns the numbers of all requests and of failed ones.
    pub(super) fn attempts(&self) -> (u64, u64) {
        let failures = self.failures.load(Ordering::Relaxed);
        (
            self.responses.load(Ordering::Relaxed) + self.unanswered.load(Ordering::Relaxed),
            failures,
        )
    }

    pub(super) fn recent(&self, now: Instant) -> RecentRequests {
        self.recent.read(stamp(now), self.created)
    }

    /// Records that a request got a response.
    pub(crate) fn note_answer(&self) {
        if self.errors.load(Ordering::Relaxed) != 0 {
            self.errors.store(0, Ordering::Relaxed);
        }
    }

    /// Records that a response has arrived to its end.
    #[inline]
    pub(crate) fn note_whole_response(&self) {
        if self.broken.load(Ordering::Relaxed) != 0 {
            self.broken.store(0, Ordering::Relaxed);
        }
    }

    /// Records a broken response, so that its error counts together with the broken ones before it.
    pub(crate) fn note_broken_response(&self) {
        let earlier = self.broken.fetch_add(1, Ordering::Relaxed);
        self.errors.fetch_max(earlier, Ordering::Relaxed);
    }

    /// Counts the failure of a request that [`Self::count_attempt`] has counted at its headers.
    pub(crate) fn count_late_failure(&self, now: Instant) {
        self.recent.add_failure(stamp(now));
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed request. Returns true if `policy` calls for ejecting the endpoint.
    pub(crate) fn note_error(&self, policy: &PassiveCheck, now: Instant) -> bool {
        let errors = self
            .errors
            .fetch_add(1, Ordering::Relaxed)
            .saturating_add(1);
        // Shortly after an ejection, a single error is enough.
        let was_ejected_recently = || {
            self.lock()
                .ejections
                .1
                .is_some_and(|ended| now.saturating_duration_since(ended) < policy.eject_for)
        };
        policy.consecutive_errors > 0
            && (errors >= policy.consecutive_errors || was_ejected_recently())
    }

    /// Ejects the endpoint and returns the duration, or `None` if it is already ejected. `random`
    /// is the jitter, from 0 to 1.
    pub(crate) fn eject(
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
            since: time::wall(),
            reason: reason.to_string(),
            until: now + time,
        });
        self.errors.store(0, Ordering::Relaxed);
        self.note_whole_response();
        self.publish(&details);
        Some(time)
    }

    /// Ends the ejection and forgets earlier ones, because the policy has changed.
    pub(crate) fn reset_ejections(&self) {
        let mut details = self.lock();
        details.ejected = None;
        details.ejections = (0, None);
        self.errors.store(0, Ordering::Relaxed);
        self.note_whole_response();
        self.publish(&details);
    }

    /// Returns a human-readable report of why the endpoint is excluded.
    pub(crate) fn report(&self, now: Instant) -> Option<ExclusionReport> {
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
            (Some(CheckResult::Unhealthy(since, reason)), _, _) => {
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
                Some(time::wall() + (*until - now)),
            ),
            (Some(CheckResult::Unchecked(since)), _, _) => report(
                Exclusion::Unchecked,
                since,
                "has not passed a check yet",
                None,
            ),
            _ => None,
        }
    }
}
