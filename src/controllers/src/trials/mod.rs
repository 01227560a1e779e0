//! Runs the trials, which try a change on a share of the requests, and promotes or aborts them.
//!
//! | module | purpose |
//! |---|---|
//! | `controller` | runs each trial on the leader, whether or not its client stays connected |
//! | `run` | decides the grants and the verdict, without I/O |
//! | `member` | follows the leader's orders, and reports this node's counts |
//! | `conclusion` | promotes or discards a trial, and stores its verdict |
//!
//! The admin API starts a trial. It is also the [`Host`], because a promotion is a client's write,
//! with all its checks. [`raftgate_model::trial`] has the stored form.

mod conclusion;
mod controller;
mod member;
mod run;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftgate_model::trial::{Progress, Running, TrialId};
use raftgate_model::{Name, State};
use raftgate_observe::{AuditEntry, Metrics};
use raftgate_table::Live;
use tokio::time::Instant;

pub use self::conclusion::{ConclusionError, Decision, conclude};
pub use self::controller::run;
pub use self::member::{Member, Order, Report};
use crate::members::Members;

crate::queries! {
    /// Has the member take part in a trial, and requests its counts.
    pub Trial(Order) -> Report;
    /// Requests the leader's figures of a trial.
    pub TrialProgress(TrialId) -> Option<Progress>;
}

/// The services that the end of a trial needs from the admin API.
pub trait Host: Send + Sync {
    /// Activates the trial's upload as its author, after the checks of a new write.
    fn promote<'a>(
        &'a self,
        running: &'a Running,
        state: &'a State,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), PromotionError>>;

    /// Returns the status documents that purge the cached responses of `services`.
    fn purges(&self, state: &State, services: &[&Name]) -> BTreeMap<String, Option<Bytes>>;

    /// Adds a line to the audit log.
    fn audit(&self, entry: AuditEntry);
}

/// The reason why a [`Host`] has not promoted a trial.
#[derive(Debug)]
pub enum PromotionError {
    /// A check has refused the write, so the trial is aborted.
    Refused(String),
    /// The write may succeed later, or may have been applied.
    Temporary(String),
}

/// The trials on one node.
pub struct Trials {
    members: Arc<Members>,
    live: Arc<Live>,
    metrics: Metrics,
    host: Weak<dyn Host>,
    /// The figures of the trials that this node runs.
    figures: Mutex<HashMap<TrialId, Progress>>,
}

impl Trials {
    /// Creates the handle. No trial runs until it is passed to [`run()`].
    pub fn new(
        members: Arc<Members>,
        live: Arc<Live>,
        metrics: Metrics,
        host: Weak<dyn Host>,
    ) -> Trials {
        Trials {
            members,
            live,
            metrics,
            host,
            figures: Mutex::default(),
        }
    }

    /// Returns this node's report for [`TrialProgress`].
    pub fn own_progress(&self, id: TrialId) -> Option<Progress> {
        self.figures.lock().get(&id).cloned()
    }

    /// Fetches the figures of a running trial from the leader.
    pub async fn progress(&self, id: TrialId) -> Option<Progress> {
        let status = self.members.cluster.status();
        let query = TrialProgress(id);
        self.members
            .one(status.node_id, status.leader?, query)
            .await?
    }
}
