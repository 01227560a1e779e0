//! Receives and installs a snapshot from the leader.

use openraft::raft::{AppendEntriesRequest, AppendError};
use raftgate_base::pb::peer as pb;
use raftgate_base::pb::peer::snapshot_request::Part;
use tonic::{Status, Streaming};

use super::{PeerService, core_failed, disk_failed};
use crate::node_core::Raft;
use crate::peers::network::snapshots::SNAPSHOT_CHUNK_TIMEOUT;
use crate::store::{Snapshot, SnapshotDirectory, SnapshotFile, Vote};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The snapshots that this node receives from a leader.
#[derive(Debug)]
pub(crate) struct Snapshots {
    pub(crate) directory: SnapshotDirectory,
    /// The single permit for receiving a snapshot.
    pub(crate) receiving: Arc<Semaphore>,
}

/// Installs a snapshot, waits until the entries that it covers are durable, and returns this node's
/// vote.
///
/// Before version 0.10.2, openraft immediately acknowledges a snapshot of entries that it knows to
/// be committed, even if they are not synced yet. The leader would then count them as stored on
/// this node. To prevent that, this function submits an empty append, which completes only after
/// the sync.
pub(super) async fn install_durably(
    raft: &Raft,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, Status> {
    let prev_log_id = snapshot.meta.last_log_id;
    let installed = raft
        .install_full_snapshot(vote, snapshot)
        .await
        .map_err(core_failed)?;
    if installed.vote != vote {
        return Ok(installed.vote);
    }
    let request = AppendEntriesRequest {
        vote,
        prev_log_id,
        entries: Vec::new(),
        leader_commit: prev_log_id,
    };
    match raft.append_entries(request).await.map_err(core_failed)? {
        Ok(_) => Ok(vote),
        Err(AppendError::HigherVote(higher)) => Ok(higher),
        Err(other) => Err(core_failed(format!(
            "the log does not match the installed snapshot: {other}"
        ))),
    }
}

impl PeerService {
    /// Receives a snapshot of at most `byte_count` bytes, and verifies its length and checksum.
    pub(super) async fn receive(
        &self,
        mut parts: Streaming<pb::SnapshotRequest>,
        byte_count: u64,
        crc32c: u32,
    ) -> Result<SnapshotFile, Status> {
        let directory = self.shared.snapshots.directory.clone();
        let blocking = self.shared.core.blocking;
        let mut incoming = blocking
            .run(move || directory.receive())
            .await
            .map_err(disk_failed)?;
        while let Some(part) = next_part(&mut parts).await? {
            let Part::Data(data) = part else {
                return Err(Status::invalid_argument(
                    "a snapshot must have only one header",
                ));
            };
            if incoming.byte_count() + data.len() as u64 > byte_count {
                return Err(Status::invalid_argument(
                    "received more bytes than announced",
                ));
            }
            let written = blocking.run(move || {
                incoming.write(&data)?;
                Ok(incoming)
            });
            incoming = written.await.map_err(disk_failed)?;
        }
        let finished = blocking
            .run(move || Ok(incoming.finish(byte_count, crc32c)))
            .await
            .map_err(disk_failed)?;
        finished.map_err(|error| Status::internal(error.to_string()))
    }
}

/// Returns the next part of a snapshot. Fails if the part does not arrive in time.
pub(super) async fn next_part(
    parts: &mut Streaming<pb::SnapshotRequest>,
) -> Result<Option<Part>, Status> {
    let message = tokio::time::timeout(SNAPSHOT_CHUNK_TIMEOUT, parts.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the snapshot transfer has stalled"))??;
    match message {
        None => Ok(None),
        Some(message) => message
            .part
            .map(Some)
            .ok_or_else(|| Status::invalid_argument("empty part")),
    }
}
