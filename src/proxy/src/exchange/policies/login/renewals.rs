//! Shares one renewal among all requests of a session, and keeps its result.
//!
//! A provider may accept each refresh token only once. A browser can miss the response with the next
//! one, so a node always continues from the newest tokens that it knows.

use std::fmt;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use raftgate_model::{Digest, Name};
use raftgate_table::Snapshot;
use raftgate_table::policy::Sessions;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::members::{self, Members};
use super::refresh::{self, CallOutcome, Current, RefreshResult};
use crate::worker::Worker;

/// The maximum number of sessions whose last renewal or logout is kept.
const SESSIONS_MAX: u64 = 10_000;
/// The time for which the tokens of an unused session are kept.
const RESULT_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// The time for which a session's end is kept.
const END_LIFETIME: Duration = Duration::from_secs(60);
/// The time after a failure for which a session that is still valid does not call the provider.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The same time for a session that is no longer valid.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The duration of a failed call from which the pause applies to all sessions of the policy.
pub(super) const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// The time after which a session that is still valid stops waiting for a call.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A renewal, which may still be running.
#[derive(Clone)]
pub(super) struct Call {
    started: Instant,
    /// The result, and the time at which it arrived.
    result: watch::Receiver<Option<(CallOutcome, Instant)>>,
}

/// The renewals of all workers of a node.
pub(crate) struct Renewals {
    calls: Cache<Digest, Call>,
    /// The policies whose provider has just been slow, with the time of that.
    paused: Cache<Name, Instant>,
    /// The sessions whose browser has just logged out.
    pub(super) logged_out: Cache<Digest, ()>,
    pub(crate) members: OnceLock<Box<dyn Members>>,
}

/// Omits the content, which has tokens.
impl fmt::Debug for Renewals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Renewals")
    }
}

fn by_session<V: Clone + Send + Sync + 'static>(lifetime: Duration) -> Cache<Digest, V> {
    // The default policy would refuse new entries in a full cache.
    Cache::builder()
        .eviction_policy(EvictionPolicy::lru())
        .max_capacity(SESSIONS_MAX)
        .time_to_live(lifetime)
        .build()
}

impl Default for Renewals {
    fn default() -> Renewals {
        Renewals {
            calls: by_session(RESULT_LIFETIME),
            paused: Cache::builder().time_to_live(RETRY_INTERVAL).build(),
            logged_out: by_session(END_LIFETIME),
            members: OnceLock::new(),
        }
    }
}

impl Renewals {
    pub(crate) fn is_logged_out(&self, session: &Digest) -> bool {
        self.logged_out.contains_key(session)
    }

    pub(crate) fn has_logouts(&self) -> bool {
        self.logged_out.iter().next().is_some()
    }
}

impl Call {
    /// Returns the session's call. If its last one is of no use, this starts another in a task, so that the
    /// new tokens are not lost if the client leaves.
    pub(super) fn join(
        worker: &Rc<Worker>,
        table: &Arc<Snapshot>,
        sessions: Sessions<'_>,
        old: &Current,
    ) -> Call {
        let entry = worker.renewals.calls.entry(sessions.id_of(&old.session));
        let current = entry.and_upsert_with(|known| match known.map(moka::Entry::into_value) {
            Some(call) if !call.is_stale(sessions, old) => call,
            known => Call::start(
                worker,
                table,
                sessions,
                known
                    .and_then(|call| call.newer_than(old))
                    .unwrap_or_else(|| old.clone()),
            ),
        });
        current.into_value()
    }

    fn start(
        worker: &Rc<Worker>,
        table: &Arc<Snapshot>,
        sessions: Sessions<'_>,
        old: Current,
    ) -> Call {
        let (sender, result) = watch::channel(None);
        let started = Instant::now();
        let worker = Rc::clone(worker);
        let table = Arc::clone(table);
        let policy = sessions.policy.clone();
        let host = sessions.host.to_owned();
        tokio::task::spawn_local(async move {
            let Some(login) = table.login(&policy) else {
                return;
            };
            let sessions = Sessions {
                table: &table,
                policy: &policy,
                login,
                host: &host,
            };
            let outcome = match members::renew_elsewhere(&worker, sessions, &old).await {
                Some(outcome) => outcome,
                None => refresh::call(&worker, sessions, old).await,
            };
            if outcome.verdict == RefreshResult::Outage && started.elapsed() >= SLOW_FAILURE {
                worker.renewals.paused.insert(policy, Instant::now());
            }
            sender.send_replace(Some((outcome, Instant::now())));
        });
        Call { started, result }
    }

    fn is_stale(&self, sessions: Sessions<'_>, old: &Current) -> bool {
        let Some((CallOutcome { verdict, current }, at)) = &*self.result.borrow() else {
            return self.result.has_changed().is_err();
        };
        current.tokens.serial < old.tokens.serial
            || match verdict {
                RefreshResult::Renewed => current.is_due(sessions),
                RefreshResult::Outage if current.is_usable(sessions) => {
                    at.elapsed() >= RETRY_INTERVAL
                }
                RefreshResult::Outage => at.elapsed() >= URGENT_RETRY_INTERVAL,
                RefreshResult::Ended => at.elapsed() >= END_LIFETIME,
            }
    }

    fn newer_than(&self, old: &Current) -> Option<Current> {
        let (outcome, _) = self.result.borrow().clone()?;
        Some(outcome.current).filter(|own| own.tokens.serial > old.tokens.serial)
    }

    pub(super) async fn outcome(mut self) -> Option<CallOutcome> {
        let (outcome, _) = self.result.wait_for(Option::is_some).await.ok()?.clone()?;
        Some(outcome)
    }
}

/// Returns the session after its renewal, or `None` if it has ended.
pub(super) async fn renewal(
    worker: &Rc<Worker>,
    table: &Arc<Snapshot>,
    sessions: Sessions<'_>,
    old: Current,
) -> Option<Current> {
    old.tokens.refresh.as_ref()?;
    let Renewals { calls, paused, .. } = &*worker.renewals;
    let is_usable = old.is_usable(sessions);
    let has_result = || {
        calls
            .get(&sessions.id_of(&old.session))
            .is_some_and(|call| !call.is_stale(sessions, &old))
    };
    let is_paused = paused
        .get(sessions.policy)
        .is_some_and(|since| since.elapsed() < RETRY_INTERVAL);
    if is_usable && is_paused && !has_result() {
        return Some(old);
    }
    let call = Call::join(worker, table, sessions, &old);
    let outcome = if is_usable {
        let result = timeout_at(call.started + WAIT_MAX, call.outcome()).await;
        result
            .inspect_err(|_| paused.insert(sessions.policy.clone(), Instant::now()))
            .unwrap_or_default()
    } else {
        call.outcome().await
    };
    outcome.map_or(Some(old), |outcome| {
        (outcome.verdict != RefreshResult::Ended).then_some(outcome.current)
    })
}
