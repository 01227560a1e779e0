//! Takes a membership change from any node to the leader, and waits until its result is visible.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use raftgate_base::pb::peer::ChangeMemberRequest;
use raftgate_base::pb::peer::change_member_request::Change;
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::leader_transfer::HAND_OVER_TIMEOUT;
use super::{MEMBER_POLL_TIMEOUT, MemberChange};
use crate::error::{MemberError, NotAppliedKind};
use crate::health::member_status;
use crate::membership::moving;
use crate::node_core::Core;
use crate::peers::{CallError, call, wire_outcome};
use crate::shared::Shared;
use crate::upkeep::enrolment;
use crate::{membership, proposals};

/// Makes a change from any node, and waits until this node's status reflects it.
pub(crate) async fn change_member(
    shared: &Arc<Shared>,
    change: MemberChange,
    deadline: Instant,
) -> Result<(), MemberError> {
    let (kind, node_id) = match change {
        MemberChange::Promote(id) => (Change::Promote, id),
        MemberChange::Demote(id) => (Change::Demote, id),
        MemberChange::Remove(id) => (Change::Remove, id),
        MemberChange::Lead(id) => (Change::Lead, id),
    };
    let request = ChangeMemberRequest {
        change: kind.into(),
        node_id,
        ..ChangeMemberRequest::default()
    };
    let index = request_change(shared, &request, deadline).await?;
    wait_visible(
        shared,
        (kind == Change::Lead).then_some(node_id),
        index,
        deadline,
    )
    .await;
    Ok(())
}

/// Like [`change_member`], but changes a member's address.
pub(crate) async fn move_member(
    shared: &Arc<Shared>,
    node_id: NodeId,
    peer_address: String,
    deadline: Instant,
) -> Result<(), MemberError> {
    let request = ChangeMemberRequest {
        change: Change::Move.into(),
        node_id,
        peer_address,
        ..ChangeMemberRequest::default()
    };
    let index = request_change(shared, &request, deadline).await?;
    wait_visible(shared, None, index, deadline).await;
    Ok(())
}

/// Makes a requested change as the leader. Returns the log index of the resulting membership.
pub(crate) async fn change_as_requested(
    shared: &Arc<Shared>,
    request: &ChangeMemberRequest,
    deadline: Instant,
) -> Result<u64, MemberError> {
    let id = request.node_id;
    let change = match request.change() {
        Change::Promote => MemberChange::Promote(id),
        Change::Demote => MemberChange::Demote(id),
        Change::Remove => MemberChange::Remove(id),
        Change::Lead => MemberChange::Lead(id),
        Change::Move => {
            return moving::move_here(shared, id, &request.peer_address, deadline).await;
        }
        Change::Enrol => return enrolment::enrol_here(shared, request, deadline).await,
        Change::Unspecified => {
            let reason = "the leader's version does not support this membership change";
            return Err(MemberError::Refused(reason.to_owned()));
        }
    };
    membership::change_for(shared, true, change, deadline).await
}

pub(crate) async fn request_change(
    shared: &Arc<Shared>,
    request: &ChangeMemberRequest,
    deadline: Instant,
) -> Result<u64, MemberError> {
    loop {
        match request_change_once(shared, request, deadline).await {
            Err(error) if error.is_retryable() && shared.core.pause(deadline).await => {}
            result => return result,
        }
    }
}

async fn request_change_once(
    shared: &Arc<Shared>,
    request: &ChangeMemberRequest,
    deadline: Instant,
) -> Result<u64, MemberError> {
    let core = &shared.core;
    proposals::raft_to_propose(core)?;
    let leader = core
        .leader()
        .ok_or_else(|| MemberError::not_applied(NotAppliedKind::NoLeader, "no leader"))?;
    if leader == core.node_id() {
        return change_as_requested(shared, request, deadline).await;
    }
    // With two voters, only the moved node can be elected.
    let has_moved =
        request.change() == Change::Move && request.node_id == leader && !core.is_reachable(leader);
    let connected = if has_moved {
        let greeted = core.greet(&request.peer_address, Some(leader)).await;
        greeted
            .map(|(peer, _)| Arc::new(peer))
            .map_err(|error| CallError::NotSent(error.to_string()))
    } else {
        // The retry finds the successor of a leader that has died.
        let time_left = deadline.saturating_duration_since(Instant::now());
        core.connected(leader, time_left.min(MEMBER_POLL_TIMEOUT))
            .await
    };
    let wait = deadline.saturating_duration_since(Instant::now());
    let request = ChangeMemberRequest {
        header: Some(core.identity.header(leader)),
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        ..request.clone()
    };
    let called = match connected {
        Ok(peer) => {
            let mut client = peer.bulk();
            call(wait, client.change_member(request)).await
        }
        Err(error) => Err(error),
    };
    match called {
        Ok(response) => wire_outcome::read_change_response(response),
        Err(error @ (CallError::NotSent(_) | CallError::Refused(_) | CallError::Removed(_))) => {
            Err(MemberError::not_applied(
                NotAppliedKind::NoLeader,
                format!("leader {leader}: {error}"),
            ))
        }
        Err(error) => Err(MemberError::Unknown(format!("leader {leader}: {error}"))),
    }
}

/// Waits until this node has applied the membership at `index` and its status shows
/// the `leader`, if the change names one. Reaching the deadline is not an error, because the change
/// is already committed.
async fn wait_visible(shared: &Shared, leader: Option<NodeId>, index: u64, deadline: Instant) {
    let core = &shared.core;
    let mut applied = core.applied.clone();
    let reached = applied.wait_for(|applied| applied.log_id.is_some_and(|id| id.index >= index));
    let _ = tokio::time::timeout_at(deadline, reached).await;
    // The new leader may lose leadership again before this node sees it as the leader.
    let give_up = if leader.is_some() {
        deadline.min(Instant::now() + core.timing.for_commit(HAND_OVER_TIMEOUT))
    } else {
        deadline
    };
    loop {
        if let Some(id) = leader
            && id != core.node_id()
        {
            // A transfer takes less time than the regular poll's interval.
            let _ = member_status::poll(shared, id, MEMBER_POLL_TIMEOUT).await;
        }
        if is_visible(core, leader, index) || !core.pause(give_up).await {
            return;
        }
    }
}

fn is_visible(core: &Core, leader: Option<NodeId>, index: u64) -> bool {
    // No further updates will arrive.
    if core.removed.borrow().is_some() || core.stopping.is_cancelled() {
        return true;
    }
    let Some(raft) = core.raft() else { return true };
    // The core updates its metrics slightly later than the state machine.
    let known = raft
        .metrics()
        .borrow_watched()
        .membership_config
        .log_id()
        .map_or(0, |id| id.index);
    known >= index && (leader.is_none() || core.leader_with_quorum() == leader)
}
