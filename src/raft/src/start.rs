//! Starts a node's Raft core and tasks, and stops them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use raftgate_model::NodeId;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::election::timing::{STRETCH_MAX, Timing};
use super::election::{self, ElectionTimer};
use super::ephemeral::roster::{self, Roster};
use super::error::StartError;
use super::health::member_reports::MemberReports;
use super::health::writes::WriteWatch;
use super::health::{clocks, compaction, divergence, fitness, member_status, reception, stalls};
use super::membership::bootstrap::{find_cluster, form, members_hash};
use super::membership::join::Invitation;
use super::membership::{self, cluster_keys, joining, other_cluster};
use super::options::{NodeOptions, RaftSettings};
use super::peers::Peers;
use super::peers::exclusions::Exclusions;
use super::peers::identity::Identity;
use super::peers::network::{LEARNER_SNAPSHOTS_MAX, NetworkFactory};
use super::proposals::Admission;
use super::proposals::batches::Lanes;
use super::proposals::reads::{self, Rounds};
use super::shared::{Raft, Shared};
use super::supervision::{
    STOP_TIMEOUT, stop_core, stop_raft_on_removal, stop_raft_on_storage_failure, watch_core,
};
use super::tiers::Tiers;
use super::{rate_limits, renewals, server};
use crate::controller::Role;
use crate::controller::leases::Leases;
use crate::store::{self, ClusterId, Incarnation, LogStore, SnapshotTrigger, StateMachine};

/// The maximum number of entries in one append. The byte limit may reduce it further.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// The resources that the Raft core takes ownership of when it starts.
struct Core {
    config: Arc<Config>,
    log: LogStore,
    state_machine: StateMachine,
    snapshot_trigger: SnapshotTrigger,
}

/// The way in which a node belongs to its cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind<'a> {
    Numbered,
    Ephemeral,
    /// An ephemeral node that takes over the keys, counts and controllers of a removed one.
    Rejoining(&'a Shared),
}

