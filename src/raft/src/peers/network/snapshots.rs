//! Sends a snapshot in chunks.

use std::time::Duration;

use openraft::errors::{ErrorSource, StreamingError};
use openraft::network::RPCTypes;
use openraft::raft::SnapshotResponse;
use openraft::{RaftTypeConfig, StorageError};
use raftgate_base::pb::peer as pb;
use raftgate_base::pb::peer::snapshot_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Network, malformed, withheld};
use crate::peers::large::time_for;
use crate::peers::{CallError, call, wire};
use crate::store::{Snapshot, SnapshotFile, TypeConfig, Vote};

/// The size of one chunk, which the slowest link carries within [`SNAPSHOT_CHUNK_TIMEOUT`].
const SNAPSHOT_CHUNK_BYTES: usize = 64 * 1024;
/// The time for which the receiver waits for a chunk.
pub(crate) const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which the sender waits for room in its buffers, which drain in large steps.
const FEED_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit for the receiver to install a fully transferred snapshot.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for a learner to show that it is alive, before it may wait for a snapshot.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

type SnapshotReader = <TypeConfig as RaftTypeConfig>::ErrorSource;

impl Network {
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.check_standing()?;
        let peer = self.peer()?;
        let permit = if self.is_learner() {
            let limit = self.node.timing.for_call_to(self.target, PROBE_TIMEOUT);
            let probed = call(limit, peer.bulk().hello(pb::HelloRequest::default())).await;
            probed.map_err(|error| self.rpc_error(RPCTypes::InstallSnapshot, error))?;
            let kind = usize::from(self.node.tiers.is_ephemeral(self.target));
            self.node.transfers[kind].acquire().await.ok()
        } else {
            None
        };
        let file = snapshot.snapshot;
        let crc32c = self.read_file(&file, |file| file.crc32c()).await?;
        let head = pb::SnapshotHead {
            header: Some(self.header()),
            vote: Some(wire::vote(&vote)),
            last_log_id: snapshot.meta.last_log_id.map(wire::log_id),
            membership: Some(wire::stored_membership(&snapshot.meta.last_membership)),
            byte_count: file.byte_count(),
            crc32c,
        };
        let (parts, receiver) = mpsc::channel(2);
        let limit = SNAPSHOT_INSTALL_TIMEOUT + time_for(file.byte_count());
        let transfer = peer.call_large(limit, |mut client| async move {
            client.snapshot(ReceiverStream::new(receiver)).await
        });
        tokio::pin!(transfer);
        let early_response = tokio::select! {
            biased;
            early_response = &mut transfer => Some(early_response),
            fed = self.feed(parts, head, &file) => {
                fed?;
                None
            }
        };
        drop(permit);
        let response = match early_response {
            Some(early_response) => early_response,
            None => transfer.await,
        };
        let response =
            response.map_err(|error| self.rpc_error(RPCTypes::InstallSnapshot, error))?;
        let theirs = wire::read_vote(response.vote.as_ref()).map_err(malformed)?;
        if theirs != vote && self.node.tiers.is_ephemeral(self.target) {
            return Err(withheld("ignoring the vote of an ephemeral node").into());
        }
        self.check_standing()?;
        Ok(SnapshotResponse::new(theirs))
    }

    /// Sends the snapshot to the stream in chunks. Fails if the receiver accepts nothing for
    /// [`FEED_TIMEOUT`].
    async fn feed(
        &self,
        parts: mpsc::Sender<pb::SnapshotRequest>,
        head: pb::SnapshotHead,
        file: &SnapshotFile,
    ) -> Result<(), StreamingError<TypeConfig>> {
        let mut offset = 0;
        let mut part = Part::Head(head);
        loop {
            let message = pb::SnapshotRequest { part: Some(part) };
            match parts.send_timeout(message, FEED_TIMEOUT).await {
                Ok(()) => {}
                // The receiver closed the stream. The call's response contains the reason.
                Err(mpsc::error::SendTimeoutError::Closed(_)) => return Ok(()),
                Err(mpsc::error::SendTimeoutError::Timeout(_)) => {
                    let error = CallError::Timeout(FEED_TIMEOUT);
                    return Err(self.rpc_error(RPCTypes::InstallSnapshot, error).into());
                }
            }
            let data = self
                .read_file(file, move |file| {
                    file.read_chunk(offset, SNAPSHOT_CHUNK_BYTES)
                })
                .await?;
            if data.is_empty() {
                return Ok(());
            }
            offset += data.len() as u64;
            part = Part::Data(data);
        }
    }

    /// Runs `read` on a snapshot file. Errors are reported as local storage errors.
    async fn read_file<T: Send + 'static>(
        &self,
        file: &SnapshotFile,
        read: impl FnOnce(&SnapshotFile) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, StreamingError<TypeConfig>> {
        let file = file.clone();
        let result = self.node.blocking.run(move || read(&file)).await;
        result.map_err(|error| {
            StreamingError::StorageError(StorageError::read_snapshot(
                None,
                SnapshotReader::from_error(&error),
            ))
        })
    }
}
