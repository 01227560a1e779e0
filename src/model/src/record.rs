//! The state as a stream of records, for snapshots. Each resource is a separate record, so neither
//! the writer nor the reader needs a second full copy in memory.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::access::{AccessEvent, Account};
use super::digest::Digest;
use super::endpoints::{EndpointKey, EndpointSource};
use super::history::{ChangeCounts, HistoryEntry};
use super::idempotency::Remembered;
use super::ids::{NodeId, Revision, Timestamp};
use super::resource::Resource;
use super::staging::{StagedChunk, UploadId};
use super::state::{State, digest_of_resource};

/// One record of a snapshot. Append new variants and never reorder them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRecord {
    /// The first record.
    Header {
        /// The state's revision.
        revision: Revision,
        /// The state's clock.
        clock: Timestamp,
        /// The feature level.
        feature_level: u32,
        /// The next sequence number of the idempotency memory.
        idempotency_sequence: u64,
    },
    /// A resource.
    Resource(Resource),
    /// A history entry. Entries are ordered oldest first.
    History(HistoryEntry),
    /// The stored result of a request, kept to deduplicate retries.
    Remembered(Remembered),
    /// The last record, with the digests that the restored state must have.
    Footer {
        /// The expected [`State::digest`].
        digest: Digest,
        /// The expected [`State::state_digest`].
        state_digest: Digest,
    },
    /// A member that was removed.
    RemovedMember {
        /// The member's node id.
        id: NodeId,
        /// The incarnation of the member's data directory.
        incarnation: [u8; 16],
    },
    /// One chunk of a staged upload. Chunks are written in order.
    StagedChunk {
        /// The upload that the chunk belongs to.
        upload: UploadId,
        /// The chunk's content.
        chunk: StagedChunk,
    },
    /// A history entry that had too many changes to keep. It appears in order among the
    /// [`StateRecord::History`] records.
    LargeRevision {
        /// The entry, with an empty list of changes.
        entry: HistoryEntry,
        /// The number of omitted changes.
        omitted: ChangeCounts,
    },
    /// The data shared by all dynamic endpoints. It precedes their records.
    EndpointsHeader {
        /// The overall version of the endpoints.
        version: u64,
        /// The term of the last leader that changed endpoints.
        term: u64,
        /// The version of each source.
        versions: Vec<(EndpointSource, u64)>,
    },
    /// A dynamic endpoint.
    Endpoint {
        /// The endpoint's source and id.
        key: EndpointKey,
        /// The endpoint's document as canonical JSON.
        document: Bytes,
    },
    /// The reason for a revision in the history.
    Message {
        /// The revision.
        revision: Revision,
        /// The author's reason.
        message: String,
    },
    /// An account with its tokens.
    Account(Account),
    /// A change of accounts. Events are ordered oldest first.
    AccessEvent(AccessEvent),
    /// The data shared by all status documents.
    StatusHeader {
        /// The version of the documents.
        version: u64,
        /// The term of the last leader that wrote.
        term: u64,
    },
    /// A status document.
    Status {
        /// The document's key.
        key: String,
        /// The document.
        document: Bytes,
    },
    /// The number of IDs that were given to ephemeral nodes.
    EphemeralIds(u64),
    /// The state's note. Requires the first unreleased feature level.
    #[cfg(feature = "next-format")]
    Note(String),
}

/// The reason why a sequence of records is not a valid state.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum RecordError {
    /// The first record is not the header, or the header is repeated.
    #[error("the header record is missing, duplicated or not the first record")]
    Header,
    /// A record comes after the footer, or the footer is missing.
    #[error("the footer record is missing or not the last record")]
    Footer,
    /// The digest of the restored state does not match the footer.
    #[error("the records have digest {found}, but the footer specifies {expected}")]
    Digest {
        /// The digest in the footer.
        expected: Digest,
        /// The digest computed from the records.
        found: Digest,
    },
}

/// A record with its precomputed digest. Hashing is most of the work of restoring a record, so this
/// type allows the hashing to be done on any thread.
#[derive(Debug)]
pub struct DigestedRecord {
    record: StateRecord,
    /// The digest, if the record is a resource.
    digest: Option<Digest>,
}

impl From<StateRecord> for DigestedRecord {
    fn from(record: StateRecord) -> DigestedRecord {
        let digest = match &record {
            StateRecord::Resource(resource) => Some(digest_of_resource(resource)),
            _ => None,
        };
        DigestedRecord { record, digest }
    }
}

/// A builder that restores a state from its records.
#[derive(Debug, Default)]
pub struct StateBuilder {
    state: State,
    has_header: bool,
    footer: Option<(Digest, Digest)>,
}

impl StateBuilder {
    /// Creates a builder that expects the header first.
    pub fn new() -> StateBuilder {
        StateBuilder::default()
    }

    /// Adds the next record.
    pub fn add(&mut self, record: impl Into<DigestedRecord>) -> Result<(), RecordError> {
        let DigestedRecord { record, digest } = record.into();
        if self.footer.is_some() {
            return Err(RecordError::Footer);
        }
        if matches!(record, StateRecord::Header { .. }) == self.has_header {
            return Err(RecordError::Header);
        }
        match record {
            StateRecord::Header {
                revision,
                clock,
                feature_level,
                idempotency_sequence,
            } => {
                self.has_header = true;
                self.state
                    .restore_header(revision, clock, feature_level, idempotency_sequence);
            }
            StateRecord::Resource(resource) => self.state.restore_resource(resource, digest),
            StateRecord::History(entry) => self.state.restore_history(entry),
            StateRecord::LargeRevision { entry, omitted } => {
                self.state.restore_history(HistoryEntry {
                    omitted: Some(omitted),
                    ..entry
                });
            }
            StateRecord::StagedChunk { upload, chunk } => self.state.restore_staged(upload, chunk),
            StateRecord::Remembered(remembered) => self.state.restore_remembered(remembered),
            StateRecord::RemovedMember { id, incarnation } => {
                self.state.remember_removed_member(id, incarnation)
            }
            StateRecord::EndpointsHeader {
                version,
                term,
                versions,
            } => {
                self.state
                    .endpoints_mut()
                    .restore_header(version, term, versions);
            }
            StateRecord::Endpoint { key, document } => {
                self.state.endpoints_mut().restore(&key, &document)
            }
            StateRecord::Message { revision, message } => {
                self.state.restore_message(revision, &message);
            }
            StateRecord::Account(account) => self.state.access_mut().insert(account),
            StateRecord::AccessEvent(event) => self.state.access_mut().push(event),
            StateRecord::StatusHeader { version, term } => {
                self.state.status_mut().restore_header(version, term);
            }
            StateRecord::Status { key, document } => {
                self.state.status_mut().set(&key, Some(document));
            }
            StateRecord::EphemeralIds(count) => self.state.restore_ephemeral_ids(count),
            #[cfg(feature = "next-format")]
            StateRecord::Note(note) => self.state.restore_note(note),
            StateRecord::Footer {
                digest,
                state_digest,
            } => self.footer = Some((digest, state_digest)),
        }
        Ok(())
    }

    /// Returns the state if the footer was added and its digests match.
    pub fn finish(self) -> Result<State, RecordError> {
        let (digest, state_digest) = self.footer.ok_or(RecordError::Footer)?;
        for (expected, found) in [
            (digest, self.state.digest()),
            (state_digest, self.state.state_digest()),
        ] {
            if expected != found {
                return Err(RecordError::Digest { expected, found });
            }
        }
        Ok(self.state)
    }
}
