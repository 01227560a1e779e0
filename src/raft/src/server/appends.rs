//! Passes a leader's append to the core, and records what it shows about the leader and this node.

use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use openraft::raft::AppendError;
use raftgate_base::pb::peer as pb;
use tonic::{Status, Streaming};

use super::{FURTHER_WRITES, PeerService, Proved, core_failed, disk_failed, malformed, refused};
use crate::node_core::Raft;
use crate::peers::wire;
use crate::store::LogId;

pub(super) type Responses = BoxStream<'static, Result<pb::AppendResponse, Status>>;

impl PeerService {
    /// Responds to each append in turn, until one fails or this node stops. Only a member gets a lasting stream.
    pub(super) async fn receive_stream(
        &self,
        mut requests: Streaming<pb::AppendRequest>,
        sender: Proved,
    ) -> Result<Responses, Status> {
        let first = requests.message().await?.unwrap_or_default();
        let first = self.admit_append(first, sender).await?;
        let service = self.clone();
        let stopping = self.shared.core.stopping.clone().cancelled_owned();
        let others = requests.take_until(stopping).then(move |request| {
            let service = service.clone();
            async move { service.admit_append(request?, sender).await }
        });
        Ok(stream::iter([Ok(first)]).chain(others).boxed())
    }

    pub(super) async fn admit_append(
        &self,
        request: pb::AppendRequest,
        sender: Proved,
    ) -> Result<pb::AppendResponse, Status> {
        let raft = self.admit_voter(request.header.as_ref(), request.vote.as_ref(), sender)?;
        self.receive_append(&raft, request).await
    }

    async fn receive_append(
        &self,
        raft: &Raft,
        message: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, Status> {
        let shared = &self.shared;
        let pb::AppendRequest {
            was_matched,
            is_excluded: order,
            allowance_ms,
            lacks_quorum,
            last_log_index,
            ..
        } = message;
        let request = wire::read_append_request(message).map_err(malformed)?;
        let leader = request.vote;
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let known = entries
            .chain(request.prev_log_id)
            .chain(request.leader_commit);
        // An older leader does not send its last index.
        let matched = request.prev_log_id.filter(|_| was_matched);
        let acknowledged = matched.max(request.leader_commit).map_or(0, |id| id.index);
        let floor = LogId {
            leader_id: leader.leader_id,
            index: last_log_index.max(acknowledged),
        };
        if shared
            .divergence
            .has_further_writes(&shared.core, raft, leader, known)
            .await
        {
            return Err(refused(FURTHER_WRITES));
        }
        let leader_commit = request.leader_commit.map(|id| id.index);
        let response = raft.append_entries(request).await.map_err(core_failed)?;
        shared.election_timer.note_alive(leader);
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            let allowance = Duration::from_millis(allowance_ms);
            shared
                .election_timer
                .note_append(leader, allowance, lacks_quorum);
            shared.reception.note_append(leader_commit);
            let has_lost_entries = was_matched && response.is_err();
            if let Some(is_excluded) = has_lost_entries.then_some(true).or(order) {
                // A floor that followed the leader's log would cost two syncs for each append.
                if has_lost_entries || is_excluded != shared.exclusions.is_own_excluded() {
                    let saved = shared
                        .core
                        .closer
                        .save_floor(is_excluded.then_some(floor))
                        .await;
                    saved.map_err(disk_failed)?;
                }
            }
        }
        Ok(wire::append_response(
            response,
            shared.exclusions.is_own_excluded(),
        ))
    }
}
