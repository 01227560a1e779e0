//! The results of `apply`. They are all deterministic, so a node-local failure is never reported as
//! an outcome.

use serde::{Deserialize, Serialize};

use super::access::AccessRefusal;
use super::ids::Revision;
use super::resource::ResourceKey;

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied.
    Applied {
        /// The new revision, or the current revision if nothing changed.
        revision: Revision,
        /// Whether the command created a revision.
        changed: bool,
        /// One item per operation, in order.
        results: Vec<ResultItem>,
    },
    /// The command was refused and changed nothing.
    Refused {
        /// The state's revision at the time of the refusal.
        revision: Revision,
        /// The reason for the refusal.
        refusal: Refusal,
    },
}

impl Outcome {
    /// Returns the state's revision after the command.
    pub fn revision(&self) -> Revision {
        match self {
            Outcome::Applied { revision, .. } | Outcome::Refused { revision, .. } => *revision,
        }
    }
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultItem {
    /// The affected resource.
    pub key: ResourceKey,
    /// The resource's revision after the operation. For a delete, the revision that removed it.
    pub revision: Revision,
    /// Whether this operation created the resource.
    pub created: bool,
}

/// The reason for refusing a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// A precondition on a resource failed.
    Precondition {
        /// The precondition's position in the transaction.
        index: u32,
        /// The checked resource.
        key: ResourceKey,
        /// The resource's current revision, or `None` if it does not exist.
        present: Option<Revision>,
    },
    /// A [`super::Precondition::State`] failed.
    StateRevision {
        /// The state's current revision.
        present: Revision,
    },
    /// A delete names a resource that does not exist.
    NotFound {
        /// The operation's position in the transaction.
        index: u32,
        /// The missing resource.
        key: ResourceKey,
    },
    /// Two operations name the same resource.
    DuplicateOperation {
        /// The second operation's position.
        index: u32,
        /// The resource that is named twice.
        key: ResourceKey,
    },
    /// The command exceeds a limit in [`super::limits`].
    TooLarge {
        /// The name of the limited quantity.
        what: String,
        /// The actual amount.
        count: u64,
        /// The maximum amount.
        limit: u64,
    },
    /// The idempotency key was already used for a different request.
    IdempotencyKeyReused,
    /// The idempotency memory is full of unexpired keys. Nothing was applied; retry later.
    IdempotencyMemoryFull,
    /// The staged upload is missing or does not have the expected number of chunks.
    Upload {
        /// The actual number of chunks, or `None` if the upload does not exist.
        chunks: Option<u32>,
    },
    /// The staging area is full. Nothing was applied; retry later.
    StagingFull,
    /// The author's credential is no longer valid, or a change of accounts is not possible.
    Access(AccessRefusal),
}

impl Refusal {
    pub(super) fn too_large(what: &str, count: usize, limit: usize) -> Refusal {
        Refusal::TooLarge {
            what: what.to_owned(),
            count: count as u64,
            limit: limit as u64,
        }
    }
}
