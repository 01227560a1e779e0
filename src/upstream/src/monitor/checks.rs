//! Schedules health checks. Each endpoint is checked at its configured interval, with some jitter.
//! The total rate is limited to [`CHECKS_PER_SECOND`].

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_model::spec::ActiveCheck;
use tokio::task::spawn_local;
use tokio_util::task::AbortOnDropHandle;

use super::check::{Check, check};
use super::health::EndpointHealth;
use crate::endpoint::Endpoint;

/// The maximum rate of checks. With more endpoints than this allows, the intervals get longer.
const CHECKS_PER_SECOND: u32 = 2_000;
/// A check that is delayed by this amount triggers a warning, at most once per
/// [`WARNING_INTERVAL`].
const LATE: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A timeout that fires this late means that the process was stalled, so the result is ignored.
const LAG: Duration = Duration::from_millis(100);

/// Spaces checks out to stay within [`CHECKS_PER_SECOND`].
#[derive(Debug, Default)]
pub(super) struct Pace {
    next: Cell<Option<Instant>>,
    warned: Cell<Option<Instant>>,
}

impl Pace {
    async fn turn(&self) {
        let now = time::now();
        let turn = self.next.get().map_or(now, |next| next.max(now));
        self.next
            .set(Some(turn + Duration::from_secs(1) / CHECKS_PER_SECOND));
        let wait = turn - now;
        if wait > LATE
            && self
                .warned
                .get()
                .is_none_or(|warned| now - warned > WARNING_INTERVAL)
        {
            self.warned.set(Some(now));
            tracing::warn!(late = ?wait, "more than {CHECKS_PER_SECOND} health checks per second are configured, so \
                 their intervals are longer than specified");
        }
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// Excludes a service's endpoints that fail their first check, once another endpoint has passed.
///
/// Otherwise a restarted node would use those endpoints until `unhealthyAfter` checks have failed.
/// If no endpoint passes, the checks themselves may be misconfigured, so the normal threshold
/// applies.
#[derive(Debug, Default)]
pub(super) struct FirstResults {
    has_passed: Cell<bool>,
    failed: RefCell<Vec<Weak<EndpointHealth>>>,
}

impl FirstResults {
    fn note(&self, health: &Arc<EndpointHealth>, is_pass: bool) {
        let mut failed = self.failed.borrow_mut();
        if is_pass {
            self.has_passed.set(true);
        } else {
            if failed.len() == failed.capacity() {
                failed.retain(|health| health.strong_count() > 0);
            }
            failed.push(Arc::downgrade(health));
        }
        if self.has_passed.get() {
            failed
                .drain(..)
                .filter_map(|health| health.upgrade())
                .for_each(|health| health.await_check());
        }
    }
}

/// The running checks of one endpoint. Dropping this value stops the checks but keeps their
/// verdict.
#[derive(Debug)]
pub(super) struct EndpointChecks {
    pub(super) health: Arc<EndpointHealth>,
    /// True once a check has finished.
    pub(super) has_result: Rc<Cell<bool>>,
    _task: AbortOnDropHandle<()>,
}

impl EndpointChecks {
    /// Starts checking `endpoint` periodically.
    pub(super) fn start(
        endpoint: Rc<Endpoint>,
        settings: Check,
        health: Arc<EndpointHealth>,
        pace: Rc<Pace>,
        first: Rc<FirstResults>,
    ) -> EndpointChecks {
        let has_result = Rc::default();
        let task = spawn_local(run(
            endpoint,
            settings,
            Arc::clone(&health),
            pace,
            first,
            Rc::clone(&has_result),
        ));
        EndpointChecks {
            health,
            has_result,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

async fn run(
    endpoint: Rc<Endpoint>,
    settings: Check,
    health: Arc<EndpointHealth>,
    pace: Rc<Pace>,
    first: Rc<FirstResults>,
    has_result: Rc<Cell<bool>>,
) {
    let policy = &settings.policy;
    loop {
        pace.turn().await;
        let begun = time::now();
        let result = check(&endpoint, &settings).await.map(drop);
        let elapsed = time::since(begun);
        if result.is_ok() && policy.port.is_none() {
            health.note_opened(time::now());
        }
        let is_lag = result.is_err() && elapsed > policy.timeout + LAG;
        let is_busy = result.is_err()
            && elapsed >= policy.timeout
            && has_result.get()
            && health.is_busy(time::now());
        if !is_lag && !is_busy {
            let is_pass = result.is_ok();
            note(&endpoint, policy, &health, result);
            if !has_result.replace(true) || is_pass {
                first.note(&health, is_pass);
            }
        }
        // Add jitter, so that nodes that started together do not keep checking at the same time.
        let interval = policy.interval.mul_f64(0.9 + 0.2 * fastrand::f64());
        let _ =
            tokio::time::timeout(interval.saturating_sub(elapsed), health.hurry.notified()).await;
    }
}

fn note(
    endpoint: &Endpoint,
    policy: &ActiveCheck,
    health: &EndpointHealth,
    result: Result<(), String>,
) {
    let reason = result.as_ref().err().cloned().unwrap_or_default();
    match health.note_check(policy, result) {
        Some(true) => {
            tracing::info!(service = %endpoint.service(), endpoint = %endpoint.label, "the endpoint is healthy")
        }
        Some(false) => {
            tracing::warn!(service = %endpoint.service(), endpoint = %endpoint.label, reason,
                "the endpoint is unhealthy and will not get requests")
        }
        None => {}
    }
}
