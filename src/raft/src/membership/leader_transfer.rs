//! Transfers leadership, on request and before a node stops.
//!
//! Proposals wait until the transfer is complete, because if the log kept growing, the target would
//! lack the last entries and refuse to take over. An election would then be needed, since the
//! followers have already given up their leases and openraft cannot cancel a transfer.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use raftgate_model::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::MEMBER_POLL_TIMEOUT;
use crate::health::member_status;
use crate::node_core::Raft;
use crate::shared::Shared;
use crate::store::Vote;

/// How long a leader searches for a successor. Other nodes wait just as long to see the new leader.
pub(crate) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The transfers of this node's leadership.
#[derive(Debug, Default)]
pub(crate) struct LeaderTransfer {
    /// The number of transfers in progress. The leader delays writes until this count is zero.
    pub(crate) in_progress: watch::Sender<usize>,
    /// The vote of the last leadership that this node has begun to transfer.
    pub(crate) last_vote: watch::Sender<Option<Vote>>,
}

/// Transfers leadership to `wanted`, or to any responsive voter that has this node's entire
/// log, and waits until `deadline` for a new leader.
///
/// Returns true if `wanted` becomes the leader or, when `wanted` is `None`, if any other node
/// does. On a follower, this does nothing and returns true.
pub(crate) async fn transfer_leadership(
    shared: &Shared,
    wanted: Option<NodeId>,
    deadline: Instant,
) -> bool {
    let core = &shared.core;
    let own = core.node_id();
    let Some(raft) = core.raft() else {
        return true;
    };
    if core.leader() != Some(own) {
        return true;
    }
    let _proposals_wait = ProposalPause::new(&shared.transfer.in_progress);
    let mut metrics = raft.server_metrics();
    loop {
        let Some(target) = find_successor(shared, &raft, wanted, deadline).await else {
            tracing::warn!(
                ?wanted,
                "cannot transfer leadership because no other voter is caught up and reachable"
            );
            return false;
        };
        tracing::info!(target, "handing leadership over");
        let vote = metrics.borrow_and_update().vote;
        shared.election_timer.note_election();
        shared.transfer.last_vote.send_replace(Some(vote));
        if raft.trigger().transfer_leader(target).await.is_err() {
            return true;
        }
        let new_leader = async {
            loop {
                let now = metrics.borrow_and_update().clone();
                // If the target lost the election, the new leader may be this node again.
                if let Some(leader) = now
                    .current_leader
                    .filter(|&id| id != own || now.vote != vote)
                {
                    return Some(leader);
                }
                if metrics.changed().await.is_err() {
                    return None;
                }
            }
        };
        match tokio::time::timeout_at(deadline, new_leader).await {
            Ok(Some(leader)) if leader != own => {
                return wanted.is_none_or(|wanted| wanted == leader);
            }
            Ok(Some(_)) if Instant::now() < deadline => {}
            Ok(_) | Err(_) => return false,
        }
    }
}

/// Waits for a voter that can take over. The wait tolerates a voter that is briefly slow.
async fn find_successor(
    shared: &Shared,
    raft: &Raft,
    wanted: Option<NodeId>,
    deadline: Instant,
) -> Option<NodeId> {
    let core = &shared.core;
    let give_up = deadline.min(Instant::now() + core.timing.for_commit(HAND_OVER_TIMEOUT));
    loop {
        if let Some(target) = successor(shared, raft, wanted).await {
            return Some(target);
        }
        let is_alone = raft
            .metrics()
            .borrow_watched()
            .membership_config
            .voter_ids()
            .all(|id| id == core.node_id());
        if is_alone || !core.pause(give_up).await {
            return None;
        }
    }
}

/// Returns a voter that has the entire log, responds promptly and has not diverged. If `wanted`
/// is set, only that voter is considered.
async fn successor(shared: &Shared, raft: &Raft, wanted: Option<NodeId>) -> Option<NodeId> {
    let candidates: Vec<_> = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = |id: &NodeId| {
            metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(id).copied().flatten())
        };
        let has_all =
            |id: &NodeId| matched(id).map(|log_id| log_id.index) == metrics.last_log_index;
        let may_lead = |id: &NodeId| {
            *id != shared.core.node_id() && wanted.is_none_or(|wanted| wanted == *id) && has_all(id)
        };
        metrics
            .membership_config
            .voter_ids()
            .filter(may_lead)
            .collect()
    };
    // The nearest candidate responds first.
    let poll = |id| async move {
        (
            id,
            member_status::poll(shared, id, MEMBER_POLL_TIMEOUT).await,
        )
    };
    let mut polls = FuturesUnordered::from_iter(candidates.into_iter().map(poll));
    while let Some((id, response)) = polls.next().await {
        if response.is_ok_and(|report| report.stands_aside.is_none())
            && !shared.divergence.is_outside(id)
            && !shared.core.has_hung_disk(id)
        {
            return Some(id);
        }
    }
    None
}

/// A guard that delays all proposals while it exists.
struct ProposalPause<'a>(&'a watch::Sender<usize>);

impl<'a> ProposalPause<'a> {
    fn new(handing_over: &'a watch::Sender<usize>) -> ProposalPause<'a> {
        handing_over.send_modify(|count| *count += 1);
        ProposalPause(handing_over)
    }
}

impl Drop for ProposalPause<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
