//! The calls that combine the views of all members: status, traffic, live requests and audit lines.
//!
//! Health and traffic are not replicated, and members do disagree about them. A call therefore
//! sends a query to every member ([`members`]), and lists the silent ones in `missing`. No quorum is
//! needed, and no query is sent unless a client is waiting for it.

pub(in crate::admin) mod audit;
mod cluster_problems;
pub(in crate::admin) mod members;
mod problems;
pub(super) mod report;
mod resource_problems;
pub(in crate::admin) mod status;
pub(in crate::admin) mod tail;
pub(in crate::admin) mod traffic;
