//! What the admin API asks of the node: a trait, so that tests can have a cluster without a leader, or one that loses answers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::model::path::EscapedSlashes;
use crate::model::{Command, EndpointKey, NodeId, Outcome, Revision, State};
use crate::raft::{
    ClusterStatus, MemberChange, MemberError, MemberLive, Node, ProposeError, ReadError,
    RegistryStatus,
};

/// Whether this node's proxy takes requests. `server` knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// No committed table is served yet.
    #[default]
    Starting,
    /// A committed table is served.
    Serving,
    /// The node is stopping: requests under way are finished, new ones should go elsewhere.
    Draining,
}

/// A listener, as far as it matters for matching.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// Its name.
    pub name: String,
    /// Where it listens, as configured: listeners of one address share its requests.
    pub address: SocketAddr,
    /// The hosts that it takes; `None`: all.
    pub hostname: Option<String>,
    /// Whether it speaks TLS.
    pub tls: bool,
    /// Networks whose senders are believed what they say of others.
    pub trusted_proxies: Vec<(IpAddr, u8)>,
    /// What it does with `%2f` in a path.
    pub escaped_slashes: EscapedSlashes,
}

/// A node of the cluster. [`Node`] is the one outside tests; its documentation says what each call promises.
pub trait Cluster: Send + Sync + 'static {
    /// Proposes a command and waits for its outcome.
    fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>>;
    /// A State that holds everything that was acknowledged before this call.
    fn read(&self, deadline: Instant) -> BoxFuture<'_, Result<State, ReadError>>;
    /// This node's State as it stands.
    fn state(&self) -> State;
    /// The cluster's id in hexadecimal; `None` until this node belongs to one.
    fn cluster_id(&self) -> Option<Arc<str>>;
    /// What this node knows of the cluster.
    fn status(&self) -> ClusterStatus;
    /// Waits until every member that answers has published `revision`.
    fn wait_live(&self, revision: Revision, deadline: Instant) -> BoxFuture<'_, Vec<MemberLive>>;
    /// Waits until every member that responds serves the endpoints of `version`.
    fn wait_endpoints_live(
        &self,
        version: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<MemberLive>>;
    /// Lets the node at `peer_address` in as a learner.
    fn add_member(
        &self,
        peer_address: String,
        id: Option<NodeId>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MemberError>>;
    /// Raises the level of features that commands may use.
    fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>>;
    /// A registered endpoint is still there. Gives how long no leader has taken word of such renewals.
    fn renew_endpoint(&self, key: EndpointKey) -> Duration;
    /// The node that follows service registries, and what it said of them last.
    fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)>;
    /// Changes one member.
    fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>>;
}

impl Cluster for Node {
    fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(Node::propose(self, command, deadline))
    }

    fn read(&self, deadline: Instant) -> BoxFuture<'_, Result<State, ReadError>> {
        Box::pin(Node::read(self, deadline))
    }

    fn state(&self) -> State {
        Node::state(self)
    }

    fn cluster_id(&self) -> Option<Arc<str>> {
        Node::cluster_id(self)
    }

    fn status(&self) -> ClusterStatus {
        Node::status(self)
    }

    fn wait_live(&self, revision: Revision, deadline: Instant) -> BoxFuture<'_, Vec<MemberLive>> {
        Box::pin(Node::wait_live(self, revision, deadline))
    }

    fn wait_endpoints_live(
        &self,
        version: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<MemberLive>> {
        Box::pin(Node::wait_endpoints_live(self, version, deadline))
    }

    fn add_member(
        &self,
        peer_address: String,
        id: Option<NodeId>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MemberError>> {
        Box::pin(async move { Node::add_member(self, &peer_address, id, deadline).await })
    }

    fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(Node::raise_feature_level(self, level, deadline))
    }

    fn renew_endpoint(&self, key: EndpointKey) -> Duration {
        Node::renew_endpoint(self, key)
    }

    fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)> {
        Node::registries(self)
    }

    fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(Node::change_member(self, change, deadline))
    }
}
