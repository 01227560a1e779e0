//! Staged uploads: operations that are stored in the state in chunks, and then applied by a single
//! command.
//!
//! A configuration larger than one transaction cannot be a single log entry, because a follower
//! gets no heartbeats while it is receiving an entry. The configuration is therefore sent as
//! normal-sized [`Chunk`]s, followed by an [`Activation`] that applies them in one revision. Until
//! then the chunks have no visible effect. An abandoned upload expires according to the state's
//! clock, unless it belongs to a [trial](crate::trial).

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use super::command::{IdempotencyKey, Operation, Precondition};
use super::digest::Digest;
use super::ids::Timestamp;
use super::limits::{
    DOCUMENT_BYTES_MAX, STAGED_BYTES_MAX, STAGED_OPERATIONS_MAX, TRANSACTION_BYTES_MAX,
    TRANSACTION_OPERATIONS_MAX, UPLOAD_RETENTION, UPLOADS_MAX,
};
use super::outcome::Refusal;
use super::trial::TrialUpload;

/// The id of an upload, chosen at random by its author.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UploadId(pub [u8; 16]);

/// One part of an upload. Resending the latest chunk has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The upload that the chunk belongs to. The first chunk creates the upload.
    pub upload: UploadId,
    /// The chunk's position. Chunks are numbered consecutively from 0.
    pub sequence: u32,
    /// The operations, subject to the same limits as a transaction.
    pub operations: Vec<Operation>,
}

/// A command that applies an upload atomically, in one revision. The upload is removed on success
/// and kept if the activation is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activation {
    /// The upload to apply.
    pub upload: UploadId,
    /// The expected number of chunks, which must all be staged.
    pub chunk_count: u32,
    /// The conditions that must all be true before the first operation.
    pub preconditions: Vec<Precondition>,
    /// The key under which the outcome is stored, so that a retry is not applied twice.
    pub idempotency: Option<IdempotencyKey>,
}

/// A chunk as it is stored in the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedChunk {
    /// The value of the state's clock when the chunk was staged.
    pub at: Timestamp,
    /// The chunk's operations.
    pub operations: Vec<Operation>,
}

/// An upload that has not been activated yet.
#[derive(Debug, Clone, Default)]
pub(super) struct Upload {
    chunks: Vector<Arc<StagedChunk>>,
    operation_count: usize,
    byte_count: usize,
    /// The digest of all chunks, in order.
    digest: Digest,
    last_digest: Digest,
    last_chunk_at: Timestamp,
}

impl Upload {
    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    pub(super) fn operation_count(&self) -> usize {
        self.operation_count
    }

    pub(super) fn byte_count(&self) -> usize {
        self.byte_count
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.chunks.iter().flat_map(|chunk| chunk.operations.iter())
    }

    fn push(&mut self, chunk: StagedChunk) {
        self.operation_count += chunk.operations.len();
        self.byte_count += byte_count(&chunk.operations);
        self.last_digest = digest_of(&chunk.operations);
        let at = chunk.at.0.to_le_bytes();
        self.digest = Digest::of_parts([
            self.digest.0.as_slice(),
            self.last_digest.0.as_slice(),
            at.as_slice(),
        ]);
        self.last_chunk_at = chunk.at;
        self.chunks.push_back(Arc::new(chunk));
    }
}

/// All staged uploads.
///
/// Invariant: the counts are the totals over the stored chunks.
#[derive(Debug, Clone, Default)]
pub(super) struct Staging {
    uploads: OrdMap<UploadId, Upload>,
    operation_count: usize,
    byte_count: usize,
}

impl Staging {
    /// Stores a chunk, or returns the reason to refuse it.
    pub(super) fn stage(&mut self, chunk: &Chunk, clock: Timestamp) -> Result<(), Refusal> {
        let present = self.uploads.get(&chunk.upload);
        let (count, last) = present.map_or((0, None), |upload| {
            (upload.chunks.len(), Some(upload.last_digest))
        });
        let sequence = chunk.sequence as usize;
        if sequence + 1 == count && last == Some(digest_of(&chunk.operations)) {
            return Ok(());
        }
        if sequence != count {
            return Err(Refusal::Upload {
                chunks: present.map(|upload| upload.chunks.len() as u32),
            });
        }
        if let Some(refusal) = self.over_limit(chunk, present.is_none()) {
            return Err(refusal);
        }
        self.restore(
            chunk.upload,
            StagedChunk {
                at: clock,
                operations: chunk.operations.clone(),
            },
        );
        Ok(())
    }

