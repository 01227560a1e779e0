//! The cluster and its members.

use raftgate_model::{EPHEMERAL_IDS, NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// The cluster's ID, or null if this node does not belong to a cluster yet.
    pub cluster_id: Option<String>,
    /// The cluster's configured name.
    pub cluster_name: String,
    /// The ID of the responding node.
    pub node_id: NodeId,
    /// The leader's ID, or null without a quorum.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this node knows of a leader that a quorum follows.
    pub quorum: bool,
    /// All members, ordered by ID.
    pub members: Vec<Member>,
    /// The latest revision that this node has applied.
    pub revision: Revision,
    /// The digest of the configuration at that revision.
    pub digest: String,
    /// The digest of the whole replicated state.
    pub state_digest: String,
    /// The version of the registered and discovered endpoints.
    pub endpoints_version: u64,
    /// The digest of those endpoints.
    pub endpoints_digest: String,
    /// The last index in this node's log.
    pub last_log_index: u64,
    /// The highest index that is known to be committed.
    pub committed_index: u64,
    /// The last index that this node has applied.
    pub applied_index: u64,
    /// The last index that the newest snapshot covers.
    pub snapshot_index: u64,
    /// The last index that was removed from the log.
    pub purged_index: u64,
    /// The error, if this node's storage has failed.
    pub storage_failed: Option<String>,
    /// The error, if this node cannot form or join a cluster.
    pub bootstrap_failed: Option<String>,
    /// The feature level, which determines the features that may be used.
    pub feature_level: u32,
    /// The message, if this node was removed from the cluster.
    pub removed: Option<String>,
    /// The two sets of voters, if a membership change is in progress.
    pub joint_voters: Option<Vec<Vec<NodeId>>>,
    /// A description of the difference, if a member's state differs from this node's.
    pub diverged: Option<String>,
    /// The note, which only the simulated future version has.
    #[cfg(feature = "next-format")]
    pub note: String,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// The member's ID.
    pub id: NodeId,
    /// The member's role: `voter` or `learner`.
    pub role: String,
    /// The address at which peers reach the member.
    pub peer_address: String,
    /// The address of the member's admin API.
    pub admin_address: String,
    /// The member's raftgate version. It is empty until the member has responded.
    pub version: String,
    /// The latest revision that the member has applied, or null if it has not responded yet.
    pub revision: Option<Revision>,
    /// The digest of the member's configuration at that revision.
    pub digest: Option<String>,
    /// The revision that the member serves.
    pub published: Option<Revision>,
    /// The number of log entries by which the member lags behind.
    pub lag_entries: u64,
    /// Whether the member has responded within the last second, or three seconds if it or this node
    /// is a learner.
    pub reachable: bool,
    /// A description of the difference, if the member's state differs from the majority's.
    pub diverged: Option<String>,
}

impl Member {
    /// Returns the role for people to read, which distinguishes ephemeral nodes from other learners.
    pub fn shown_role(&self) -> &str {
        match self.role == "learner" && EPHEMERAL_IDS.contains(&self.id) {
            true => "ephemeral",
            false => &self.role,
        }
    }
}

/// The members after a change, as the responding node sees them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Membership {
    /// The ID of the affected member, or null if the member was removed.
    pub id: Option<NodeId>,
    /// The leader's ID, or null without a quorum.
    pub leader: Option<NodeId>,
    /// All members, ordered by ID.
    pub members: Vec<Member>,
}

/// A request to add a node that is waiting to join.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AddMember {
    /// The node's peer address, as `host:port`.
    pub peer_address: String,
    /// The ID to assign. By default, the cluster chooses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub id: Option<NodeId>,
}

/// A request to change a member's address.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoveMember {
    /// The new peer address, as `host:port`.
    pub peer_address: String,
}

/// A request to promote or demote a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ChangeMember {
    /// The new role.
    pub role: MemberRole,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum MemberRole {
    /// A member that votes and counts towards the quorum.
    Voter,
    /// A member that only replicates the log.
    Learner,
}

/// A request to transfer leadership.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransferLeadership {
    /// The ID of the voter that becomes the leader.
    #[schemars(range(min = 1))]
    pub id: NodeId,
}

/// A request to raise the feature level.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RaiseFeatureLevel {
    /// The new level, which every member must support.
    pub level: u32,
}

/// The cluster's feature level.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FeatureLevel {
    /// The level that the responding node has applied.
    pub feature_level: u32,
}
