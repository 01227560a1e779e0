//! The state that all tasks of a running node share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use raftgate_base::membership::MembershipLease;
use raftgate_base::pb::peer as pb;
use raftgate_model::{NodeId, Published, State};
use raftgate_observe::{Metrics, SchedulingGap};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::election::ElectionTimer;
use super::election::timing::Timing;
use super::ephemeral::roster::Roster;
use super::health::clocks::WallClock;
use super::health::divergence::Divergence;
use super::health::member_reports::MemberReports;
use super::health::reception::Reception;
use super::health::troubles::Trouble;
use super::health::writes::WriteWatch;
use super::inspection::Inspector;
use super::membership::cluster_keys::KeySharing;
use super::membership::join::Invitation;
use super::options::RaftSettings;
use super::peers::exclusions::Exclusions;
use super::peers::identity::Identity;
use super::peers::{CallError, Peer, Peers, call, wire};
use super::proposals::Admission;
use super::proposals::batches::Lanes;
use super::proposals::reads::{RoundResult, Rounds};
use super::rate_limits::CountSharing;
use super::tiers::Tiers;
use crate::controller::leases::Leases;
use crate::controller::{Reports, Role};
use crate::store::{
    AppliedState, Blocking, ClusterId, Failure, LogCloser, Samples, SnapshotDirectory,
    StateMachine, TypeConfig, Vote,
};

/// The Raft core.
pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// How long a follower's read round waits for the leader.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before retrying a call that found no leader.
const RETRY_DELAY: Duration = Duration::from_millis(10);
const NO_QUORUM: &str = "the leader did not hear from a quorum";

/// The shared state of a node. An ephemeral node replaces it when it joins again.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) identity: Arc<Identity>,
    pub(super) peers: Arc<Peers>,
    pub(super) started_at: Instant,
    /// The time and the reason of the last failure of an automatic change of voters.
    pub(super) failed_promotion: watch::Sender<Option<(Instant, String)>>,
    pub(super) tls: Option<Arc<raftgate_identity::tls::PeerTls>>,
    pub(super) host: OnceLock<Box<dyn crate::upkeep::Host>>,
    pub(super) tiers: Tiers,
    pub(super) cluster_name: Arc<str>,
    pub(super) initial_members: BTreeMap<NodeId, String>,
    /// The hash of the cluster name and the initial members.
    pub(super) members_hash: Bytes,
    /// The time by which the cluster should have its first feature level, if this process has
    /// helped to form it.
    pub(super) first_level_due: OnceLock<Instant>,
    /// The peer address that this node advertises when it joins a cluster.
    pub(super) peer_address: String,
    pub(super) admin_address: String,
    /// The Raft core. It is set once this node belongs to a cluster.
    pub(super) raft: watch::Sender<Option<Raft>>,
    /// Whether the disk contained a membership at startup. This is recorded because peers may query
    /// it before the Raft core is running.
    pub(super) was_formed: bool,
    pub(super) applied: watch::Receiver<AppliedState>,
    pub(super) states: watch::Receiver<State>,
    pub(super) published: watch::Receiver<Published>,
    pub(super) snapshots: SnapshotDirectory,
    /// The single permit for receiving a snapshot.
    pub(super) receiving: Arc<Semaphore>,
    pub(super) admission: Admission,
    pub(super) lanes: Lanes,
    /// The read rounds that this node runs as the leader, for local readers and for followers.
    pub(super) leader_rounds: Rounds,
    /// The read rounds that this node runs as a follower, by querying the leader.
    pub(super) follower_rounds: Rounds,
    pub(super) member_reports: MemberReports,
    pub(super) divergence: Divergence,
    pub(super) wall_clock: WallClock,
    /// The digests of the state at recent log IDs.
    pub(super) samples: Samples,
    /// The storage error, if one has occurred.
    pub(super) storage_failed: watch::Receiver<Option<String>>,
    /// The handle for reporting an unexpected exit of the Raft core.
    pub(super) failure: Failure,
    /// The executor for blocking disk work.
    pub(super) blocking: Blocking,
    /// The error that prevents this node from forming or joining a cluster.
    pub(super) bootstrap_failed: watch::Sender<Option<String>>,
    /// The removal message, which is set once this node learns that it was removed from the
    /// cluster.
    pub(super) removed: watch::Sender<Option<String>>,
    /// The member to contact in order to join a cluster.
    pub(super) invitation: watch::Sender<Option<Invitation>>,
    /// The number of leadership transfers in progress. The leader delays writes until this count is
    /// zero.
    pub(super) handing_over: watch::Sender<usize>,
    /// The vote of the last leadership that this node has begun to transfer.
    pub(super) handed_over: watch::Sender<Option<Vote>>,
    /// The lock that serialises membership changes.
    pub(super) membership_lock: Arc<Mutex<()>>,
    /// The lock that operators' changes share with those of ephemeral nodes. It is fair, so that
    /// churn cannot starve an operator.
    pub(super) membership_queue: Arc<Mutex<()>>,
    /// The requests of ephemeral nodes to join and to leave.
    pub(super) roster: Roster,
    /// The only cluster that this node may join, if it has been a member before.
    pub(super) former_cluster: Option<ClusterId>,
    /// A random ID that tells a node from its clone, and an ephemeral node's memberships apart.
    pub(super) process: u64,
    pub(super) reception: Arc<Reception>,
    pub(super) writes: WriteWatch,
    /// A voter that cannot connect to this node, while this node leads.
    pub(super) unreached_by: watch::Sender<Option<NodeId>>,
    pub(super) broken_links: crate::health::links::BrokenLinks,
    pub(super) exclusions: Arc<Exclusions>,
    /// The finding that this node has committed entries which the leader lacks.
    pub(super) further_writes: OnceLock<Trouble>,
    /// The finding that this node's settings name a node of another cluster.
    pub(super) other_cluster: watch::Sender<Option<Trouble>>,
    /// The encryption keys for secrets, if this node shares them with other members.
    pub(super) key_sharing: Arc<OnceLock<KeySharing>>,
    /// The rate limit counts, if this node serves requests.
    pub(super) count_sharing: Arc<OnceLock<Arc<CountSharing>>>,
    /// The receiver of the admin API's queries, once that API is running.
    pub(super) inspector: Arc<OnceLock<Box<dyn Inspector>>>,
    pub(super) proxy_inbox: Arc<OnceLock<Box<dyn Inspector>>>,
    pub(super) closer: LogCloser,
    pub(super) leases: Leases,
    /// The reports of the controllers that run on this node.
    pub(super) reports: Arc<Reports>,
    pub(super) membership_lease: MembershipLease,
    /// This node's role for controllers. It is polled, because silence causes no event.
    pub(super) role: watch::Sender<Role>,
    pub(super) metrics: Metrics,
    pub(super) scheduling_gap: SchedulingGap,
    pub(super) settings: RaftSettings,
    pub(super) timing: Arc<Timing>,
    pub(super) election_timer: Arc<ElectionTimer>,
    pub(super) stopping: CancellationToken,
    /// The runtime for the node's tasks. The caller's runtime is not used because callers of
    /// [`super::Node`] may be on threads that have other work to do.
    pub(super) runtime: Handle,
    pub(super) tasks: TaskTracker,
}

impl Shared {
    /// Starts a task that the node awaits when it stops. The box lets all tasks share tokio's code.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task.boxed());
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
