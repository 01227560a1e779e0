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
use crate::peers::{CallError, call, wire_outcome};
use crate::shared::Shared;

impl Shared {
    /// Makes a change from any node, and waits until this node's status reflects it.
    pub(crate) async fn change_member(
        self: &Arc<Self>,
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
        let index = self.request_change(&request, deadline).await?;
        self.wait_visible((kind == Change::Lead).then_some(node_id), index, deadline)
            .await;
        Ok(())
    }

    /// Like [`Shared::change_member`], but changes a member's address.
    pub(crate) async fn move_member(
        self: &Arc<Self>,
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
        let index = self.request_change(&request, deadline).await?;
        self.wait_visible(None, index, deadline).await;
        Ok(())
    }

    /// Makes a requested change as the leader. Returns the log index of the resulting membership.
    pub(crate) async fn change_as_requested(
        self: &Arc<Self>,
        request: &ChangeMemberRequest,
        deadline: Instant,
    ) -> Result<u64, MemberError> {
        let id = request.node_id;
        let change = match request.change() {
            Change::Promote => MemberChange::Promote(id),
            Change::Demote => MemberChange::Demote(id),
            Change::Remove => MemberChange::Remove(id),
            Change::Lead => MemberChange::Lead(id),
            Change::Move => return self.move_here(id, &request.peer_address, deadline).await,
            Change::Enrol => return self.enrol_here(request, deadline).await,
            Change::Unspecified => {
                let reason = "the leader's version does not support this membership change";
                return Err(MemberError::Refused(reason.to_owned()));
            }
        };
        self.change_for(true, change, deadline).await
    }

    pub(crate) async fn request_change(
        self: &Arc<Self>,
        request: &ChangeMemberRequest,
        deadline: Instant,
    ) -> Result<u64, MemberError> {
        loop {
            match self.request_change_once(request, deadline).await {
                Err(error) if error.is_retryable() && self.pause(deadline).await => {}
                result => return result,
            }
        }
    }

    async fn request_change_once(
        self: &Arc<Self>,
        request: &ChangeMemberRequest,
        deadline: Instant,
    ) -> Result<u64, MemberError> {
        self.raft_to_propose()?;
        let leader = self
            .leader()
            .ok_or_else(|| MemberError::not_applied(NotAppliedKind::NoLeader, "no leader"))?;
        if leader == self.node_id() {
            return self.change_as_requested(request, deadline).await;
        }
        // With two voters, only the moved node can be elected.
        let has_moved = request.change() == Change::Move
            && request.node_id == leader
            && !self.is_reachable(leader);
        let connected = if has_moved {
            let greeted = self.greet(&request.peer_address, Some(leader)).await;
            greeted
                .map(|(peer, _)| Arc::new(peer))
                .map_err(|error| CallError::NotSent(error.to_string()))
        } else {
            // The retry finds the successor of a leader that has died.
            let time_left = deadline.saturating_duration_since(Instant::now());
            self.connected(leader, time_left.min(MEMBER_POLL_TIMEOUT))
                .await
        };
        let wait = deadline.saturating_duration_since(Instant::now());
        let request = ChangeMemberRequest {
            header: Some(self.identity.header(leader)),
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
            Err(
                error @ (CallError::NotSent(_) | CallError::Refused(_) | CallError::Removed(_)),
            ) => Err(MemberError::not_applied(
                NotAppliedKind::NoLeader,
                format!("leader {leader}: {error}"),
            )),
            Err(error) => Err(MemberError::Unknown(format!("leader {leader}: {error}"))),
        }
    }

    /// Waits until this node has applied the membership at `index` and its status shows
    /// the `leader`, if the change names one. Reaching the deadline is not an error, because the change is already committed.
    async fn wait_visible(&self, leader: Option<NodeId>, index: u64, deadline: Instant) {
        let mut applied = self.applied.clone();
        let reached =
            applied.wait_for(|applied| applied.log_id.is_some_and(|id| id.index >= index));
        let _ = tokio::time::timeout_at(deadline, reached).await;
        // The new leader may lose leadership again before this node sees it as the leader.
        let give_up = if leader.is_some() {
            deadline.min(Instant::now() + self.timing.for_commit(HAND_OVER_TIMEOUT))
        } else {
            deadline
        };
        loop {
            if let Some(id) = leader
                && id != self.node_id()
            {
                // A transfer takes less time than the regular poll's interval.
                let _ = self.poll(id, MEMBER_POLL_TIMEOUT).await;
            }
            if self.is_visible(leader, index) || !self.pause(give_up).await {
                return;
            }
        }
    }

    fn is_visible(&self, leader: Option<NodeId>, index: u64) -> bool {
        // No further updates will arrive.
        if self.removed.borrow().is_some() || self.stopping.is_cancelled() {
            return true;
        }
        let Some(raft) = self.raft() else { return true };
        // The core updates its metrics slightly later than the state machine.
        let known = raft
            .metrics()
            .borrow_watched()
            .membership_config
            .log_id()
            .map_or(0, |id| id.index);
        known >= index && (leader.is_none() || self.leader_with_quorum() == leader)
    }
}
