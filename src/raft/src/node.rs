//! The handle to a running node.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::limits::Limits;
use raftgate_identity::secrets::ClusterKeys;
use raftgate_model::{Command, EndpointKey, NodeId, Outcome, Revision, State};
use raftgate_observe::KnownBug;
use tokio::sync::watch;
use tokio::time::Instant;

use super::election::timing::Stretch;
use super::ephemeral::Ephemeral;
use super::error::{MemberError, ProposeError, ReadError, StartError};
use super::health::troubles::Trouble;
use super::health::writes;
use super::membership::MemberChange;
use super::membership::cluster_keys::KeySharing;
use super::options::NodeOptions;
use super::places::{self, PlaceSharing};
use super::proposals::wait_live::Awaited;
use super::rate_limits::{self, CountSharing};
use super::replica;
use super::reports::{DISCOVERY_CONTROLLER, RegistryStatus};
use super::shared::Shared;
use super::start::{Kind, start};
use super::status::{ClusterStatus, MemberLive};
use super::upkeep::{authority, rotation, voters};
use crate::controller::Reports;
use crate::health::{exchange, troubles};
use crate::membership::{join, leader_transfer, levels, requests};
use crate::proposals::wait_live;
use crate::store::AppliedState;
use crate::{ephemeral, proposals, reports, status};

/// A running node. Clones are cheap and refer to the same node.
///
/// The node's tasks run on the runtime that started it, but its methods may be called from any
/// runtime.
#[derive(Debug, Clone)]
pub struct Node {
    current: watch::Sender<Arc<Shared>>,
    states: watch::Receiver<State>,
    pub(super) reports: Arc<Reports>,
    ephemeral: Option<Arc<Ephemeral>>,
}

impl Node {
    /// Starts the node. It serves peers immediately. If the data directory is empty, it forms or
    /// joins a cluster in the background.
    ///
    /// # Errors
    ///
    /// Fails if the options conflict with each other or with the data directory, or if the Raft
    /// core cannot use its storage.
    pub async fn start(options: NodeOptions) -> Result<Node, StartError> {
        let shared = Box::pin(start(options, Kind::Numbered)).await?;
        let core = &shared.core;
        let node = Node::of(&shared, None);
        core.spawn(replica::run_leases(node.clone()));
        core.spawn(voters::run(node.clone()));
        if shared.ca.signer().is_some() {
            core.spawn(authority::run(Arc::clone(&shared)));
            core.spawn(rotation::run(node.clone()));
        }
        core.spawn(writes::run(node.clone()));
        core.spawn(levels::raise_outdated(node.clone()));
        Ok(node)
    }

    /// Like [`Node::start`], but joins as an ephemeral node. The store must be empty.
    pub async fn start_ephemeral(
        options: NodeOptions,
        ephemeral: Ephemeral,
    ) -> Result<Node, StartError> {
        let join = options.join.clone().unwrap_or_default();
        let shared = Box::pin(start(options, Kind::Ephemeral)).await?;
        let ephemeral = Arc::new(ephemeral);
        let node = Node::of(&shared, Some(Arc::clone(&ephemeral)));
        ephemeral.supervise(node.current.clone(), join);
        Ok(node)
    }

