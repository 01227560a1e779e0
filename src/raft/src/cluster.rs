//! The interface through which the admin API and its background work use the node. It is a trait so
//! that tests can simulate a cluster that has no leader or loses responses.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::{Command, EndpointKey, NodeId, Outcome, Revision, State};

use crate::{
    ClusterStatus, Inspector, MemberChange, MemberError, MemberLive, Node, ProposeError, ReadError,
    RegistryStatus, Trouble,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

/// A cluster node. [`Node`] is the production implementation and documents the guarantees of each
/// method.
pub trait Cluster: Send + Sync + 'static {
    /// Proposes a command and waits for its outcome.
    fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>>;
    /// Returns a state that includes every write acknowledged before this call.
    fn read(&self, deadline: Instant) -> BoxFuture<'_, Result<State, ReadError>>;
    /// Returns this node's current state, which may be stale.
    fn state(&self) -> State;
    /// Returns the cluster id in hexadecimal, or `None` until this node joins a cluster.
    fn cluster_id(&self) -> Option<Arc<str>>;
    /// Returns this node's view of the cluster.
    fn status(&self) -> ClusterStatus;
    /// Waits until every reachable member has published `revision`.
    fn wait_live(&self, revision: Revision, deadline: Instant) -> BoxFuture<'_, Vec<MemberLive>>;
    /// Waits until every responsive member is serving at least `version` of the endpoints.
    fn wait_endpoints_live(
        &self,
        version: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<MemberLive>>;
    /// Adds the node at `peer_address` as a learner.
    fn add_member(
        &self,
        peer_address: String,
        id: Option<NodeId>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MemberError>>;
    /// Raises the feature level, which determines the commands that may be used.
    fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>>;
    /// Renews a registered endpoint. Returns the time since a leader last acknowledged this node's
    /// renewals.
    fn renew_endpoint(&self, key: EndpointKey) -> Duration;
    /// Returns the ID of the node that watches the service registries, and that node's latest
    /// status report.
    fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)>;
    /// Promotes, demotes or removes a member, or makes it the leader.
    fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>>;
    /// Sends a query to another member, and returns its report or the reason why there is none.
    fn inspect(
        &self,
        _id: NodeId,
        _query: Bytes,
        _limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async { Err("this node cannot query other members".to_owned()) })
    }
    /// Passes the queries of other members to `inspector`.
    fn serve_inspections(&self, _inspector: Box<dyn Inspector>) {}
    /// Returns the time since another member last responded, if it is known.
    fn silence_of(&self, id: NodeId) -> Option<Duration> {
        self.node()?.silence_of(id)
    }
    /// Waits until every responsive member serves `version` of the status documents.
    fn wait_status_served(
        &self,
        _version: u64,
        _deadline: Instant,
    ) -> BoxFuture<'_, Vec<MemberLive>> {
        Box::pin(async { Vec::new() })
    }
    /// Returns the problems of the members that [`Cluster::status`] does not show.
    fn troubles(&self) -> Vec<Trouble> {
        self.node().map(Node::troubles).unwrap_or_default()
    }

    /// Returns the reasons why the control plane is not ready, beyond [`Cluster::status`].
    fn obstacles(&self) -> Vec<String> {
        self.node().map(Node::obstacles).unwrap_or_default()
    }

    /// Returns true if the voters confirm this node's time.
    fn is_clock_confirmed(&self) -> bool {
        self.node().is_none_or(Node::is_clock_confirmed)
    }

    /// Returns the Raft node, whose role starts and cancels controllers.
    fn node(&self) -> Option<&Node> {
        None
    }

    /// Changes a member's peer address.
    fn move_member(
        &self,
        _id: NodeId,
        _peer_address: String,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(async {
            Err(MemberError::Refused(
                "this node cannot move members".to_owned(),
            ))
        })
    }

    /// Returns true if this node joins and leaves by itself.
    fn is_ephemeral(&self) -> bool {
        self.node().is_some_and(Node::is_ephemeral)
    }
    /// Fetches the details of all members for [`Cluster::status`].
    fn refresh_status(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl Cluster for Node {
    fn node(&self) -> Option<&Node> {
        Some(self)
    }

    fn move_member(
        &self,
        id: NodeId,
        peer_address: String,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(Node::move_member(self, id, peer_address, deadline))
    }

    fn wait_status_served(
        &self,
        version: u64,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<MemberLive>> {
        Box::pin(Node::wait_status_served(self, version, deadline))
    }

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

    fn inspect(
        &self,
        id: NodeId,
        query: Bytes,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(Node::inspect(self, id, query, limit))
    }

    fn serve_inspections(&self, inspector: Box<dyn Inspector>) {
        Node::serve_inspections(self, inspector);
    }

    fn refresh_status(&self) -> BoxFuture<'_, ()> {
        Box::pin(Node::refresh_status(self))
    }
}

impl dyn Cluster {
    /// Writes status documents in the node's own name.
    pub async fn write_own(
        &self,
        documents: Vec<(String, Option<Bytes>)>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let command = crate::upkeep::own_command(None, documents);
        self.propose(command, Instant::now() + timeout)
            .await
            .map(drop)
    }
}