    fn over_limit(&self, chunk: &Chunk, is_new: bool) -> Option<Refusal> {
        let operations = chunk.operations.len();
        let bytes = byte_count(&chunk.operations);
        let longest = chunk
            .operations
            .iter()
            .filter_map(Operation::spec)
            .map(Bytes::len)
            .max()
            .unwrap_or(0);
        let limits = [
            (
                "operations in the chunk",
                operations,
                TRANSACTION_OPERATIONS_MAX,
            ),
            ("bytes of the chunk", bytes, TRANSACTION_BYTES_MAX),
            ("bytes of one document", longest, DOCUMENT_BYTES_MAX),
        ];
        if let Some((what, count, limit)) =
            limits.into_iter().find(|(_, count, limit)| count > limit)
        {
            return Some(Refusal::too_large(what, count, limit));
        }
        let trials = Vec::from_iter(self.ids().filter_map(TrialUpload::of));
        if let Some(trial) = TrialUpload::of(chunk.upload) {
            return (!is_new || !trial.has_slot(&trials)).then_some(Refusal::StagingFull);
        }
        let is_full = is_new && self.ids().count() - trials.len() >= UPLOADS_MAX
            || self.operation_count + operations > STAGED_OPERATIONS_MAX
            || self.byte_count + bytes > STAGED_BYTES_MAX;
        is_full.then_some(Refusal::StagingFull)
    }

    /// Appends a chunk without checks, for example from a snapshot.
    pub(super) fn restore(&mut self, id: UploadId, chunk: StagedChunk) {
        self.operation_count += chunk.operations.len();
        self.byte_count += byte_count(&chunk.operations);
        self.uploads.entry(id).or_default().push(chunk);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = UploadId> {
        self.uploads.keys().copied()
    }

    pub(super) fn get(&self, id: UploadId) -> Option<&Upload> {
        self.uploads.get(&id)
    }

    pub(super) fn remove(&mut self, id: UploadId) {
        if let Some(upload) = self.uploads.remove(&id) {
            self.operation_count -= upload.operation_count;
            self.byte_count -= upload.byte_count;
        }
    }

    /// Removes the uploads that have not received a chunk for longer than [`UPLOAD_RETENTION`].
    pub(super) fn expire(&mut self, clock: Timestamp) {
        let retention = UPLOAD_RETENTION.as_millis() as u64;
        let if_expired = |(id, upload): (&UploadId, &Upload)| {
            (upload.last_chunk_at.plus_millis(retention) < clock && TrialUpload::of(*id).is_none())
                .then_some(*id)
        };
        let expired: Vec<UploadId> = self.uploads.iter().filter_map(if_expired).collect();
        expired.into_iter().for_each(|id| self.remove(id));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.uploads.is_empty()
    }

    pub(super) fn operation_count(&self) -> usize {
        self.operation_count
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = (UploadId, &StagedChunk)> {
        self.uploads
            .iter()
            .flat_map(|(id, upload)| upload.chunks.iter().map(|chunk| (*id, chunk.as_ref())))
    }

    pub(super) fn digest(&self) -> Digest {
        Digest::of_parts(
            self.uploads
                .iter()
                .flat_map(|(id, upload)| [id.0.as_slice(), upload.digest.0.as_slice()]),
        )
    }
}

fn byte_count(operations: &[Operation]) -> usize {
    operations.iter().map(Operation::byte_count).sum()
}

fn digest_of(operations: &[Operation]) -> Digest {
    let parts = operations.iter().map(|operation| {
        let key = operation.key();
        let spec = match operation {
            Operation::Put { spec, .. } => Digest::of_parts([b"put".as_slice(), spec]),
            Operation::Delete { .. } => Digest::default(),
            Operation::Restore {
                spec,
                created_revision,
                ..
            } => Digest::of_parts([
                b"restore".as_slice(),
                created_revision.0.to_le_bytes().as_slice(),
                spec,
            ]),
        };
        Digest::of_parts([
            u16::from(key.kind).to_le_bytes().as_slice(),
            key.name.as_str().as_bytes(),
            spec.0.as_slice(),
        ])
    });
    Digest::of_parts(
        parts
            .collect::<Vec<_>>()
            .iter()
            .map(|digest| digest.0.as_slice()),
    )
}
