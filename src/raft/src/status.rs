//! A node's view of its cluster, for status output and readiness checks.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use raftgate_model::{Digest, EPHEMERAL_IDS, NodeId, Revision};

use super::health::report::Report;
use super::server::VERSION;
use super::shared::Shared;

/// The status of the cluster as this node sees it.
#[derive(Debug, Clone, Default)]
pub struct ClusterStatus {
    /// The cluster ID as a UUID, or `None` if this node does not belong to a cluster yet.
    pub cluster_id: Option<Arc<str>>,
    /// The cluster's configured name.
    pub cluster_name: Arc<str>,
    /// This node's ID.
    pub node_id: NodeId,
    /// The leader that a quorum follows, as far as this node knows, or `None` without a quorum.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this node knows of a leader that a quorum follows.
    pub quorum: bool,
    /// All members, ordered by ID.
    pub members: Vec<MemberStatus>,
    /// The storage error, if this node's storage has failed.
    pub storage_failed: Option<String>,
    /// The error that prevents this node from forming or joining a cluster, if any.
    pub bootstrap_failed: Option<String>,
    /// The removal message, if this node was removed from the cluster.
    pub removed: Option<String>,
    /// The two voter sets of a membership change in progress.
    pub joint: Option<Vec<Vec<NodeId>>>,
    /// A description of any divergence: which member differs from this node, at which revision or
    /// log ID, and how this node reacts.
    pub diverged: Option<String>,
    /// The last log index on this node.
    pub last_log_index: u64,
    /// The highest index known to be committed, either according to Raft or because a member
    /// reported having applied it.
    pub committed_index: u64,
    /// The last index that this node has applied.
    pub applied_index: u64,
    /// The last index that the newest snapshot covers.
    pub snapshot_index: u64,
    /// The last purged index.
    pub purged_index: u64,
}

/// A member's role in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A member that votes and counts towards the quorum.
    Voter,
    /// A member that only replicates the log.
    Learner,
}

impl Role {
    /// Returns `voter` or `learner`.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Voter => "voter",
            Role::Learner => "learner",
        }
    }
}

/// The status of one member.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The member's node ID.
    pub id: NodeId,
    /// The member's role.
    pub role: Role,
    /// The address at which peers reach the member.
    pub peer_address: String,
    /// The address of the member's admin API.
    pub admin_address: String,
    /// The member's raftgate version. It is empty until the member has responded.
    pub version: String,
    /// The last reported revision of the member's state, or `None` if it has not responded yet.
    pub revision: Option<Revision>,
    /// The digest of the member's state at `revision`.
    pub digest: Option<Digest>,
    /// The last reported revision that the member's table serves.
    pub published: Option<Revision>,
    /// The number of entries by which the member lags behind the last log index known to this node.
    pub lag_entries: u64,
    /// Whether the member has responded within the last second, or three seconds if it or this node
    /// is a learner.
    pub reachable: bool,
    /// A description of how the member differs from the majority, or from this node if no majority
    /// is known. It is `None` if the member agrees.
    pub diverged: Option<String>,
}

/// The result of waiting for one member to publish a revision or an endpoints version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberLive {
    /// The member's node ID.
    pub id: NodeId,
    /// The last published revision that the member reported, or `None` if it has never responded to
    /// this node.
    pub revision: Option<Revision>,
    /// Whether the member serves the requested version or a later one.
    pub live: bool,
    /// The reason that the member is not live, or `None` if it is live.
    pub reason: Option<String>,
    /// The member's silence, if that has ended the wait.
    pub silence: Option<Silence>,
}

/// The kind of member that does not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    /// A numbered member.
    Numbered,
    /// An ephemeral node, which no wait depends on.
    Ephemeral,
}

impl MemberLive {
    /// Returns true if the wait has ended because the member does not respond.
    pub fn is_silent(&self) -> bool {
        self.silence.is_some()
    }

