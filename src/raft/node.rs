//! The handle to a running node, including node startup and shutdown.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::controllers;
use super::error::{MemberError, ProposeError, ReadError, StartError};
use super::health::{compaction, divergence, member_status};
use super::membership::bootstrap::{find_cluster, form, members_hash};
use super::membership::cluster_keys::{self, KeySharing};
use super::membership::join::{self, Invitation};
use super::membership::{self, MemberChange};
use super::options::{NodeOptions, RaftSettings};
use super::peers::Peers;
use super::peers::identity::Identity;
use super::peers::network::NetworkFactory;
use super::proposals::Admission;
use super::proposals::batches::Lanes;
use super::proposals::reads::{self, Rounds};
use super::proposals::wait_live::Awaited;
use super::rate_limits::{self, CountSharing};
use super::renewals;
use super::reports::{DISCOVERY_CONTROLLER, RegistryStatus};
use super::server;
use super::shared::{Raft, Shared};
use super::status::{ClusterStatus, MemberLive};
use super::supervision::{
    STOP_TIMEOUT, stop_core, stop_raft_on_removal, stop_raft_on_storage_failure, watch_core,
};
use crate::controller::leases::Leases;
use crate::controller::{Replica as _, Reports};
use crate::limits::Limits;
use crate::model::{Command, EndpointKey, NodeId, Outcome, Revision, State};
use crate::observe::KnownBug;
use crate::secrets::ClusterKeys;
use crate::store::{
    self, AppliedState, ClusterId, Incarnation, LogCloser, LogStore, SnapshotTrigger, StateMachine,
};

/// The maximum number of entries in one append. The byte limit may reduce it further.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// A running node. Clones are cheap and refer to the same node.
///
/// The node's tasks run on the runtime that started it, but its methods may be called from any
/// runtime.
#[derive(Debug, Clone)]
pub struct Node {
    pub(super) shared: Arc<Shared>,
    closer: LogCloser,
}

