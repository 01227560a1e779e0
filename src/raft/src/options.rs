//! The options for starting a node.

use std::collections::BTreeMap;
use std::time::Duration;

use raftgate_model::{NodeId, Published};
use raftgate_observe::{Metrics, SchedulingGap};
use tokio::sync::watch;

use super::peers::transport::Transport;
use crate::store::Opened;

/// The Raft timing settings. All nodes of a cluster should use the same values.
///
/// A node stretches the election timeouts up to 20 times on a slow machine, and 40 on a slow
/// network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftSettings {
    /// The interval between a leader's heartbeats. The default is 50 ms.
    pub heartbeat: Duration,
    /// The minimum time without a leader before a node starts an election. The default is 150 ms.
    pub election_timeout_min: Duration,
    /// The maximum election timeout, which is also the leader's lease. The default is 250 ms.
    pub election_timeout_max: Duration,
}

impl Default for RaftSettings {
    fn default() -> RaftSettings {
        RaftSettings {
            heartbeat: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(250),
        }
    }
}

/// The arguments of [`super::Node::start`].
#[derive(Debug)]
pub struct NodeOptions {
    /// This node's ID. If unset, the ID comes from the data directory or from the cluster that the
    /// node joins.
    pub node_id: Option<NodeId>,
    /// The cluster's name. Nodes with a different cluster name are refused.
    pub cluster_name: String,
    /// The peer addresses of all members of a new cluster, including this node. If empty, this node
    /// joins a running cluster.
    pub initial_members: BTreeMap<NodeId, String>,
    /// The peer address of any member of the cluster to join. If unset, an empty node with no
    /// initial members waits to be added.
    pub join: Option<String>,
    /// The peer address that this node advertises when it joins a cluster.
    pub peer_address: String,
    /// The Raft timing settings.
    pub settings: RaftSettings,
    /// The opened data directory.
    pub opened: Opened,
    /// The address of this node's admin API, which is advertised to the other members.
    pub admin_address: String,
    /// The revision and endpoints version that this node's table serves.
    pub published: watch::Receiver<Published>,
    /// The transport for incoming and outgoing peer connections. Its listener must already be
    /// bound.
    pub transport: Transport,
    /// The measured scheduling delay of this process.
    pub scheduling_gap: SchedulingGap,
    /// This node's metrics.
    pub metrics: Metrics,
}