/// Implements [`super::Node::start`].
pub(super) async fn start(options: NodeOptions, kind: Kind<'_>) -> Result<Arc<Shared>, StartError> {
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
    let (roster, roster_waiting) = Roster::new();
    let raft = watch::Sender::new(None);
    let former = match kind {
        Kind::Rejoining(former) => Some(former),
        Kind::Numbered | Kind::Ephemeral => None,
    };
    let tiers = Tiers {
        raft: raft.subscribe(),
        states: opened.states.clone(),
        is_own_ephemeral: !matches!(kind, Kind::Numbered),
        progress: Arc::default(),
    };
    let timing = Arc::new(Timing::new(options.settings, opened.closer.disk().clone()));
    let shared = Arc::new(Shared {
        exclusions: Arc::new(Exclusions::new(tiers.clone(), opened.closer.clone())),
        tiers,
        identity,
        peers: Arc::new(Peers::new(
            options.transport.dialer(&options.metrics),
            Arc::clone(&timing),
        )),
        tls: options.transport.tls(),
        host: OnceLock::new(),
        failed_promotion: watch::Sender::default(),
        started_at: tokio::time::Instant::now(),
        members_hash: members_hash(&options.cluster_name, &options.initial_members),
        cluster_name: Arc::from(options.cluster_name),
        initial_members: options.initial_members,
        peer_address: options.peer_address,
        admin_address: options.admin_address,
        raft,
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
        member_reports: MemberReports::default(),
        divergence: divergence::Divergence::default(),
        wall_clock: clocks::WallClock::default(),
        samples: opened.samples,
        storage_failed: opened.failed,
        failure,
        blocking: opened.blocking,
        bootstrap_failed: watch::Sender::new(None),
        removed: watch::Sender::new(None),
        handing_over: watch::Sender::new(0),
        handed_over: watch::Sender::new(None),
        invitation: watch::Sender::new(invitation),
        membership_lock: Arc::default(),
        membership_queue: Arc::default(),
        roster,
        former_cluster: former.and_then(|it| it.identity.cluster_id()),
        process: fastrand::u64(1..),
        reception: Arc::default(),
        writes: WriteWatch::default(),
        unreached_by: watch::Sender::new(None),
        broken_links: Default::default(),
        further_writes: OnceLock::new(),
        first_level_due: OnceLock::new(),
        other_cluster: watch::Sender::new(None),
        key_sharing: former.map_or_else(Arc::default, |it| Arc::clone(&it.key_sharing)),
        count_sharing: former.map_or_else(Arc::default, |it| Arc::clone(&it.count_sharing)),
        inspector: former.map_or_else(Arc::default, |it| Arc::clone(&it.inspector)),
        proxy_inbox: former.map_or_else(Arc::default, |former| Arc::clone(&former.proxy_inbox)),
        closer: opened.closer,
        leases: Leases::default(),
        membership_lease: former
            .map(|former| former.membership_lease.clone())
            .unwrap_or_default(),
        reports: former.map_or_else(Arc::default, |it| Arc::clone(&it.reports)),
        role: former.map_or_else(
            || watch::Sender::new(Role::Leaderless),
            |it| it.role.clone(),
        ),
        metrics: options.metrics,
        scheduling_gap: options.scheduling_gap,
        settings: options.settings,
        election_timer: Arc::new(ElectionTimer::new(Arc::clone(&timing))),
        timing,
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
    shared.spawn(server::run(options.transport, Arc::clone(&shared)));
    match known {
        Some(known) => {
            let raft = start_raft(&shared, core).await?;
            spawn_form(&shared, raft, known.cluster_id);
            shared.spawn(other_cluster::run(Arc::clone(&shared)));
        }
        None => {
            shared.spawn(bootstrap(Arc::clone(&shared), core, opened.identity));
        }
    }
    shared.spawn(member_status::run(Arc::clone(&shared)));
    shared.spawn(divergence::isolate_on_divergence(Arc::clone(&shared)));
    if let Kind::Numbered = kind {
        shared.spawn(election::run(Arc::clone(&shared)));
        shared.spawn(membership::run(Arc::clone(&shared)));
        shared.spawn(roster::run(Arc::clone(&shared), roster_waiting));
        shared.spawn(cluster_keys::run(Arc::clone(&shared)));
        shared.spawn(reception::run(Arc::clone(&shared)));
        shared.spawn(fitness::run(Arc::clone(&shared)));
        shared.spawn(stalls::run(Arc::clone(&shared)));
        shared.spawn(clocks::run(Arc::clone(&shared)));
        shared.spawn(renewals::run(Arc::clone(&shared)));
    } else {
        let own = Arc::clone(&shared);
        shared.spawn(async move {
            own.stopping
                .run_until_cancelled(joining::confirm_membership(&own))
                .await;
        });
    }
    if let Some(sharing) = shared.count_sharing.get() {
        shared.spawn(rate_limits::run(Arc::clone(&shared), Arc::clone(sharing)));
    }
    shared.spawn(stop_raft_on_storage_failure(Arc::clone(&shared)));
    shared.spawn(stop_raft_on_removal(Arc::clone(&shared)));
    spawn_rounds(&shared, leader_waiting, follower_waiting);
    Ok(shared)
}

impl Shared {
    /// Stops the Raft core and the tasks, and closes the store.
    pub(super) async fn shutdown(&self) {
        self.stopping.cancel();
        if let Some(raft) = self.raft() {
            stop_core(&raft).await;
        }
        self.tasks.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("some of the node's tasks are still running");
        }
        self.raft.send_replace(None);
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
        // `peers::exclusions` makes this safe.
        allow_log_reversion: Some(true),
        // A restarted leader must win an election, because its disk may be an older copy.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    let mut config = config
        .validate()
        .map_err(|error| StartError::Timing(error.to_string()))?;
    // The `election` module applies the shorter timeouts.
    for timeout in [
        &mut config.election_timeout_min,
        &mut config.election_timeout_max,
    ] {
        *timeout = timeout.saturating_mul(STRETCH_MAX.into());
    }
    Ok(Arc::new(config))
}

async fn start_raft(shared: &Arc<Shared>, core: Core) -> Result<Raft, StartError> {
    let identity = Arc::clone(&shared.identity);
    let peers = Arc::clone(&shared.peers);
    let network = NetworkFactory {
        identity,
        peers,
        blocking: shared.blocking,
        timing: Arc::clone(&shared.timing),
        election_timer: Arc::clone(&shared.election_timer),
        tiers: shared.tiers.clone(),
        exclusions: Arc::clone(&shared.exclusions),
        reception: Arc::clone(&shared.reception),
        snapshot_trigger: core.snapshot_trigger.clone(),
        transfers: Arc::new([(); 2].map(|()| Semaphore::new(LEARNER_SNAPSHOTS_MAX))),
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
    shared.spawn(compaction::run(
        Arc::clone(shared),
        raft.clone(),
        core.snapshot_trigger,
    ));
    shared.spawn(watch_core(Arc::clone(shared), raft.clone()));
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
            joining::join(&shared).await?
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
        shared.metrics.node_id.set(node_id.cast_signed());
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
    shared.spawn(async move {
        reads::run(leader_waiting, own.stopping.clone(), || own.leader_round()).await;
    });
    let own = Arc::clone(shared);
    shared.spawn(async move {
        reads::run(follower_waiting, own.stopping.clone(), || {
            own.follower_round()
        })
        .await;
    });
}
