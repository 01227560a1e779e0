//! Ephemeral nodes: learners that join and leave by themselves, and leave no record.
//!
//! Their IDs come from a counter in the state. The leader admits them, and removes those that leave
//! or fall silent ([`roster`]). A removed node that is still running replaces its whole Raft node
//! and store, and joins again. The rest of the process does not notice, because it sees the state
//! through [`Ephemeral`], which never goes back within one cluster (invariant I3).

pub(super) mod logouts;
pub(super) mod roster;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raftgate_base::pb::peer as pb;
use raftgate_model::State;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::options::NodeOptions;
use super::peers::transport::Transport;
use super::peers::{CallError, call};
use super::shared::Shared;
use super::start::{Kind, start};
use crate::node_core::Core;
use crate::store::{AppliedState, ClusterId, LogId, Opened};

/// The maximum time that a stopping node tries to leave. After that, its silence removes it.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// An empty store and a new transport, or the reason why there are none.
pub type Replacement = Result<(Opened, Transport), ReplacementError>;

/// The reason why a node cannot begin a new membership.
#[derive(Debug, Error)]
pub enum ReplacementError {
    /// The peer socket cannot be duplicated.
    #[error("the peer socket: {0}")]
    Socket(std::io::Error),
    /// The process is shutting down.
    #[error("this node is stopping")]
    Stopping,
    /// An empty store cannot be opened.
    #[error(transparent)]
    Store(Box<dyn std::error::Error + Send + Sync>),
}

/// The parts of an ephemeral node that outlive its memberships.
pub struct Ephemeral {
    replace: Box<dyn Fn() -> BoxFuture<'static, Replacement> + Send + Sync>,
    /// The newest state of any membership.
    states: watch::Sender<State>,
    /// The cluster and the last entry of that state.
    position: watch::Sender<Option<(ClusterId, LogId)>>,
    pub(super) storage_failed: watch::Sender<Option<String>>,
    stopping: CancellationToken,
    task: TaskTracker,
}

impl fmt::Debug for Ephemeral {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ephemeral").finish_non_exhaustive()
    }
}

impl Ephemeral {
    /// Prepares a node that calls `replace` before it joins again.
    pub fn new(
        replace: impl Fn() -> BoxFuture<'static, Replacement> + Send + Sync + 'static,
    ) -> Ephemeral {
        Ephemeral {
            replace: Box::new(replace),
            states: watch::Sender::default(),
            position: watch::Sender::default(),
            storage_failed: watch::Sender::default(),
            stopping: CancellationToken::new(),
            task: TaskTracker::new(),
        }
    }

    /// Subscribes to the newest state of any membership.
    pub fn states(&self) -> watch::Receiver<State> {
        self.states.subscribe()
    }

    /// Publishes the state of `shared`, unless that membership has ended.
    pub(super) fn offer_from(&self, shared: &Shared) {
        let core = &shared.core;
        if let Some(cluster) = core
            .identity
            .cluster_id()
            .filter(|_| core.removed.borrow().is_none())
        {
            self.offer(cluster, &core.applied.borrow());
        }
    }

    /// Publishes a state, unless an earlier membership in that cluster has got further.
    pub(super) fn offer(&self, cluster: ClusterId, applied: &AppliedState) {
        let Some(log_id) = applied.log_id else { return };
        self.position.send_if_modified(|newest| {
            if newest.is_none_or(|known| known.0 != cluster || known.1 < log_id) {
                *newest = Some((cluster, log_id));
                self.states.send_replace(applied.state.clone());
            }
            false
        });
    }

    /// Starts the task that keeps this node a member.
    pub(super) fn supervise(self: &Arc<Self>, current: watch::Sender<Arc<Shared>>, join: String) {
        let own = Arc::clone(self);
        self.task.spawn(async move {
            if let Some(reason) = own
                .stopping
                .run_until_cancelled(own.stay(&current, &join))
                .await
            {
                own.storage_failed.send_replace(Some(reason));
            }
        });
    }