/// The resources that the Raft core takes ownership of when it starts.
struct Core {
    config: Arc<Config>,
    log: LogStore,
    state_machine: StateMachine,
    snapshot_trigger: SnapshotTrigger,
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
        let config = raft_config(&options.cluster_name, options.settings)?;
        let opened = options.opened;
        let known = opened.identity.get().cloned();
        let failure = opened.failure;
        if known.is_none() {
            check_empty(options.node_id, opened.is_empty, &options.initial_members)?;
        }
        let node_id = known
            .as_ref()
            .map(|known| known.node_id)
            .or(options.node_id);
        let invitation = options.join.map(|address| Invitation {
            address,
            node_id: None,
        });
        let incarnation = known
            .as_ref()
            .map_or_else(Incarnation::random, |known| known.incarnation);
        let identity = Arc::new(Identity::new(
            node_id,
            incarnation,
            opened.applied.clone(),
            options.metrics.clone(),
        ));
        let (leader_rounds, leader_waiting) = Rounds::new();
        let (follower_rounds, follower_waiting) = Rounds::new();
        let shared = Arc::new(Shared {
            identity,
            peers: Arc::new(Peers::new(options.transport.dialer(&options.metrics))),
            members_hash: members_hash(&options.cluster_name, &options.initial_members),
            cluster_name: Arc::from(options.cluster_name),
            initial_members: options.initial_members,
            peer_address: options.peer_address,
            admin_address: options.admin_address,
            raft: watch::Sender::new(None),
            was_formed: opened.is_formed,
            applied: opened.applied,
            states: opened.states,
            published: options.published,
            snapshots: opened.snapshots,
            receiving: Arc::new(Semaphore::new(1)),
            admission: Admission::new(),
            lanes: Lanes::default(),
            leader_rounds,
            follower_rounds,
            member_reports: member_status::MemberReports::default(),
            divergence: divergence::Divergence::default(),
            samples: opened.samples,
            storage_failed: opened.failed,
            failure,
            blocking: opened.blocking,
            bootstrap_failed: watch::Sender::new(None),
            removed: watch::Sender::new(None),
            handing_over: watch::Sender::new(0),
            invitation: watch::Sender::new(invitation),
            membership_lock: Arc::default(),
            key_sharing: OnceLock::new(),
            count_sharing: OnceLock::new(),
            inspector: OnceLock::new(),
            leases: Leases::default(),
            reports: Reports::default(),
            metrics: options.metrics,
            scheduling_gap: options.scheduling_gap,
            settings: options.settings,
            stopping: CancellationToken::new(),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
        });
        let core = Core {
            config,
            log: opened.log,
            state_machine: opened.state_machine,
            snapshot_trigger: opened.advisor,
        };
        if let Some(known) = &known {
            // Set the identity before the server starts, or early requests would be refused.
            shared.identity.join(known.cluster_id, known.node_id);
        }
        shared
            .tasks
            .spawn(server::run(options.transport, Arc::clone(&shared)));
        match known {
            Some(known) => {
                let raft = start_raft(&shared, core).await?;
                spawn_form(&shared, raft, known.cluster_id);
            }
            None => {
                shared
                    .tasks
                    .spawn(bootstrap(Arc::clone(&shared), core, opened.identity));
            }
        }
        shared.tasks.spawn(member_status::run(Arc::clone(&shared)));
        shared
            .tasks
            .spawn(divergence::isolate_on_divergence(Arc::clone(&shared)));
        shared.tasks.spawn(membership::run(Arc::clone(&shared)));
        shared.tasks.spawn(cluster_keys::run(Arc::clone(&shared)));
        shared.tasks.spawn(renewals::run(Arc::clone(&shared)));
        shared
            .tasks
            .spawn(stop_raft_on_storage_failure(Arc::clone(&shared)));
        shared
            .tasks
            .spawn(stop_raft_on_removal(Arc::clone(&shared)));
        spawn_rounds(&shared, leader_waiting, follower_waiting);
        let node = Node {
            shared,
            closer: opened.closer,
        };
        node.shared
            .tasks
            .spawn(controllers::run_leases(node.clone()));
        Ok(node)
    }

    /// Starts sharing `keys` with the other members. `is_encrypted` indicates whether all peer
    /// traffic uses mutual TLS.
    pub fn share_keys(&self, keys: Arc<ClusterKeys>, is_encrypted: bool) {
        // Later calls have no effect.
        let _ = self
            .shared
            .key_sharing
            .set(KeySharing { keys, is_encrypted });
    }

    /// Starts sharing the rate limit counts in `limits` with the other members.
    pub fn share_limits(&self, limits: Arc<Limits>) {
        let sharing = Arc::new(CountSharing::new(limits));
        // Later calls have no effect.
        if self.shared.count_sharing.set(Arc::clone(&sharing)).is_ok() {
            self.shared.tasks.spawn_on(
                rate_limits::run(Arc::clone(&self.shared), sharing),
                &self.shared.runtime,
            );
        }
    }

    /// Renews the lease of a registered endpoint. Returns the time since a leader last acknowledged
    /// renewals.
    pub fn renew_endpoint(&self, key: EndpointKey) -> Duration {
        self.shared.leases.renew(key)
    }

    /// Returns the current term if this node is the leader and has a quorum.
    pub fn leading_term(&self) -> Option<u64> {
        let term = self.term()?;
        self.shared.leads_with_quorum().then_some(term)
    }

    /// Returns true if this node knows of a leader that has a quorum.
    pub fn has_leader(&self) -> bool {
        self.shared.leader_with_quorum().is_some()
    }

    /// Publishes the status of the service registries that this node watches, so that the other
    /// nodes can read it.
    pub fn report_registries(&self, reports: Vec<RegistryStatus>) {
        self.shared.reports.set(DISCOVERY_CONTROLLER, reports);
    }

    /// Returns the node that watches the service registries, together with its latest status
    /// reports. The watching node is the leader, or this node if there is no leader.
    pub fn registries(&self) -> Option<(NodeId, Vec<RegistryStatus>)> {
        self.shared.registries()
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
        self.shared.propose(command, deadline).await
    }

    /// Returns a state that includes every write acknowledged before this call (ReadIndex, Raft
    /// 6.4). This works on any node.
    ///
    /// # Errors
    ///
    /// Fails if no leader with a quorum confirms the read before `deadline`.
    pub async fn read(&self, deadline: Instant) -> Result<State, ReadError> {
        let shared = &self.shared;
        let mut reason = "no leader".to_owned();
        loop {
            if let Some(failure) = shared.storage_failure() {
                return Err(ReadError::StorageFailed(failure));
            }
            if shared.stopping.is_cancelled() {
                return Err(ReadError::Stopping);
            }
            if let Some(cause) = shared.divergence.isolation_reason() {
                return Err(ReadError::Diverged(cause));
            }
            if let Some(reason) = shared.removed.borrow().clone() {
                return Err(ReadError::Unavailable(reason));
            }
            if KnownBug::StaleRead.is_on() {
                return Ok(self.state());
            }
            match tokio::time::timeout_at(deadline, self.read_once()).await {
                Err(_) => return Err(ReadError::Unavailable(reason)),
                Ok(Ok(state)) => return Ok(state),
                Ok(Err(cause)) => reason = cause,
            }
            if !shared.pause(deadline).await {
                return Err(ReadError::Unavailable(reason));
            }
        }
    }

    async fn read_once(&self) -> Result<State, String> {
        let shared = &self.shared;
        let read = match shared.leader() {
            None => return Err("no leader".to_owned()),
            Some(id) if id == shared.node_id() => shared.leader_rounds.join().await?,
            Some(_) => shared.follower_rounds.join().await?,
        };
        let state = reads::wait_applied(shared.applied.clone(), read).await;
        if shared.divergence.isolation_reason().is_some() {
            return Err(
                "this node has isolated itself because its data differs from the majority"
                    .to_owned(),
            );
        }
        state.ok_or_else(|| "this node is stopping".to_owned())
    }

    /// Returns this node's current state, which may be stale.
    pub fn state(&self) -> State {
        self.shared.states.borrow().clone()
    }

    /// Subscribes to this node's state, which is updated after every applied batch.
    pub fn states(&self) -> watch::Receiver<State> {
        self.shared.states.clone()
    }

    /// Subscribes to this node's state together with its log ID and membership.
    pub fn applied(&self) -> watch::Receiver<AppliedState> {
        self.shared.applied.clone()
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.shared.node_id()
    }

    /// Returns the cluster ID as a UUID, or `None` if this node does not belong to a cluster yet.
    pub fn cluster_id(&self) -> Option<Arc<str>> {
        self.shared.identity.cluster_text()
    }

    /// Returns this node's view of the cluster.
    pub fn status(&self) -> ClusterStatus {
        self.shared.status()
    }

    /// Subscribes to storage errors. After a storage error, this process no longer participates in
    /// Raft.
    pub fn storage_failed(&self) -> watch::Receiver<Option<String>> {
        self.shared.storage_failed.clone()
    }

    /// Subscribes to the error that permanently prevents this node from forming or joining a
    /// cluster.
    pub fn bootstrap_failed(&self) -> watch::Receiver<Option<String>> {
        self.shared.bootstrap_failed.subscribe()
    }

    /// Waits until every member has published `revision` or has been unresponsive for a second, or
    /// until `deadline`.
    pub async fn wait_live(&self, revision: Revision, deadline: Instant) -> Vec<MemberLive> {
        let awaited = Awaited {
            revision,
            ..Awaited::default()
        };
        self.shared.wait_live(awaited, deadline).await
    }

    /// Like [`Node::wait_live`], but waits until every member serves the given `version` of the
    /// endpoints.
    pub async fn wait_endpoints_live(&self, version: u64, deadline: Instant) -> Vec<MemberLive> {
        let awaited = Awaited {
            endpoints_version: version,
            ..Awaited::default()
        };
        self.shared.wait_live(awaited, deadline).await
    }

    /// Transfers leadership to a responsive voter that is caught up, and waits until `deadline` for
    /// a new leader. Returns true if another node has become the leader. On a follower, this does
    /// nothing and returns true.
    pub async fn hand_over(&self, deadline: Instant) -> bool {
        self.shared.hand_over(None, deadline).await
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
        self.shared
            .add_member(peer_address, node_id, deadline)
            .await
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
        self.shared.change_member(change, deadline).await
    }

    /// Raises the feature level to `level` if every member supports it.
    ///
    /// # Errors
    ///
    /// The [`MemberError`] says whether the level may have been raised.
    pub async fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        self.shared.raise_feature_level(level, deadline).await
    }

    /// Returns the Raft core.
    #[cfg(test)]
    pub(super) fn core(&self) -> Raft {
        self.shared.raft().unwrap()
    }

    /// Stops the Raft core without notifying the node, to simulate a crash of the core.
    #[cfg(test)]
    pub(super) async fn end_core(&self) {
        stop_core(&self.core()).await;
    }

    /// Stops the Raft core and the peer server, and closes the store. Calls in flight fail with an
    /// error.
    pub async fn shutdown(&self) {
        let shared = &self.shared;
        shared.stopping.cancel();
        if let Some(raft) = shared.raft() {
            stop_core(&raft).await;
        }
        shared.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, shared.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("some of the node's tasks are still running");
        }
        shared.raft.send_replace(None);
        if tokio::time::timeout(STOP_TIMEOUT, self.closer.close())
            .await
            .is_err()
        {
            tracing::warn!("the log is not closed yet");
        }
    }
}

