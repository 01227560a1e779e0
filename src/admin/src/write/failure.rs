//! Converts the failures of writes into problems.
//!
//! Only this module decides how a failed write is reported. A rejection is deterministic and final,
//! `notApplied` means that nothing was proposed, and `unknown` means that the outcome cannot be
//! determined. Nothing is retried here, because [`raftgate_raft::Node::propose`] already retries
//! whenever it is safe to do so.

use raftgate_model::spec::FieldError;
use raftgate_model::{Refusal, ResourceKey, Revision};
use raftgate_raft::{NotAppliedKind, ProposeError};

use crate::protocol::problem::Problem;

/// The style in which errors refer to the parts of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A single resource, named by the URL path.
    Single,
    /// JSON pointers such as `/operations/3` and `/preconditions/0`.
    Transaction,
}

pub(crate) fn not_proposed(error: &ProposeError) -> Problem {
    match error {
        ProposeError::NotApplied {
            kind: NotAppliedKind::Unsupported,
            reason,
        } => Problem::conflict(reason.as_str()),
        ProposeError::NotApplied {
            kind: NotAppliedKind::NoLeader | NotAppliedKind::NoQuorum,
            reason,
        } => Problem::unavailable(format!(
            "nothing was applied: no leader was found before the deadline ({reason})"
        )),
        ProposeError::NotApplied { reason, .. } => {
            Problem::unavailable(format!("nothing was applied: {reason}"))
        }
        ProposeError::Unknown { reason } => {
            Problem::unknown_outcome(format!("the write may have been applied: {reason}"))
        }
        ProposeError::TooLarge { bytes, limit } => Problem::too_large(format!(
            "the transaction needs {bytes} bytes in the log, but the limit is {limit}"
        )),
    }
}

/// Converts a rejection at `revision` into a problem.
pub(crate) fn refused(revision: Revision, refusal: &Refusal, shape: Shape) -> Problem {
    let place = |list: &str, index: u32| match shape {
        Shape::Single => String::new(),
        Shape::Transaction => format!("/{list}/{index}"),
    };
    let problem = match refusal {
        Refusal::Precondition {
            index,
            key,
            present,
        } => failed_precondition(key, *present).with_error(match shape {
            Shape::Single => None,
            Shape::Transaction => Some(error(
                place("preconditions", *index),
                describe(key, *present),
            )),
        }),
        Refusal::StateRevision { present } => Problem::precondition(
            format!("the configuration is at revision {present}"),
            Some(*present),
        ),
        Refusal::NotFound { index, key } => Problem::not_found(format!("{key} does not exist"))
            .with_error(match shape {
                Shape::Single => None,
                Shape::Transaction => Some(error(
                    place("operations", *index),
                    format!("{key} does not exist"),
                )),
            }),
        Refusal::DuplicateOperation { index, key } => Problem::invalid_at(
            place("operations", *index),
            format!("{key} is changed twice in one transaction"),
        ),
        Refusal::TooLarge { what, count, limit } => {
            Problem::too_large(format!("{count} {what}, but the limit is {limit}"))
        }
        Refusal::IdempotencyKeyReused => Problem::idempotency_key_reused(),
        Refusal::IdempotencyMemoryFull => {
            Problem::unavailable("too many idempotency keys are stored; retry later")
        }
        Refusal::StagingFull => {
            Problem::unavailable("too many large uploads are in progress; retry later")
        }
        Refusal::Access(refusal) => Problem::from(*refusal),
        Refusal::Upload { .. } => {
            Problem::unavailable("the upload took too long, and the cluster has discarded it")
        }
    };
    problem.at(revision)
}

fn failed_precondition(key: &ResourceKey, present: Option<Revision>) -> Problem {
    Problem::precondition(describe(key, present), present)
}

fn describe(key: &ResourceKey, present: Option<Revision>) -> String {
    match present {
        Some(present) => format!("{key} is at revision {present}"),
        None => format!("{key} does not exist"),
    }
}

fn error(path: String, message: String) -> FieldError {
    FieldError { path, message }
}
