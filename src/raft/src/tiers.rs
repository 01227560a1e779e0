//! Distinguishes voters from learners.
//!
//! Background work grows linearly with the number of learners: voters talk to each other, and a
//! learner talks to one voter. Until the state reserves the IDs of ephemeral nodes, as in a new
//! cluster's first moments, every member behaves like a voter.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use raftgate_model::{EPHEMERAL_IDS, NodeId, State};
use tokio::sync::watch;

use super::election::timing::Timing;
use super::node_core::Raft;
use super::peers::progress::Progress;
use crate::store::{LogId, StoredMembership};

/// A view of the members' roles that does not keep the node alive.
#[derive(Debug, Clone)]
pub(super) struct Tiers {
    pub(super) raft: watch::Receiver<Option<Raft>>,
    pub(super) states: watch::Receiver<State>,
    /// Whether this node is ephemeral, which implies the reservation even before the log has arrived.
    pub(super) is_own_ephemeral: bool,
    pub(super) progress: Arc<Progress>,
}

impl Tiers {
    pub(super) fn is_active(&self) -> bool {
        self.is_own_ephemeral || self.states.borrow().reserves_ephemeral_ids()
    }

    /// Returns the latest membership in the log, which is empty until Raft is running.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        let raft = self.raft.borrow();
        raft.as_ref().map_or_else(Arc::default, |raft| {
            Arc::clone(&raft.server_metrics().borrow_watched().membership_config)
        })
    }

    pub(super) fn voters(&self) -> Vec<NodeId> {
        self.membership().voter_ids().collect()
    }

    /// Returns true if node `id` talks to only one voter.
    pub(super) fn is_learner(&self, id: NodeId) -> bool {
        self.is_active()
            && !self
                .membership()
                .get_joint_config()
                .iter()
                .any(|voters| voters.contains(&id))
    }

    pub(super) fn is_ephemeral(&self, id: NodeId) -> bool {
        EPHEMERAL_IDS.contains(&id) && self.is_active()
    }

    /// Returns true if `counts` holds for a majority of each set of voters.
    pub(super) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.membership()
            .get_joint_config()
            .iter()
            .all(|set| set.iter().filter(|&&id| counts(id)).count() > set.len() / 2)
    }

    /// Returns true if this node has the leader's lease, and its replication has not stalled.
    pub(super) fn leads(&self, timing: &Timing) -> bool {
        let is_stalled = self.progress.records().is_stalled;
        !is_stalled && self.has_lease(timing)
    }

    /// Returns true if this node is the leader, and a quorum has acknowledged it within its lease.
    pub(super) fn has_lease(&self, timing: &Timing) -> bool {
        let Some(metrics) = self.raft.borrow().as_ref().map(Raft::metrics) else {
            return false;
        };
        let metrics = metrics.borrow_watched();
        let acknowledged = metrics.last_quorum_acked.as_ref();
        let is_alone = || {
            metrics
                .membership_config
                .get_joint_config()
                .iter()
                .flatten()
                .all(|id| *id == metrics.id)
        };
        metrics.current_leader == Some(metrics.id)
            && (acknowledged.is_some_and(|sent| timing.is_leased(**sent)) || is_alone())
    }

    /// Returns the last entry that member `id` has acknowledged, if this node is the leader.
    pub(super) fn matched(&self, id: NodeId) -> Option<LogId> {
        let metrics = self.raft.borrow().as_ref()?.metrics();
        *metrics.borrow_watched().replication.as_ref()?.get(&id)?
    }

    pub(super) fn last_log_index(&self) -> u64 {
        let metrics = self.raft.borrow().as_ref().map(Raft::metrics);
        metrics
            .and_then(|it| it.borrow_watched().last_log_index)
            .unwrap_or(0)
    }

    pub(super) fn learner_count(&self) -> usize {
        self.membership().membership().non_write_voter_ids().count()
    }
}