    /// Joins again after each removal. Returns the reason if the storage fails.
    async fn stay(&self, current: &watch::Sender<Arc<Shared>>, join: &str) -> String {
        loop {
            let old = Arc::clone(&current.borrow());
            if let Err(reason) = self.follow(&old).await {
                return reason;
            }
            tracing::warn!(
                id = old.core.node_id(),
                "this node was removed from the cluster; it keeps serving, and joins again under \
                 a new ID"
            );
            let options = self.options_after(&old, join).await;
            let started = async {
                start(options?, Kind::Rejoining(&old))
                    .await
                    .map_err(|it| it.to_string())
            };
            match started.await {
                Ok(new) => drop(current.send_replace(new)),
                Err(reason) => return reason,
            }
        }
    }

    /// Publishes the states of one membership until the node is removed or its storage fails.
    async fn follow(&self, shared: &Shared) -> Result<(), String> {
        let core = &shared.core;
        let mut applied = core.applied.clone();
        let mut failed = core.storage_failed.clone();
        let mut removed = core.removed.subscribe();
        let mut not_joined = shared.formation.failed.subscribe();
        while removed.borrow_and_update().is_none() {
            applied.mark_unchanged();
            self.offer_from(shared);
            if let Some(reason) = failed.borrow_and_update().clone() {
                return Err(reason);
            }
            // The server handles a failure of the first join. Later ones fail only on the disk.
            if let Some(reason) = not_joined.borrow_and_update().clone()
                && shared.formation.former_cluster.is_some()
            {
                return Err(reason);
            }
            tokio::select! {
                Ok(()) = not_joined.changed() => {}
                Ok(()) = applied.changed() => {}
                Ok(()) = failed.changed() => {}
                _ = removed.changed() => {}
            }
        }
        Ok(())
    }

    /// Stops the `old` node, and returns the options for its successor.
    async fn options_after(&self, old: &Shared, join: &str) -> Result<NodeOptions, String> {
        // The configured addresses may be outdated in a process that has run for long.
        let membership = old.core.tiers.membership();
        let voters = membership
            .voter_ids()
            .filter_map(|id| membership.get_node(&id));
        let voters = voters.map(|voter| voter.peer_address.as_str());
        let join = voters.chain([join]).collect::<Vec<_>>().join(",");
        old.core.shutdown().await;
        let (opened, transport) = (self.replace)().await.map_err(|error| error.to_string())?;
        Ok(NodeOptions {
            node_id: None,
            cluster_name: old.core.identity.cluster_name.to_string(),
            initial_members: old.formation.initial_members.clone(),
            join: Some(join),
            peer_address: old.core.identity.peer_address.clone(),
            settings: old.core.settings,
            opened,
            admin_address: old.core.identity.admin_address.clone(),
            published: old.core.published.clone(),
            transport,
            scheduling_gap: old.scheduling_gap.clone(),
            metrics: old.core.metrics.clone(),
        })
    }

    /// Stops joining again.
    pub(super) async fn stop(&self) {
        self.stopping.cancel();
        self.task.close();
        self.task.wait().await;
    }
}

/// Requests this node's removal from the leader.
pub(super) async fn leave(core: &Core) {
    let deadline = Instant::now() + LEAVE_TIMEOUT;
    while core.node_id() != 0 && core.removed.borrow().is_none() {
        match request_leave(core, deadline).await {
            Ok(()) | Err(CallError::Removed(_)) => return tracing::info!("left the cluster"),
            Err(_) if core.pause(deadline).await => {}
            Err(error) => {
                return tracing::warn!(%error, "could not leave; the leader will remove this node for its silence");
            }
        }
    }
}

async fn request_leave(core: &Core, deadline: Instant) -> Result<(), CallError> {
    let leader = core
        .leader()
        .ok_or_else(|| CallError::NotSent("no leader".to_owned()))?;
    let header = Some(core.identity.header(leader));
    let mut client = core.member(leader)?.bulk();
    let limit = deadline.saturating_duration_since(Instant::now());
    call(limit, client.leave(pb::LeaveRequest { header }))
        .await
        .map(drop)
}
