//! The part of a node that all its other parts need: Raft, the store, and the members.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use raftgate_base::pb::peer as pb;
use raftgate_model::{NodeId, Published, State};
use raftgate_observe::Metrics;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::election::timing::Timing;
use crate::health::member_reports::MemberReports;
use crate::options::{NodeOptions, RaftSettings};
use crate::peers::identity::Identity;
use crate::peers::{CallError, Peer, Peers, call, wire};
use crate::proposals::reads::RoundResult;
use crate::store::{AppliedState, Blocking, LogCloser, Samples, StateMachine, TypeConfig};
use crate::supervision::{STOP_TIMEOUT, stop_core};
use crate::tiers::Tiers;

/// The Raft core.
pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// How long a follower's read round waits for the leader.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before retrying a call that found no leader.
const RETRY_DELAY: Duration = Duration::from_millis(10);
const NO_QUORUM: &str = "the leader did not hear from a quorum";

raftgate_base::opaque! {
    /// This node's Raft, its replicated state, and its view of the other members.
    pub(super) struct Core(CoreFields);
}

pub(super) struct CoreFields {
    pub(super) identity: Arc<Identity>,
    pub(super) peers: Arc<Peers>,
    pub(super) tiers: Tiers,
    pub(super) member_reports: MemberReports,
    /// The Raft core. It is set once this node belongs to a cluster.
    pub(super) raft: watch::Sender<Option<Raft>>,
    /// Whether the disk contained a membership at startup. This is recorded because peers may query
    /// it before the Raft core is running.
    pub(super) was_formed: bool,
    /// The removal message, which is set once this node learns that it was removed from the
    /// cluster.
    pub(super) removed: watch::Sender<Option<String>>,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) states: watch::Receiver<State>,
    pub(super) published: watch::Receiver<Published>,
    /// The digests of the state at recent log IDs.
    pub(super) samples: Samples,
    pub(super) closer: LogCloser,
    /// The storage error, if one has occurred.
    pub(super) storage_failed: watch::Receiver<Option<String>>,
    /// The executor for blocking disk work.
    pub(super) blocking: Blocking,
    pub(super) metrics: Metrics,
    pub(super) settings: RaftSettings,
    pub(super) timing: Arc<Timing>,
    pub(super) stopping: CancellationToken,
    /// The runtime for the node's tasks. The caller's runtime is not used because callers of
    /// [`super::Node`] may be on threads that have other work to do.
    pub(super) runtime: Handle,
    pub(super) tasks: TaskTracker,
}

impl Core {
    pub(super) fn new(options: &NodeOptions, is_ephemeral: bool) -> Core {
        let opened = &options.opened;
        let raft = watch::Sender::new(None);
        let timing = Arc::new(Timing::new(options.settings, opened.closer.disk().clone()));
        let dialer = options.transport.dialer(&options.metrics);
        Core::from(CoreFields {
            identity: Arc::new(Identity::new(options)),
            peers: Arc::new(Peers::new(dialer, Arc::clone(&timing))),
            tiers: Tiers {
                raft: raft.subscribe(),
                states: opened.states.clone(),
                is_own_ephemeral: is_ephemeral,
                progress: Arc::default(),
            },
            member_reports: MemberReports::default(),
            raft,
            was_formed: opened.is_formed,
            removed: watch::Sender::new(None),
            applied: opened.applied.clone(),
            states: opened.states.clone(),
            published: options.published.clone(),
            samples: opened.samples.clone(),
            closer: opened.closer.clone(),
            storage_failed: opened.failed.clone(),
            blocking: opened.blocking,
            metrics: options.metrics.clone(),
            settings: options.settings,
            timing,
            stopping: CancellationToken::new(),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
        })
    }

