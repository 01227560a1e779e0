//! Checks that `status` names a node that receives no changes within ten seconds (I13).
//!
//! The fault `clone` queries both sides, and records the result as its own.

use super::Finding;
use super::operation::Operation;
use crate::history::Op;

/// The start of the error with which a fault reports a violation.
pub(crate) const NOT_NAMED: &str = "not named by status on both sides within 10 s";

/// Returns the finding, or `None` if the history has no such fault.
pub(super) fn check(operations: &[Operation<'_>]) -> Option<Finding> {
    let is_clone = |operation: &&Operation<'_>| {
        matches!(operation.op(),
        Op::Fault { name, heals: false, .. } if name == "clone")
    };
    let clones: Vec<_> = operations.iter().filter(is_clone).collect();
    let errors = clones
        .iter()
        .filter_map(|operation| operation.end?.error.clone());
    let violations: Vec<_> = errors
        .filter(|error| error.starts_with(NOT_NAMED))
        .collect();
    let named = clones.iter().filter(|operation| operation.is_ok()).count() as u64;
    let description = "nodes without changes that status named in time";
    (!clones.is_empty()).then(|| Finding::of("I13", named, description, &violations))
}
