//! Starts a node's Raft core and tasks, and stops them.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use raftgate_model::NodeId;
use tokio::sync::Semaphore;

use super::election::timing::STRETCH_MAX;
use super::election::{self, ElectionTimer};
use super::ephemeral::roster::{self, Roster};
use super::error::StartError;
use super::health::{clocks, compaction, divergence, fitness, member_status, reception, stalls};
use super::membership::bootstrap::{find_cluster, form};
use super::membership::formation::Formation;
use super::membership::{self, cluster_keys, joining, other_cluster};
use super::node_core::{Core, Raft};
use super::options::{NodeOptions, RaftSettings};
use super::peers::exclusions::Exclusions;
use super::peers::network::{LEARNER_SNAPSHOTS_MAX, NetworkFactory};
use super::peers::transport::Transport;
use super::proposals::durable;
use super::proposals::reads::{self, Reads, Rounds};
use super::server::snapshots::Snapshots;
use super::shared::Shared;
use super::supervision::{stop_raft_on_removal, stop_raft_on_storage_failure, watch_core};
use super::upkeep::authority::ClusterCa;
use super::{rate_limits, renewals, server};
use crate::shared::SharedFields;
use crate::store::{self, ClusterId, LogStore, StateMachine};

/// The maximum number of entries in one append. The byte limit may reduce it further.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// The resources that the Raft core takes ownership of when it starts.
struct RaftInputs {
    config: Arc<Config>,
    log: LogStore,
    state_machine: StateMachine,
    /// The handle for reporting an unexpected exit of the Raft core.
    failure: store::Failure,
}

/// The way in which a node belongs to its cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind<'a> {
    Numbered,
    Ephemeral,
    /// An ephemeral node that takes over the keys, counts and controllers of a removed one.
    Rejoining(&'a Shared),
}

/// The resources that the node's tasks take ownership of.
struct TaskInputs {
    raft: RaftInputs,
    transport: Transport,
    identity_file: store::IdentityFile,
    leader_reads: reads::Waiting,
    follower_reads: reads::Waiting,
    roster: roster::Waiting,
}

/// Implements [`super::Node::start`].
pub(super) async fn start(options: NodeOptions, kind: Kind<'_>) -> Result<Arc<Shared>, StartError> {
    let (shared, inputs) = assemble(options, kind)?;
    let known = inputs.identity_file.get().cloned();
    if let Some(known) = &known {
        // Set the identity before the server starts, or early requests would be refused.
        shared.core.identity.join(known.cluster_id, known.node_id);
    }
    let core = &shared.core;
    core.spawn(server::run(inputs.transport, Arc::clone(&shared)));
    match known {
        Some(known) => {
            let raft = start_raft(&shared, inputs.raft).await?;
            spawn_form(&shared, raft, known.cluster_id);
            core.spawn(other_cluster::run(Arc::clone(&shared)));
        }
        None => core.spawn(bootstrap(
            Arc::clone(&shared),
            inputs.raft,
            inputs.identity_file,
        )),
    }
    spawn_tasks(&shared, kind, inputs.roster);
    spawn_rounds(&shared, inputs.leader_reads, inputs.follower_reads);
    Ok(shared)
}

fn assemble(options: NodeOptions, kind: Kind<'_>) -> Result<(Arc<Shared>, TaskInputs), StartError> {
    let config = raft_config(&options.cluster_name, options.settings)?;
    if options.opened.identity.get().is_none() {
        check_empty(
            options.node_id,
            options.opened.is_empty,
            &options.initial_members,
        )?;
    }
    let (attached, former_cluster) = match kind {
        Kind::Rejoining(former) => (
            Arc::clone(&former.attached),
            former.core.identity.cluster_id(),
        ),
        Kind::Numbered | Kind::Ephemeral => (Arc::default(), None),
    };
    let formation = Formation::new(&options, former_cluster);
    let core = Core::new(&options, !matches!(kind, Kind::Numbered));
    let opened = options.opened;
    let (leader_rounds, leader_reads) = Rounds::new();
    let (follower_rounds, follower_reads) = Rounds::new();
    let (roster, roster_waiting) = Roster::new();
    let shared = Shared::from(SharedFields {
        attached,
        formation,
        roster,
        reads: Reads {
            leader_rounds,
            follower_rounds,
        },
        snapshots: Snapshots {
            directory: opened.snapshots,
            receiving: Arc::new(Semaphore::new(1)),
        },
        snapshot_trigger: opened.advisor,
        ca: ClusterCa {
            tls: options.transport.tls(),
            started_at: tokio::time::Instant::now(),
        },
        exclusions: Arc::new(Exclusions::new(core.tiers.clone(), opened.closer)),
        election_timer: Arc::new(ElectionTimer::new(Arc::clone(&core.timing))),
        scheduling_gap: options.scheduling_gap,
        core,
        proposals: Default::default(),
        leases: Default::default(),
        turns: Default::default(),
        transfer: Default::default(),
        promotion: Default::default(),
        divergence: Default::default(),
        wall_clock: Default::default(),
        reception: Default::default(),
        peer_port: Default::default(),
        broken_links: Default::default(),
        durable: Default::default(),
    });
    let inputs = TaskInputs {
        raft: RaftInputs {
            config,
            log: opened.log,
            state_machine: opened.state_machine,
            failure: opened.failure,
        },
        transport: options.transport,
        identity_file: opened.identity,
        leader_reads,
        follower_reads,
        roster: roster_waiting,
    };
    Ok((Arc::new(shared), inputs))
}

