//! The commands stored in the Raft log.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::{ANONYMOUS, AccessChange, Credential};
use super::endpoints::EndpointChanges;
use super::history::Rewrite;
use super::ids::{Revision, Timestamp};
use super::limits::LEVEL_OF_0_8;
use super::resource::{Name, ResourceKey};
use super::staging::{Activation, Chunk, UploadId};
use super::status::StatusChanges;

/// One entry of the log. `store` wraps it in a versioned envelope. A node stops if it reads an
/// unknown command or envelope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's wall-clock time.
    pub proposed_at: Timestamp,
    /// The author of the change, as recorded in the history: a token's name or `anonymous`.
    pub actor: String,
    /// The action to perform.
    pub body: CommandBody,
}

impl Command {
    /// Returns the proof with which the author was admitted.
    pub fn credential(&self) -> &Credential {
        match &self.body {
            CommandBody::Attributed(attributed) => &attributed.credential,
            // Old logs have clients' commands without an attribution.
            _ if self.actor == ANONYMOUS => &Credential::Anonymous,
            _ => &Credential::Node,
        }
    }

    /// Returns the author's reason for the change.
    pub fn message(&self) -> Option<&str> {
        match &self.body {
            CommandBody::Attributed(attributed) => attributed.message.as_deref(),
            _ => None,
        }
    }
}

/// An action of a client of the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributed {
    /// The proof with which the client was admitted. The action is refused if it is no longer valid.
    pub credential: Credential,
    /// The client's reason, which is kept in the history.
    pub message: Option<String>,
    /// The action.
    pub body: CommandBody,
}

/// The action of a command.
///
/// A new variant needs a feature level ([`CommandBody::feature_level`]).
/// Append new variants and never reorder them, because a variant's position is its number on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandBody {
    /// Changes resources atomically.
    Transaction(Transaction),
    /// Raises the feature level to this number. A lower number has no effect.
    RaiseFeatureLevel(u32),
    /// Stores one chunk of a large change until it is activated.
    Stage(Chunk),
    /// Applies a staged upload.
    Activate(Activation),
    /// Discards a staged upload, if it exists.
    Discard(UploadId),
    /// Changes dynamic (registered or discovered) endpoints.
    ChangeEndpoints(EndpointChanges),
    /// Changes an account or its tokens.
    ChangeAccess {
        /// The account to change.
        account: Name,
        /// The change.
        change: AccessChange,
        /// The key under which the outcome is stored, so that a retry is not applied twice.
        idempotency: Option<IdempotencyKey>,
    },
    /// Another action, with its author's credential and reason.
    Attributed(Box<Attributed>),
    /// Changes status documents.
    ChangeStatus(StatusChanges),
    /// Replaces specs in the history, so that their secrets need no retired key. Requires feature level 53.
    RewriteHistory(Vec<Rewrite>),
    /// Sets the state's note. Requires the first unreleased feature level.
    #[cfg(feature = "next-format")]
    SetNote(String),
}

impl CommandBody {
    /// Returns the command that enables all features of this version.
    pub fn enable_all_features() -> CommandBody {
        CommandBody::RaiseFeatureLevel(crate::limits::FEATURE_LEVEL_MAX)
    }

    /// Returns an error message if a cluster at feature level `present` cannot accept this command
    /// yet.
    pub fn refused_at(&self, present: u32) -> Option<String> {
        CommandBody::refusal(self.feature_level(), present)
    }

    /// Returns an error message if the feature level `needed` is higher than `present`.
    pub fn refusal(needed: u32, present: u32) -> Option<String> {
        (needed > present).then(|| {
            format!(
                "the change needs feature level {needed}, but the cluster is at {present}: once \
                 every member runs a version that supports it, raise the level (raftgate cluster \
                 raise-feature-level {needed})"
            )
        })
    }

    /// Returns the action without its attribution.
    pub fn action(&self) -> &CommandBody {
        match self {
            CommandBody::Attributed(attributed) => attributed.body.action(),
            action => action,
        }
    }

    /// Returns the key under which the outcome is stored, if there is one.
    pub fn idempotency(&self) -> Option<&IdempotencyKey> {
        match self.action() {
            CommandBody::Transaction(Transaction { idempotency, .. })
            | CommandBody::Activate(Activation { idempotency, .. })
            | CommandBody::ChangeAccess { idempotency, .. } => idempotency.as_ref(),
            _ => None,
        }
    }