    /// Returns true if the member is live, or is a silent ephemeral node, which no wait depends on.
    pub fn is_settled(&self) -> bool {
        self.live || self.silence == Some(Silence::Ephemeral)
    }
}

pub(super) fn status(shared: &Shared) -> ClusterStatus {
    let core = &shared.core;
    let applied = core.applied.borrow().clone();
    let leader = core.leader_with_quorum();
    let mut diverged = shared.divergence.diverged(core);
    let mut status = ClusterStatus {
        cluster_id: core.identity.cluster_text(),
        cluster_name: Arc::clone(&core.identity.cluster_name),
        node_id: core.node_id(),
        leader,
        quorum: leader.is_some(),
        storage_failed: core.storage_failure(),
        bootstrap_failed: shared.formation.failed.borrow().clone(),
        removed: core.removed.borrow().clone(),
        diverged: diverged.summary,
        applied_index: applied.log_id.map_or(0, |id| id.index),
        ..ClusterStatus::default()
    };
    let Some(raft) = core.raft() else {
        return status;
    };
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    status.term = metrics.current_term;
    status.last_log_index = metrics.last_log_index.unwrap_or(0);
    let committed = metrics
        .cluster_committed
        .max(metrics.local_committed)
        .map_or(0, |id| id.index);
    status.committed_index = committed.max(core.member_reports.applied_elsewhere());
    status.snapshot_index = metrics.snapshot.map_or(0, |id| id.index);
    status.purged_index = metrics.purged.map_or(0, |id| id.index);
    let joint = metrics.membership_config.membership().get_joint_config();
    // A removed node never learns how the change ended.
    let is_changing = joint.len() > 1 && status.removed.is_none();
    status.joint = is_changing.then(|| {
        joint
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect()
    });
    let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
    // A removed node still has the old membership, which includes itself.
    let known = metrics
        .membership_config
        .nodes()
        .filter(|(id, _)| status.removed.is_none() || **id != status.node_id);
    for (&id, member) in known {
        let mut member_status = MemberStatus {
            id,
            role: if voters.contains(&id) {
                Role::Voter
            } else {
                Role::Learner
            },
            peer_address: member.peer_address.clone(),
            admin_address: member.admin_address.clone(),
            version: String::new(),
            revision: None,
            digest: None,
            published: None,
            lag_entries: status.last_log_index,
            reachable: core.is_reachable(id),
            diverged: diverged.members.remove(&id),
        };
        if id == core.node_id() {
            member_status.version = VERSION.to_owned();
            member_status.admin_address = core.identity.admin_address.clone();
            member_status.revision = Some(applied.state.revision());
            member_status.digest = Some(applied.state.digest());
            member_status.published = Some(core.published.borrow().revision);
            member_status.lag_entries = status
                .last_log_index
                .max(status.committed_index)
                .saturating_sub(status.applied_index);
            member_status.reachable = true;
        } else if let Some(report) = core.member_reports.report(id) {
            member_status.fill(&report, status.last_log_index);
        }
        status.members.push(member_status);
    }
    status
}

impl MemberStatus {
    /// Returns true if the member is unreachable and needs an operator. The leader removes an
    /// ephemeral one by itself.
    pub fn is_missed(&self) -> bool {
        !self.reachable && !self.is_ephemeral()
    }

    /// Returns true for a learner that joins and leaves by itself.
    pub fn is_ephemeral(&self) -> bool {
        self.role == Role::Learner && EPHEMERAL_IDS.contains(&self.id)
    }

    fn fill(&mut self, report: &Report, last_log_index: u64) {
        self.version.clone_from(&report.version);
        self.admin_address.clone_from(&report.admin_address);
        self.revision = Some(report.revision);
        self.digest = Some(report.digest);
        self.published = Some(report.published);
        self.lag_entries = last_log_index.saturating_sub(report.applied.map_or(0, |id| id.index));
        if self.diverged.is_none() {
            self.diverged = report
                .stands_aside
                .as_ref()
                .map(|reason| format!("it has isolated itself: {reason}"));
        }
    }
}
