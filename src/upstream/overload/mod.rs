//! What a service has to do at present, as all workers of a node count it, and whether it may get more.
//!
//! Only services with `limits` or a `breaker` are counted; a request to any other one does not come here.
//!
//! | module | purpose |
//! |---|---|
//! | `slots` | requests in progress and connections, with a queue |
//! | `retry_budget` | retries in proportion to requests |
//! | `breaker` | stops requests while too many fail |

mod breaker;
mod retry_budget;
mod slots;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::breaker::Breaker;
use self::retry_budget::RetryBudget;
pub(super) use self::slots::Slot;
use self::slots::Slots;
use crate::model::spec::OverloadPolicy;

/// The load of one service.
#[derive(Debug, Default)]
pub struct ServiceLoad {
    requests: Arc<Slots>,
    connections: Arc<Slots>,
    /// Zero: there is no limit.
    connections_max: AtomicU32,
    retries: Mutex<RetryBudget>,
    breaker: Mutex<Breaker>,
}

/// Why a service gets no further request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// There are as many as `maxRequests`, and as many wait as may.
    Requests,
    /// Too many failed; none is sent for this long.
    Breaker(Duration),
}

/// A request that the service may get. It counts until it is dropped.
#[derive(Debug)]
pub struct Admission {
    load: Arc<ServiceLoad>,
    policy: Arc<OverloadPolicy>,
    /// Whether the breaker waits for the outcome.
    owes_outcome: bool,
    _slot: Option<Slot>,
}

impl ServiceLoad {
    /// Lets a request in, at once or within `patience`.
    ///
    /// # Errors
    ///
    /// There are too many, or too many failed.
    pub async fn admit(
        self: &Arc<Self>,
        policy: &Arc<OverloadPolicy>,
        patience: Duration,
    ) -> Result<Admission, Refused> {
        let slot = match policy.limits.max_requests {
            None => None,
            Some(max) => Some(
                self.requests
                    .take(max, policy.limits.max_pending, patience)
                    .await
                    .ok_or(Refused::Requests)?,
            ),
        };
        if let Some(policy) = &policy.breaker {
            let mut breaker = self.breaker.lock().unwrap_or_else(PoisonError::into_inner);
            let now = Instant::now();
            if !breaker.admits(policy, now) {
                return Err(Refused::Breaker(
                    breaker
                        .open_until()
                        .map_or(Duration::ZERO, |until| until - now),
                ));
            }
        }
        if policy.limits.retry_budget_percent.is_some() {
            self.retries
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .note_request(Instant::now());
        }
        Ok(Admission {
            load: Arc::clone(self),
            policy: Arc::clone(policy),
            owes_outcome: policy.breaker.is_some(),
            _slot: slot,
        })
    }

    /// When the breaker sends requests again, if it does not now.
    pub fn open_until(&self) -> Option<Instant> {
        self.breaker
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .open_until()
    }

    /// The limit of connections from now on.
    pub(super) fn limit_connections(&self, max: Option<u32>) {
        self.connections_max
            .store(max.unwrap_or(0), Ordering::Relaxed);
    }

    /// Room for a connection, at once or within `patience`. `None`: there was none.
    pub(super) async fn connection(&self, patience: Duration) -> Option<Slot> {
        let max = match self.connections_max.load(Ordering::Relaxed) {
            0 => u32::MAX,
            max => max,
        };
        self.connections.take(max, None, patience).await
    }

    /// Whether somebody waits for a connection to close.
    pub(super) fn wants_connections(&self) -> bool {
        self.connections.has_waiting()
    }
}

impl Admission {
    /// The request ended. Whether it failed counts for the breaker; gives for how long that opens because of it.
    pub fn note_outcome(&mut self, is_failure: bool) -> Option<Duration> {
        let policy = self
            .policy
            .breaker
            .as_ref()
            .filter(|_| std::mem::take(&mut self.owes_outcome))?;
        let mut breaker = self
            .load
            .breaker
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let was_open = breaker.open_until().is_some();
        breaker.note_outcome(policy, is_failure, now);
        breaker
            .open_until()
            .filter(|_| !was_open)
            .map(|until| until - now)
    }

    /// Ends the request without an outcome, because it says nothing about the service.
    pub fn excuse(&mut self) {
        if std::mem::take(&mut self.owes_outcome) {
            self.load
                .breaker
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .forget();
        }
    }

    /// Notes that a response has begun whose outcome follows at its end.
    pub fn note_headers(&self) {
        if self.owes_outcome {
            self.load
                .breaker
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .note_headers();
        }
    }

    /// Whether the budget allows the request to be sent again. If so, that counts.
    pub fn may_retry(&self) -> bool {
        match self.policy.limits.retry_budget_percent {
            None => true,
            Some(percent) => self
                .load
                .retries
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take_retry(percent, Instant::now()),
        }
    }
}

impl Drop for Admission {
    /// Without an outcome the client went away.
    fn drop(&mut self) {
        self.excuse();
    }
}