    /// Returns true if the command is idempotent, so that it can be proposed again when its outcome
    /// is unknown.
    pub fn is_repeatable(&self) -> bool {
        match self {
            CommandBody::Transaction(_)
            | CommandBody::Activate(_)
            | CommandBody::ChangeAccess { .. } => self.idempotency().is_some(),
            CommandBody::Attributed(attributed) => attributed.body.is_repeatable(),
            CommandBody::RaiseFeatureLevel(_)
            | CommandBody::Stage(_)
            | CommandBody::Discard(_)
            | CommandBody::ChangeEndpoints(_)
            | CommandBody::RewriteHistory(_) => true,
            // A repetition could overwrite a later change.
            CommandBody::ChangeStatus(_) => false,
            #[cfg(feature = "next-format")]
            CommandBody::SetNote(_) => false,
        }
    }

    /// Returns the feature level that the command requires, or 0 if the previous release has it. The
    /// level is checked only before proposing, because a command in the log must always be applied.
    pub fn feature_level(&self) -> u32 {
        match self {
            CommandBody::Transaction(transaction) => level_of(&transaction.operations),
            CommandBody::Stage(chunk) => level_of(&chunk.operations),
            CommandBody::RewriteHistory(_) => LEVEL_OF_0_8,
            CommandBody::Attributed(attributed) => attributed.body.feature_level(),
            CommandBody::RaiseFeatureLevel(_)
            | CommandBody::Activate(_)
            | CommandBody::Discard(_)
            | CommandBody::ChangeEndpoints(_)
            | CommandBody::ChangeAccess { .. }
            | CommandBody::ChangeStatus(_) => 0,
            #[cfg(feature = "next-format")]
            CommandBody::SetNote(_) => super::limits::FEATURE_LEVEL_MAX,
        }
    }
}

/// Operations that take effect together, in one revision, or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The conditions that must all be true before the first operation.
    pub preconditions: Vec<Precondition>,
    /// The operations, applied in order. Each must name a different resource.
    pub operations: Vec<Operation>,
    /// The key under which the outcome is stored, so that a retry is not applied twice.
    pub idempotency: Option<IdempotencyKey>,
}

/// Returns the highest feature level that any of `operations` requires.
fn level_of(operations: &[Operation]) -> u32 {
    operations
        .iter()
        .map(Operation::feature_level)
        .max()
        .unwrap_or(0)
}

/// A condition that must be true for a transaction to be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// The resource is at exactly this revision. [`Revision::ZERO`] means that it must not exist.
    Revision {
        /// The resource to check.
        key: ResourceKey,
        /// The expected revision of the resource.
        revision: Revision,
    },
    /// The resource exists, at any revision.
    Exists {
        /// The resource to check.
        key: ResourceKey,
    },
    /// The whole state is at exactly this revision. Used for writes that were computed from an
    /// earlier read of the state.
    State {
        /// The expected revision of the state.
        revision: Revision,
    },
}

/// A change to one resource.
///
/// Append new variants and never reorder them, because a variant's position is its number on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Creates or replaces the resource. An identical spec changes nothing.
    Put {
        /// The resource to write.
        key: ResourceKey,
        /// The new spec as canonical JSON (RFC 8785).
        spec: Bytes,
    },
    /// Deletes the resource. Refused if the resource does not exist.
    Delete {
        /// The resource to delete.
        key: ResourceKey,
    },
    /// Creates or replaces the resource and restores its original creation revision.
    Restore {
        /// The resource to restore.
        key: ResourceKey,
        /// The restored spec as canonical JSON (RFC 8785).
        spec: Bytes,
        /// The revision that originally created the resource.
        created_revision: Revision,
    },
}

impl Operation {
    /// Returns the key of the resource that the operation changes.
    pub fn key(&self) -> &ResourceKey {
        match self {
            Operation::Put { key, .. }
            | Operation::Delete { key }
            | Operation::Restore { key, .. } => key,
        }
    }

    /// Returns the new spec, or `None` for a delete.
    pub fn spec(&self) -> Option<&Bytes> {
        match self {
            Operation::Put { spec, .. } | Operation::Restore { spec, .. } => Some(spec),
            Operation::Delete { .. } => None,
        }
    }

    /// Returns the feature level that the operation requires.
    fn feature_level(&self) -> u32 {
        match self {
            Operation::Put { key, spec } | Operation::Restore { key, spec, .. } => {
                crate::schema::walk::feature_level(key.kind, spec)
            }
            Operation::Delete { key } => key.kind.info().since,
        }
    }

    /// Returns the size that counts against [`super::limits::TRANSACTION_BYTES_MAX`].
    pub fn byte_count(&self) -> usize {
        self.key().name.as_str().len() + self.spec().map_or(0, Bytes::len)
    }
}

/// A client's idempotency key, scoped by caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// `caller` and `key` joined by a zero byte.
    pub scoped_key: String,
    /// The SHA-256 of the request's method, target, preconditions and body.
    pub request_sha256: [u8; 32],
}