    fn of(shared: &Arc<Shared>, ephemeral: Option<Arc<Ephemeral>>) -> Node {
        Node {
            current: watch::Sender::new(Arc::clone(shared)),
            states: ephemeral
                .as_ref()
                .map_or_else(|| shared.core.states.clone(), |it| it.states()),
            reports: Arc::clone(&shared.attached.reports),
            ephemeral,
        }
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.current.borrow())
    }

    /// Returns true if this node joins and leaves by itself.
    pub fn is_ephemeral(&self) -> bool {
        self.ephemeral.is_some()
    }

    /// Returns this node's knowledge that it is still a member.
    pub fn membership_lease(&self) -> raftgate_base::membership::MembershipLease {
        self.shared().attached.membership_lease.clone()
    }

    /// Sets the silence after which this node removes an ephemeral node, if it is the leader.
    pub fn set_ephemeral_timeout(&self, timeout: Duration) {
        self.shared().roster.timeout.send_replace(timeout);
    }

    /// Fetches the details of all members for [`Node::status`], if this node is a learner.
    pub async fn refresh_status(&self) {
        exchange::refresh_reports(&self.shared()).await;
    }

    /// Starts sharing `keys` with the other members. `is_encrypted` indicates whether all peer
    /// traffic uses mutual TLS.
    pub fn share_keys(&self, keys: Arc<ClusterKeys>, is_encrypted: bool) {
        // Later calls have no effect.
        let _ = self
            .shared()
            .attached
            .keys
            .sharing
            .set(KeySharing { keys, is_encrypted });
        self.shared()
            .attached
            .keys
            .choose_sealing_key(&self.shared().core);
    }

    /// Returns true if nothing prevents the members from sharing a key.
    pub fn can_share_keys(&self) -> bool {
        self.shared()
            .attached
            .keys
            .can_share_keys(&self.shared().core)
    }

    /// Starts sharing the places of services and callers with the other members. Later calls have no effect.
    pub fn share_places(&self, places: Arc<raftgate_overload::Places>) {
        let shared = self.shared();
        let sharing = Arc::new(PlaceSharing::new(places));
        // The first request must not find a cluster of one node.
        sharing.follow(&shared.core);
        if shared
            .attached
            .place_sharing
            .set(Arc::clone(&sharing))
            .is_ok()
        {
            shared
                .core
                .tasks
                .spawn_on(places::run(self.shared(), sharing), &shared.core.runtime);
        }
    }

    /// Starts sharing the rate limit counts in `limits` with the other members.
    pub fn share_limits(&self, limits: Arc<Limits>) {
        let sharing = Arc::new(CountSharing::new(limits));
        // Later calls have no effect.
        if self
            .shared()
            .attached
            .count_sharing
            .set(Arc::clone(&sharing))
            .is_ok()
        {
            self.shared().core.tasks.spawn_on(
                rate_limits::run(self.shared(), sharing),
                &self.shared().core.runtime,
            );
        }
    }

    /// Loads the rate limit counts of this learner's voter, if that voter responds.
    pub async fn load_limits(&self) {
        rate_limits::load_levels(&self.shared().core, &self.shared().attached).await;
    }

    /// Renews the lease of a registered endpoint. Returns the time since a leader last acknowledged
    /// renewals.
    pub fn renew_endpoint(&self, key: EndpointKey) -> Duration {
        self.shared().leases.renew(key)
    }

    /// Returns the current term if this node is the leader and has a quorum.
    pub fn leading_term(&self) -> Option<u64> {
        self.shared().core.leading_term()
    }

    /// Returns true if this node knows of a leader that has a quorum.
    pub fn has_leader(&self) -> bool {
        self.shared().core.leader_with_quorum().is_some()
    }

    /// Publishes the status of the service registries that this node watches, so that the other
    /// nodes can read it.
    pub fn report_registries(&self, reports: Vec<RegistryStatus>) {
        self.shared()
            .attached
            .reports
            .set(DISCOVERY_CONTROLLER, reports);
    }

    /// Returns the node that watches the service registries, together with its latest status
    /// reports. The watching node is the leader, or this node if there is no leader.
    pub fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)> {
        reports::registries(&self.shared().core, &self.shared().attached)
    }

    /// Proposes a command and waits for its outcome until `deadline`. A follower forwards the
    /// command to the leader.
    ///
    /// # Errors
    ///
    /// The [`ProposeError`] says whether the command may have been applied. If there is no leader
    /// or quorum, the command is retried until the deadline.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        proposals::propose(&self.shared(), command, deadline).await
    }

    /// Returns a state that includes every write acknowledged before this call (ReadIndex, Raft
    /// 6.4). This works on any node.
    ///
    /// # Errors
    ///
    /// Fails if no leader with a quorum confirms the read before `deadline`.
    pub async fn read(&self, deadline: Instant) -> Result<State, ReadError> {
        let shared = self.shared();
        let core = &shared.core;
        let started = Instant::now();
        let mut reason = None;
        loop {
            if let Some(failure) = core.storage_failure() {
                return Err(ReadError::StorageFailed(failure));
            }
            if core.stopping.is_cancelled() {
                return Err(ReadError::Stopping);
            }
            if let Some(cause) = shared.divergence.isolation_reason() {
                return Err(ReadError::Diverged(cause));
            }
            if let Some(reason) = core.removed.borrow().clone() {
                return Err(ReadError::Unavailable(reason));
            }
            if KnownBug::StaleRead.is_on() {
                return Ok(self.state());
            }
            match tokio::time::timeout_at(deadline, self.read_once()).await {
                Err(_) => break,
                Ok(Ok(state)) => {
                    shared.proposals.writes.note_read(started, true);
                    let half_time = started + deadline.saturating_duration_since(started) / 2;
                    return Ok(levels::or_first(&shared, state, half_time).await);
                }
                Ok(Err(cause)) => reason = Some(cause),
            }
            if !core.pause(deadline).await {
                break;
            }
        }
        shared.proposals.writes.note_read(started, false);
        // Many writes begin with a read. A missing leader is already a problem.
        if core.leader_with_quorum().is_some() {
            shared
                .proposals
                .writes
                .note_attempt(started, Some("a read has timed out".to_owned()));
            reason.get_or_insert_with(|| {
                "the leader did not confirm it in time, so raise the timeout".to_owned()
            });
        }
        Err(ReadError::Unavailable(
            reason.unwrap_or_else(|| "no leader".to_owned()),
        ))
    }

    async fn read_once(&self) -> Result<State, String> {
        let shared = self.shared();
        if shared.core.leader().is_none() {
            return Err("no leader".to_owned());
        }
        let state = shared.reads.latest_state(&shared.core).await?;
        if shared.divergence.isolation_reason().is_some() {
            return Err(
                "this node has isolated itself because its data differs from the majority"
                    .to_owned(),
            );
        }
        if let Some(ephemeral) = &self.ephemeral {
            // `Node::state` must not lag behind a read.
            ephemeral.offer_from(&shared);
        }
        Ok(state)
    }

    /// Returns this node's current state, which may be stale.
    pub fn state(&self) -> State {
        self.states.borrow().clone()
    }

    /// Subscribes to this node's state, which is updated after every applied batch.
    pub fn states(&self) -> watch::Receiver<State> {
        self.states.clone()
    }

    /// Subscribes to this node's state together with its log ID and membership.
    pub fn applied(&self) -> watch::Receiver<AppliedState> {
        self.shared().core.applied.clone()
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.shared().core.node_id()
    }

    /// Returns the cluster ID as a UUID, or `None` if this node does not belong to a cluster yet.
    pub fn cluster_id(&self) -> Option<Arc<str>> {
        let shared = self.shared();
        let former = || {
            shared
                .formation
                .former_cluster
                .map(|id| Arc::from(id.to_string()))
        };
        shared.core.identity.cluster_text().or_else(former)
    }

    /// Returns this node's view of the cluster.
    pub fn status(&self) -> ClusterStatus {
        status::status(&self.shared())
    }

    /// Returns the problems of the members that [`Node::status`] does not show.
    pub fn troubles(&self) -> Vec<Trouble> {
        troubles::troubles(&self.shared())
    }

    /// Returns the reasons why this node's control plane is not ready, beyond [`Node::status`].
    pub fn obstacles(&self) -> Vec<String> {
        troubles::obstacles(&self.shared())
    }

    /// Returns this node's longer timeouts, unless the configured ones apply.
    pub fn stretch(&self) -> Option<Stretch> {
        self.shared().core.timing.stretch()
    }

    /// Stretches the timeout of an election or a commit to fit the measured delays.
    pub fn stretched(&self, timeout: Duration) -> Duration {
        self.shared().core.timing.for_commit(timeout)
    }

    /// Returns the time that a client's call may need, at most 100 s, if a member is very distant.
    pub fn slow_call_time(&self) -> Option<Duration> {
        self.shared().core.timing.for_slow_call()
    }

    /// Returns true if the voters confirm the time of [`raftgate_base::clock::now`].
    pub fn is_clock_confirmed(&self) -> bool {
        self.shared().is_clock_confirmed()
    }

    /// Returns true once a leader has reached this process, and it has applied that leader's log.
    pub fn has_caught_up(&self) -> bool {
        self.is_ephemeral() || self.shared().reception.has_caught_up(&self.shared().core)
    }

    /// Subscribes to storage errors. After a storage error, this process no longer participates in
    /// Raft.
    pub fn storage_failed(&self) -> watch::Receiver<Option<String>> {
        match &self.ephemeral {
            Some(ephemeral) => ephemeral.storage_failed.subscribe(),
            None => self.shared().core.storage_failed.clone(),
        }
    }

    /// Subscribes to the error that permanently prevents this node from forming or joining a
    /// cluster.
    pub fn bootstrap_failed(&self) -> watch::Receiver<Option<String>> {
        self.shared().formation.failed.subscribe()
    }

    /// Returns the table that counts as live on this node.
    pub fn published(&self) -> watch::Receiver<raftgate_model::Published> {
        self.shared().core.published.clone()
    }

    /// Returns true once this node serves `awaited` and would also serve it after a crash, or false at `deadline`.
    pub async fn confirms(&self, awaited: Awaited, deadline: Instant) -> bool {
        awaited.is_in(&wait_live::confirmed_table(&self.shared(), awaited, deadline).await)
    }

    /// Waits until every member [confirms](Node::confirms) `revision` or has been unresponsive for a second, or
    /// until `deadline`.
    pub async fn wait_live(&self, revision: Revision, deadline: Instant) -> Vec<MemberLive> {
        let awaited = Awaited {
            revision,
            ..Awaited::default()
        };
        wait_live::wait_live(&self.shared(), awaited, deadline).await
    }

    /// Like [`Node::wait_live`], but waits until every member serves the given `version` of the
    /// endpoints.
    pub async fn wait_endpoints_live(&self, version: u64, deadline: Instant) -> Vec<MemberLive> {
        let awaited = Awaited {
            endpoints_version: version,
            ..Awaited::default()
        };
        wait_live::wait_live(&self.shared(), awaited, deadline).await
    }

    /// Like [`Node::wait_live`], but waits until every member serves the given `version` of the status
    /// documents.
    pub async fn wait_status_served(&self, version: u64, deadline: Instant) -> Vec<MemberLive> {
        let awaited = Awaited {
            status_version: version,
            ..Awaited::default()
        };
        wait_live::wait_live(&self.shared(), awaited, deadline).await
    }

    /// Transfers leadership to a responsive voter that is caught up, and waits until `deadline` for
    /// a new leader. Returns true if another node has become the leader. On a follower, this does
    /// nothing and returns true.
    pub async fn hand_over(&self, deadline: Instant) -> bool {
        leader_transfer::transfer_leadership(&self.shared(), None, deadline).await
    }

    /// Invites the node at `peer_address` to join this cluster, and returns the node's ID once it
    /// is a learner. The node must not already belong to a cluster.
    ///
    /// # Errors
    ///
    /// The [`MemberError`] says whether the node may have been added.
    pub async fn add_member(
        &self,
        peer_address: &str,
        node_id: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, MemberError> {
        join::add_member(&self.shared(), peer_address, node_id, deadline).await
    }

    /// Changes one member and waits until this node's status reflects the change. A follower
    /// forwards the change to the leader.
    ///
    /// # Errors
    ///
    /// The [`MemberError`] says whether the change may have been applied.
    pub async fn change_member(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        requests::change_member(&self.shared(), change, deadline).await
    }

    /// Changes a member's peer address, once only the new address responds.
    ///
    /// # Errors
    ///
    /// The [`MemberError`] says whether the change may have been applied.
    pub async fn move_member(
        &self,
        id: NodeId,
        peer_address: String,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        requests::move_member(&self.shared(), id, peer_address, deadline).await
    }

    /// Returns the Raft core.
    #[cfg(test)]
    pub(super) fn core(&self) -> super::node_core::Raft {
        self.shared().core.raft().unwrap()
    }

    /// Stops the Raft core without notifying the node, to simulate a crash of the core.
    #[cfg(test)]
    pub(super) async fn end_core(&self) {
        super::supervision::stop_core(&self.core()).await;
    }

    /// Stops the Raft core and the peer server, and closes the store. Calls in flight fail with an
    /// error. An ephemeral node leaves the cluster first.
    pub async fn shutdown(&self) {
        if let Some(ephemeral) = &self.ephemeral {
            ephemeral.stop().await;
            ephemeral::leave(&self.shared().core).await;
        }
        self.shared().core.shutdown().await;
    }
}
