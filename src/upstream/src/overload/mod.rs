//! Tracks the load of a service across all workers of a node.
//!
//! | module | purpose |
//! |---|---|
//! | `queue` | derives the limits of the service's queue, which is in [`raftgate_overload`] |
//! | `slots` | limits the open connections |
//! | `retry_budget` | limits retries in proportion to requests |
//! | `breaker` | stops requests while too many fail |
//!
//! A foreign team is a team that routes to a service which it does not own. It has its own retry budget.

mod breaker;
mod queue;
mod retry_budget;
mod slots;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::OverloadPolicy;
use raftgate_overload::{Places, Pool, Watch};
use raftgate_table::ServiceId;

use self::breaker::Breaker;
pub use self::queue::Refused;
use self::retry_budget::RetryBudget;
pub(super) use self::slots::Slot;

use self::slots::Slots;

/// The load of one service.
#[derive(Debug)]
pub struct ServiceLoad {
    /// The times that show whether the service is overloaded.
    pub watch: Watch,
    places: Arc<Places>,
    /// The key of the service's pool, which is the same on all nodes.
    key: u64,
    pool: OnceLock<Arc<Pool>>,
    connections: Arc<Slots>,
    /// The maximum number of connections, or zero for no limit.
    connections_max: AtomicU32,
    retries: Arc<Mutex<RetryBudget>>,
    breaker: Mutex<Breaker>,
    retries_of_teams: Mutex<HashMap<Name, Arc<Mutex<RetryBudget>>>>,
}

/// A request that the breaker has let through, and that may use the retry budget.
#[derive(Debug)]
pub struct Admission {
    load: Arc<ServiceLoad>,
    policy: Arc<OverloadPolicy>,
    /// True while the breaker is waiting for the outcome.
    owes_outcome: bool,
    retries: Arc<Mutex<RetryBudget>>,
}

impl ServiceLoad {
    pub(crate) fn new(service: &ServiceId, places: &Arc<Places>) -> ServiceLoad {
        ServiceLoad {
            watch: Watch::default(),
            places: Arc::clone(places),
            key: queue::key_of(service),
            pool: OnceLock::new(),
            connections: Arc::default(),
            connections_max: AtomicU32::new(0),
            retries: Arc::default(),
            breaker: Mutex::default(),
            retries_of_teams: Mutex::default(),
        }
    }

    /// Admits a request of the service's owner, or of the team `foreign`.
    ///
    /// # Errors
    ///
    /// Fails if the breaker is open.
    pub fn admit(
        self: &Arc<Self>,
        policy: &Arc<OverloadPolicy>,
        foreign: Option<&Name>,
    ) -> Result<Admission, Refused> {
        if let Some(policy) = &policy.breaker {
            let mut breaker = self.breaker.lock();
            let now = time::now();
            if !breaker.admits(policy, now) {
                return Err(Refused::Breaker(
                    breaker
                        .open_until()
                        .map_or(Duration::ZERO, |until| until - now),
                ));
            }
        }
        let retries = foreign.map_or_else(
            || Arc::clone(&self.retries),
            |team| {
                let new = || Arc::new(Mutex::new(RetryBudget::of_foreign_team()));
                Arc::clone(
                    self.retries_of_teams
                        .lock()
                        .entry(team.clone())
                        .or_insert_with(new),
                )
            },
        );
        if policy.limits.retry_budget_percent.is_some() {
            retries.lock().note_request(time::now());
        }
        Ok(Admission {
            load: Arc::clone(self),
            policy: Arc::clone(policy),
            owes_outcome: policy.breaker.is_some(),
            retries,
        })
    }

    /// Returns the time at which requests resume, if the breaker is open.
    pub fn open_until(&self) -> Option<Instant> {
        self.breaker.lock().open_until()
    }

    /// Sets the maximum number of connections.
    pub(super) fn limit_connections(&self, max: Option<u32>) {
        self.connections_max
            .store(max.unwrap_or(0), Ordering::Relaxed);
    }

    /// Reserves a slot for a connection. Returns `None` if none becomes free within `wait_max`.
    pub(super) async fn connection(&self, wait_max: Duration) -> Option<Slot> {
        let max = match self.connections_max.load(Ordering::Relaxed) {
            0 => u32::MAX,
            max => max,
        };
        self.connections.take(max, wait_max).await
    }

    /// Returns true if a request is waiting for a connection slot.
    pub(super) fn wants_connections(&self) -> bool {
        self.connections.has_waiting()
    }
}

impl Admission {
    /// Reports the outcome of the request to the breaker. If this opens the breaker, returns how
    /// long it will stay open.
    pub fn note_outcome(&mut self, is_failure: bool) -> Option<Duration> {
        let policy = self
            .policy
            .breaker
            .as_ref()
            .filter(|_| std::mem::take(&mut self.owes_outcome))?;
        let mut breaker = self.load.breaker.lock();
        let now = time::now();
        let was_open = breaker.open_until().is_some();
        breaker.note_outcome(policy, is_failure, now);
        breaker
            .open_until()
            .filter(|_| !was_open)
            .map(|until| until - now)
    }

    /// Ends the request without reporting an outcome, for results that say nothing about the
    /// service's health.
    pub fn excuse(&mut self) {
        if std::mem::take(&mut self.owes_outcome) {
            self.load.breaker.lock().forget();
        }
    }

    /// Notes that a response has begun, although its outcome will not be known until it ends.
    pub fn note_headers(&self) {
        if self.owes_outcome {
            self.load.breaker.lock().note_headers();
        }
    }

    /// Returns true and counts the retry if the retry budget allows one.
    pub fn may_retry(&self) -> bool {
        match self.policy.limits.retry_budget_percent {
            None => true,
            Some(percent) => self.retries.lock().take_retry(percent, time::now()),
        }
    }
}

impl Drop for Admission {
    /// A request that is dropped without an outcome was cancelled by the client.
    fn drop(&mut self) {
        self.excuse();
    }
}