fn check_empty(
    node_id: Option<NodeId>,
    is_empty: bool,
    initial_members: &std::collections::BTreeMap<NodeId, String>,
) -> Result<(), StartError> {
    if !is_empty {
        return Err(StartError::Identity(format!(
            "it contains Raft data but no identity: {}",
            store::replace(node_id)
        )));
    }
    let is_listed = node_id.is_some_and(|id| initial_members.contains_key(&id));
    if !initial_members.is_empty() && !is_listed {
        let id = node_id.map_or_else(|| "this node".to_owned(), |id| format!("node {id}"));
        return Err(StartError::Members(format!(
            "{id} is not in the list, and its data directory is empty"
        )));
    }
    Ok(())
}

fn raft_config(name: &str, settings: RaftSettings) -> Result<Arc<Config>, StartError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: name.to_owned(),
        heartbeat_interval: millis(settings.heartbeat),
        election_timeout_min: millis(settings.election_timeout_min),
        election_timeout_max: millis(settings.election_timeout_max),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Only the `compaction` module triggers snapshots and purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        enable_pre_vote: Some(true),
        // A leader that restarts within its lease must not resume leading, because its followers
        // may have committed entries that it never flushed.
        enable_leader_restore: Some(KnownBug::LeaderRestore.is_on()),
        // A leader that loses its quorum stays silent for this interval, so that the other nodes
        // can elect a leader that can reach a quorum.
        quorum_loss_probe_interval: Some(millis(settings.election_timeout_max).saturating_mul(2)),
        ..Config::default()
    };
    config
        .validate()
        .map(Arc::new)
        .map_err(|error| StartError::Timing(error.to_string()))
}

