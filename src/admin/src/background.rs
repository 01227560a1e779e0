//! Provides the state and the checks that the server runs as background tasks. This crate starts none.

use std::sync::{Arc, Weak};

use raftgate_controllers::backups::Backups;
use raftgate_controllers::judge::Judge;
use raftgate_controllers::members::Members;
use raftgate_controllers::trials::Trials;
use raftgate_raft::Node;

use crate::handlers::overview::{keys, losses};
use crate::impact::guards;
use crate::{Shared, upkeep};

/// The state that the admin API shares with background tasks. The references are weak, so the tasks
/// end once the router is dropped.
#[derive(Debug)]
pub struct Background {
    /// The judge of revisions.
    pub judge: Weak<Judge>,
    /// The trials.
    pub trials: Weak<Trials>,
    /// The handle for queries to the members.
    pub members: Weak<Members>,
    /// The scheduled backups.
    pub backups: Weak<Backups>,
    shared: Weak<Shared>,
}

impl Background {
    pub(crate) fn of(shared: &Arc<Shared>) -> Background {
        Background {
            judge: Arc::downgrade(&shared.judge),
            trials: Arc::downgrade(&shared.trials),
            members: Arc::downgrade(&shared.members),
            backups: Arc::downgrade(&shared.backups),
            shared: Arc::downgrade(shared),
        }
    }

    /// Examines each new table for requests that have lost a guard.
    pub fn check_guards(&self) -> impl Future<Output = ()> + Send + use<> {
        guards::run(self.shared.clone())
    }

    /// Checks a starting node's encryption keys, even if no client requests `/readyz`.
    pub fn check_keys(&self) -> impl Future<Output = ()> + Send + use<> {
        keys::check_start(self.shared.clone())
    }

    /// Notes the times of the losses that `/v1/status` reports.
    pub fn sample_losses(&self) -> impl Future<Output = ()> + Send + use<> {
        losses::run(self.shared.clone())
    }

    /// Records the exports of keys and the revoked tokens that only this node's files show.
    pub fn record_files(&self, node: Node) -> impl Future<Output = ()> + Send + use<> {
        upkeep::record_files(self.shared.clone(), node)
    }
}