fn spawn_tasks(shared: &Arc<Shared>, kind: Kind<'_>, roster_waiting: roster::Waiting) {
    let core = &shared.core;
    let own = || Arc::clone(shared);
    core.spawn(member_status::run(own()));
    core.spawn(divergence::isolate_on_divergence(own()));
    if let Kind::Numbered = kind {
        core.spawn(election::run(own()));
        core.spawn(durable::run(own()));
        core.spawn(membership::run(own()));
        core.spawn(roster::run(own(), roster_waiting));
        core.spawn(cluster_keys::run(own()));
        core.spawn(reception::run(own()));
        core.spawn(fitness::run(own()));
        core.spawn(stalls::run(own()));
        core.spawn(clocks::run(own()));
        core.spawn(renewals::run(own()));
    } else {
        let own = own();
        core.spawn(async move {
            let confirming = joining::confirm_membership(&own);
            own.core.stopping.run_until_cancelled(confirming).await;
        });
    }
    if let Some(sharing) = shared.attached.count_sharing.get() {
        core.spawn(rate_limits::run(own(), Arc::clone(sharing)));
    }
    if let Some(sharing) = shared.attached.place_sharing.get() {
        core.spawn(crate::places::run(own(), Arc::clone(sharing)));
    }
    core.spawn(stop_raft_on_storage_failure(own()));
    core.spawn(stop_raft_on_removal(own()));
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

async fn start_raft(shared: &Arc<Shared>, inputs: RaftInputs) -> Result<Raft, StartError> {
    let core = &shared.core;
    let identity = Arc::clone(&core.identity);
    let peers = Arc::clone(&core.peers);
    let network = NetworkFactory {
        identity,
        peers,
        blocking: core.blocking,
        timing: Arc::clone(&core.timing),
        election_timer: Arc::clone(&shared.election_timer),
        tiers: core.tiers.clone(),
        exclusions: Arc::clone(&shared.exclusions),
        reception: Arc::clone(&shared.reception),
        snapshot_trigger: shared.snapshot_trigger.clone(),
        transfers: Arc::new([(); 2].map(|()| Semaphore::new(LEARNER_SNAPSHOTS_MAX))),
    };
    let raft = Raft::new(
        core.node_id(),
        inputs.config,
        network,
        inputs.log,
        inputs.state_machine,
    )
    .await
    .map_err(|error| StartError::Raft(error.to_string()))?;
    core.raft.send_replace(Some(raft.clone()));
    core.spawn(compaction::run(Arc::clone(shared), raft.clone()));
    core.spawn(watch_core(Arc::clone(shared), raft.clone(), inputs.failure));
    Ok(raft)
}

/// Spawns the task that writes the first membership if this node has the lowest ID among the
/// initial members. This also resumes an interrupted bootstrap.
fn spawn_form(shared: &Arc<Shared>, raft: Raft, cluster: ClusterId) {
    if shared.formation.initial_members.keys().next() != Some(&shared.core.node_id()) {
        return;
    }
    let shared = Arc::clone(shared);
    shared.core.tasks.clone().spawn(async move {
        shared
            .core
            .stopping
            .run_until_cancelled(form(&shared, &raft, cluster))
            .await;
    });
}

async fn bootstrap(shared: Arc<Shared>, inputs: RaftInputs, mut file: store::IdentityFile) {
    let core = &shared.core;
    let stopping = core.stopping.clone();
    let joined = async {
        let (cluster_id, node_id) = if shared.formation.initial_members.is_empty() {
            joining::join(&shared).await?
        } else {
            (find_cluster(&shared).await?, core.node_id())
        };
        let identity = store::Identity {
            cluster_id,
            cluster_name: core.identity.cluster_name.to_string(),
            node_id,
            incarnation: core.identity.incarnation(),
        };
        let written = core.blocking.run(move || file.write(identity)).await;
        written.map_err(|error| format!("identity not written: {error}"))?;
        core.identity.join(cluster_id, node_id);
        core.metrics.node_id.set(node_id.cast_signed());
        let raft = start_raft(&shared, inputs)
            .await
            .map_err(|error| error.to_string())?;
        spawn_form(&shared, raft, cluster_id);
        Ok::<(), String>(())
    };
    if let Some(Err(reason)) = stopping.run_until_cancelled(joined).await {
        tracing::error!(reason, "this node cannot form or join its cluster");
        shared.formation.failed.send_replace(Some(reason));
    }
}

fn spawn_rounds(
    shared: &Arc<Shared>,
    leader_waiting: reads::Waiting,
    follower_waiting: reads::Waiting,
) {
    let own = Arc::clone(shared);
    shared.core.spawn(async move {
        reads::run(leader_waiting, own.core.stopping.clone(), || {
            own.core.leader_round()
        })
        .await;
    });
    let own = Arc::clone(shared);
    shared.core.spawn(async move {
        reads::run(follower_waiting, own.core.stopping.clone(), || {
            own.core.follower_round()
        })
        .await;
    });
}