async fn start_raft(shared: &Arc<Shared>, core: Core) -> Result<Raft, StartError> {
    let identity = Arc::clone(&shared.identity);
    let peers = Arc::clone(&shared.peers);
    let network = NetworkFactory {
        identity,
        peers,
        blocking: shared.blocking,
    };
    let raft = Raft::new(
        shared.node_id(),
        core.config,
        network,
        core.log,
        core.state_machine,
    )
    .await
    .map_err(|error| StartError::Raft(error.to_string()))?;
    shared.raft.send_replace(Some(raft.clone()));
    shared.tasks.spawn(compaction::run(
        Arc::clone(shared),
        raft.clone(),
        core.snapshot_trigger,
    ));
    shared
        .tasks
        .spawn(watch_core(Arc::clone(shared), raft.clone()));
    Ok(raft)
}

/// Spawns the task that writes the first membership if this node has the lowest ID among the
/// initial members. This also resumes an interrupted bootstrap.
fn spawn_form(shared: &Arc<Shared>, raft: Raft, cluster: ClusterId) {
    if shared.initial_members.keys().next() != Some(&shared.node_id()) {
        return;
    }
    let shared = Arc::clone(shared);
    shared.tasks.clone().spawn(async move {
        shared
            .stopping
            .run_until_cancelled(form(&shared, &raft, cluster))
            .await;
    });
}

async fn bootstrap(shared: Arc<Shared>, core: Core, mut file: store::IdentityFile) {
    let stopping = shared.stopping.clone();
    let joined = async {
        let (cluster_id, node_id) = if shared.initial_members.is_empty() {
            join::join(&shared).await?
        } else {
            (find_cluster(&shared).await?, shared.node_id())
        };
        let identity = store::Identity {
            cluster_id,
            cluster_name: shared.cluster_name.to_string(),
            node_id,
            incarnation: shared.identity.incarnation(),
        };
        let written = shared.blocking.run(move || file.write(identity)).await;
        written.map_err(|error| format!("identity not written: {error}"))?;
        shared.identity.join(cluster_id, node_id);
        let raft = start_raft(&shared, core)
            .await
            .map_err(|error| error.to_string())?;
        spawn_form(&shared, raft, cluster_id);
        Ok::<(), String>(())
    };
    if let Some(Err(reason)) = stopping.run_until_cancelled(joined).await {
        tracing::error!(reason, "this node cannot form or join its cluster");
        shared.bootstrap_failed.send_replace(Some(reason));
    }
}

fn spawn_rounds(
    shared: &Arc<Shared>,
    leader_waiting: reads::Waiting,
    follower_waiting: reads::Waiting,
) {
    let own = Arc::clone(shared);
    shared.tasks.spawn(async move {
        reads::run(leader_waiting, own.stopping.clone(), || own.leader_round()).await;
    });
    let own = Arc::clone(shared);
    shared.tasks.spawn(async move {
        reads::run(follower_waiting, own.stopping.clone(), || {
            own.follower_round()
        })
        .await;
    });
}
