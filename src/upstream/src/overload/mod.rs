//! Tracks the load of a service across all workers of a node, and decides whether to admit more
//! requests.
//!
//! Only services with `limits` or a `breaker` are tracked. Requests to other services bypass this
//! module.
//!
//! | module | purpose |
//! |---|---|
//! | `slots` | limits requests in progress and connections, with a queue |
//! | `retry_budget` | limits retries in proportion to requests |
//! | `breaker` | stops requests while too many fail |
//!
//! A foreign team is a team that routes to a service which it does not own. It can use half of each limit,
//! and has its own retry budget.

mod breaker;
mod retry_budget;
mod slots;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::Name;
use raftgate_model::spec::{OverloadPolicy, ServiceSpec};

use self::breaker::Breaker;
use self::retry_budget::RetryBudget;
pub(super) use self::slots::Slot;

use self::slots::Slots;

/// The load of one service.
#[derive(Debug, Default)]
pub struct ServiceLoad {
    requests: Arc<Slots>,
    connections: Arc<Slots>,
    /// The maximum number of connections, or zero for no limit.
    connections_max: AtomicU32,
    retries: Arc<Mutex<RetryBudget>>,
    breaker: Mutex<Breaker>,
    teams: Mutex<HashMap<Name, TeamLoad>>,
}

/// One foreign team's part of the load.
#[derive(Debug, Clone)]
struct TeamLoad {
    requests: Arc<Slots>,
    retries: Arc<Mutex<RetryBudget>>,
}

/// The reason why a request to a service was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// `maxRequests` is reached, and the queue is full or the wait timed out.
    Requests,
    /// The circuit breaker is open. The value is the remaining time for which it stays open.
    Breaker(Duration),
}

/// A permit for one request to a service. It counts towards the limits until it is dropped.
#[derive(Debug)]
pub struct Admission {
    load: Arc<ServiceLoad>,
    policy: Arc<OverloadPolicy>,
    /// True while the breaker is waiting for the outcome.
    owes_outcome: bool,
    retries: Arc<Mutex<RetryBudget>>,
    _slot: Option<Slot>,
    team_slot: Option<Slot>,
}

impl ServiceLoad {
    /// Admits a request, waiting up to `wait_max` for a free slot.
    ///
    /// # Errors
    ///
    /// Fails if the service has too many requests or its breaker is open.
    pub async fn admit(
        self: &Arc<Self>,
        policy: &Arc<OverloadPolicy>,
        wait_max: Duration,
    ) -> Result<Admission, Refused> {
        self.enter(policy, policy.limits.max_pending, wait_max, &self.retries)
            .await
    }

    /// Like [`ServiceLoad::admit`], but for a request of the team `foreign`.
    pub async fn admit_foreign_team(
        self: &Arc<Self>,
        policy: &Arc<OverloadPolicy>,
        service: &ServiceSpec,
        foreign: &Name,
    ) -> Result<Admission, Refused> {
        let own = self.load_of(foreign);
        let limits = &policy.limits;
        // Over HTTP/1.1, each request occupies a connection.
        let connections = limits
            .max_connections
            .filter(|_| !service.protocol.carries_grpc());
        let max = limits.max_requests.into_iter().chain(connections).min();
        let max = max.map_or(u32::MAX, |max| (max / 2).max(1));
        let waiting_max = limits.max_pending.map(|max| max / 2);
        let started = time::now();
        let slot = own
            .requests
            .take(max, waiting_max, service.connect_timeout)
            .await;
        let slot = slot.ok_or(Refused::Requests)?;
        let wait_max = service.connect_timeout.saturating_sub(time::since(started));
        let mut admission = self
            .enter(policy, waiting_max, wait_max, &own.retries)
            .await?;
        admission.team_slot = Some(slot);
        Ok(admission)
    }

    fn load_of(&self, foreign: &Name) -> TeamLoad {
        let mut teams = self.teams.lock();
        let new = || TeamLoad {
            requests: Arc::default(),
            retries: Arc::new(Mutex::new(RetryBudget::of_foreign_team())),
        };
        teams.entry(foreign.clone()).or_insert_with(new).clone()
    }

    async fn enter(
        self: &Arc<Self>,
        policy: &Arc<OverloadPolicy>,
        waiting_max: Option<u32>,
        wait_max: Duration,
        retries: &Arc<Mutex<RetryBudget>>,
    ) -> Result<Admission, Refused> {
        let slot = match policy.limits.max_requests {
            None => None,
            Some(max) => Some(
                self.requests
                    .take(max, waiting_max, wait_max)
                    .await
                    .ok_or(Refused::Requests)?,
            ),
        };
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
        if policy.limits.retry_budget_percent.is_some() {
            retries.lock().note_request(time::now());
        }
        Ok(Admission {
            load: Arc::clone(self),
            policy: Arc::clone(policy),
            owes_outcome: policy.breaker.is_some(),
            retries: Arc::clone(retries),
            _slot: slot,
            team_slot: None,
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
        self.connections.take(max, None, wait_max).await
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
