//! The state with which a node forms a new cluster, or finds the one to join.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftgate_model::NodeId;
use tokio::sync::watch;

use super::bootstrap::members_hash;
use super::join::JoinTarget;
use super::levels::FirstLevel;
use crate::health::troubles::Trouble;
use crate::options::NodeOptions;
use crate::store::ClusterId;

/// A node's way into its cluster, and the reasons why it has not found one.
#[derive(Debug)]
pub(crate) struct Formation {
    pub(crate) initial_members: BTreeMap<NodeId, String>,
    /// The hash of the cluster name and the initial members.
    pub(super) members_hash: Bytes,
    pub(crate) first_level: FirstLevel,
    /// The member to contact in order to join a cluster.
    pub(super) join_target: watch::Sender<Option<JoinTarget>>,
    /// The only cluster that this node may join, if it has been a member before.
    pub(crate) former_cluster: Option<ClusterId>,
    /// The error that prevents this node from forming or joining a cluster.
    pub(crate) failed: watch::Sender<Option<String>>,
    /// The finding that this node's settings name a node of another cluster.
    pub(crate) other_cluster: watch::Sender<Option<Trouble>>,
}

impl Formation {
    pub(crate) fn new(options: &NodeOptions, former_cluster: Option<ClusterId>) -> Formation {
        let join_target = options.join.clone().map(|address| JoinTarget {
            address,
            node_id: None,
        });
        Formation {
            initial_members: options.initial_members.clone(),
            members_hash: members_hash(&options.cluster_name, &options.initial_members),
            first_level: FirstLevel::default(),
            join_target: watch::Sender::new(join_target),
            former_cluster,
            failed: watch::Sender::default(),
            other_cluster: watch::Sender::default(),
        }
    }
}
