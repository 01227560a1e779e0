//! Error types. They distinguish operations that were definitely not applied from those that may
//! have been.

use std::io;

use thiserror::Error;

/// An error from [`super::Node::start`].
#[derive(Debug, Error)]
pub enum StartError {
    /// The initial member list is invalid for this node.
    #[error("cluster.initial_members: {0}")]
    Members(String),
    /// The timing settings are invalid for Raft.
    #[error("cluster timing: {0}")]
    Timing(String),
    /// The data directory belongs to another node or cluster.
    #[error("data directory: {0}")]
    Identity(String),
    /// The peer listener could not be used.
    #[error("cluster.peer_address: {0}")]
    Listener(#[source] io::Error),
    /// The Raft core did not start.
    #[error("raft core: {0}")]
    Raft(String),
}

/// The reason why a command was not proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotAppliedKind {
    /// No leader was found or reached before the deadline.
    NoLeader,
    /// The leader rejected the command because it has no quorum.
    NoQuorum,
    /// Too many proposals or bytes are queued on this node or on the leader.
    Busy,
    /// The storage of this node or of the leader failed.
    StorageFailed,
    /// This node is stopping.
    Stopping,
    /// The cluster removed this node.
    Removed,
    /// The cluster or its leader must be upgraded before it supports the command.
    Unsupported,
}

/// The error for a proposal that produced no outcome.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// The command was definitely not proposed, so the client may retry.
    #[error("not applied: {reason}")]
    NotApplied {
        /// The category of the failure.
        kind: NotAppliedKind,
        /// A human-readable description.
        reason: String,
    },
    /// The command was sent or appended, but no outcome arrived. It may have been applied.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// A human-readable description.
        reason: String,
    },
    /// The encoded command exceeds the size limit of a log entry.
    #[error("the command is {bytes} bytes, which exceeds the limit of {limit}")]
    TooLarge {
        /// The command's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
}

/// An error from a linearizable read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The read was not confirmed by a leader with a quorum before the deadline.
    #[error("not readable: {0}")]
    Unavailable(String),
    /// This node's storage has failed, so its state no longer advances.
    #[error("storage failed: {0}")]
    StorageFailed(String),
    /// This node's state differs from the majority's. The node serves no reads until it is
    /// replaced.
    #[error("this node has diverged: {0}")]
    Diverged(String),
    /// This node is stopping.
    #[error("this node is stopping")]
    Stopping,
}

/// An error from a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MemberError {
    /// There is no such member.
    #[error("{0}")]
    NotFound(String),
    /// The change is not possible now, but may succeed later.
    #[error("{0}")]
    Conflict(String),
    /// The change is not allowed, and retrying will not help.
    #[error("{0}")]
    Refused(String),
    /// Nothing was changed, so the client may retry.
    #[error("not applied: {reason}")]
    NotApplied {
        /// The category of the failure.
        kind: NotAppliedKind,
        /// A human-readable description.
        reason: String,
    },
    /// The change may have been applied, or may still be applied later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

impl MemberError {
    pub(super) fn not_applied(kind: NotAppliedKind, reason: impl Into<String>) -> MemberError {
        MemberError::NotApplied {
            kind,
            reason: reason.into(),
        }
    }

    /// Returns true if retrying before the deadline is safe and may succeed.
    pub(super) fn is_retryable(&self) -> bool {
        matches!(
            self,
            MemberError::NotApplied {
                kind: NotAppliedKind::NoLeader | NotAppliedKind::NoQuorum,
                ..
            }
        )
    }
}

impl From<ProposeError> for MemberError {
    fn from(error: ProposeError) -> MemberError {
        match error {
            ProposeError::NotApplied { kind, reason } => MemberError::NotApplied { kind, reason },
            ProposeError::Unknown { reason } => MemberError::Unknown(reason),
            ProposeError::TooLarge { .. } => MemberError::Refused(error.to_string()),
        }
    }
}

pub(super) fn not_applied(kind: NotAppliedKind, reason: impl Into<String>) -> ProposeError {
    ProposeError::NotApplied {
        kind,
        reason: reason.into(),
    }
}

pub(super) fn unknown(reason: impl Into<String>) -> ProposeError {
    ProposeError::Unknown {
        reason: reason.into(),
    }
}