    /// Starts a task that the node awaits when it stops. The box lets all tasks share tokio's code.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task.boxed());
    }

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

    pub(super) fn node_id(&self) -> NodeId {
        self.identity.node_id()
    }

    pub(super) fn raft(&self) -> Option<Raft> {
        self.raft.borrow().clone()
    }

    /// Waits until the Raft core is running. Returns `None` if the node stops first.
    pub(super) async fn started(&self) -> Option<Raft> {
        let mut raft = self.raft.subscribe();
        let started = async { raft.wait_for(Option::is_some).await.ok()?.clone() };
        self.stopping.run_until_cancelled(started).await?
    }

    pub(super) fn storage_failure(&self) -> Option<String> {
        self.storage_failed.borrow().clone()
    }

    /// Returns the last known leader. Returns `None` after a storage error or removal, because the
    /// node no longer receives updates.
    pub(super) fn leader(&self) -> Option<NodeId> {
        if self.storage_failed.borrow().is_some() || self.removed.borrow().is_some() {
            return None;
        }
        self.raft
            .borrow()
            .as_ref()
            .and_then(|raft| raft.server_metrics().borrow_watched().current_leader)
    }

    /// Returns true if this node has a membership, which means that its cluster has been formed.
    pub(super) fn is_formed(&self) -> bool {
        let has_members = |raft: &Raft| {
            raft.server_metrics()
                .borrow_watched()
                .membership_config
                .nodes()
                .next()
                .is_some()
        };
        self.was_formed || self.raft.borrow().as_ref().is_some_and(has_members)
    }

    /// Returns true if this node is the leader and a quorum has acknowledged it within the lease.
    pub(super) fn leads_with_quorum(&self) -> bool {
        self.tiers.leads(&self.timing)
    }

    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        let mut voters = self.tiers.voters();
        voters.retain(|&id| id != self.node_id());
        voters
    }

    /// Returns the current term if this node is the leader and has a quorum.
    pub(super) fn leading_term(&self) -> Option<u64> {
        let term = self.raft()?.metrics().borrow_watched().current_term;
        self.leads_with_quorum().then_some(term)
    }

    /// Returns true if this node or node `id` talks to only one voter.
    pub(super) fn involves_learner(&self, id: NodeId) -> bool {
        self.tiers.is_learner(id) || self.tiers.is_learner(self.node_id())
    }

    /// Returns the connections to a member.
    pub(super) fn member(&self, id: NodeId) -> Result<Arc<Peer>, CallError> {
        let address = {
            let raft = self.raft.borrow();
            let raft = raft.as_ref().ok_or_else(|| {
                CallError::NotSent("this node has not joined a cluster".to_owned())
            })?;
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            metrics
                .membership_config
                .get_node(&id)
                .map(|member| member.peer_address.clone())
        };
        let address =
            address.ok_or_else(|| CallError::NotSent(format!("node {id} is not a member")))?;
        self.peers.get(id, &address, self.involves_learner(id))
    }

    /// Returns the connections to a member once the bulk connection is established.
    ///
    /// A call that had to wait for the connection could be sent at any moment before its timeout,
    /// so its outcome would be unknown.
    ///
    /// # Errors
    ///
    /// Fails if no connection is established within `limit`. Nothing has been sent in that case.
    pub(super) async fn connected(
        &self,
        id: NodeId,
        limit: Duration,
    ) -> Result<Arc<Peer>, CallError> {
        let peer = self.member(id)?;
        if !peer.is_connected() {
            let greeted = self.say_hello(peer.bulk(), id, limit).await;
            greeted.map_err(|error| CallError::NotSent(format!("no connection: {error}")))?;
        }
        Ok(peer)
    }

    /// Sleeps briefly before a retry. Returns false if the deadline passes first.
    pub(super) async fn pause(&self, deadline: Instant) -> bool {
        let next = Instant::now() + RETRY_DELAY;
        tokio::time::sleep_until(next.min(deadline)).await;
        next < deadline
    }

    /// Runs one read round as the leader.
    pub(super) async fn leader_round(&self) -> RoundResult {
        let raft = self
            .raft()
            .ok_or_else(|| "this node has not joined a cluster".to_owned())?;
        let round = raft.get_read_log_id(ReadPolicy::ReadIndex);
        let (read_log_id, _) = tokio::time::timeout(self.timing.lease(), round)
            .await
            .map_err(|_| NO_QUORUM.to_owned())?
            .map_err(|error| {
                // openraft's own error message would print the entire membership.
                let reason = match error {
                    RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => NO_QUORUM,
                    RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => {
                        "this node is no longer the leader"
                    }
                    RaftError::Fatal(_) => "the raft core of this node has stopped",
                };
                reason.to_owned()
            })?;
        Ok(*read_log_id.log_id())
    }

    /// Runs one read round as a follower, by requesting the read index from the leader.
    pub(super) async fn follower_round(&self) -> RoundResult {
        let leader = self
            .leader()
            .filter(|&id| id != self.node_id())
            .ok_or_else(|| "no leader".to_owned())?;
        let peer = self.member(leader).map_err(|error| error.to_string())?;
        // The call may have to wait for the end of one of the leader's rounds, and then for the
        // next.
        let timeout = ROUND_TIMEOUT.max(self.timing.for_call_to(leader, Duration::ZERO) * 2);
        let wait_ms = timeout.as_millis() as u64;
        let request = pb::ReadIndexRequest {
            header: Some(self.identity.header(leader)),
            wait_ms,
        };
        let mut client = peer.control();
        let response = call(timeout, client.read_index(request))
            .await
            .map_err(|error| format!("leader {leader}: {error}"))?;
        match response.result {
            Some(pb::read_index_response::Result::ReadLogId(id)) => {
                wire::read_log_id(&id).map_err(|error| error.to_string())
            }
            Some(pb::read_index_response::Result::Unavailable(reason)) => {
                Err(format!("leader {leader}: {reason}"))
            }
            None => Err(format!("leader {leader}: empty response")),
        }
    }
}
