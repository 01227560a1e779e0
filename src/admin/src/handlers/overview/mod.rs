//! The calls that combine the views of all members: status, traffic, live requests and audit lines.
//!
//! Health and traffic are not replicated, and members do disagree about them. A call therefore
//! sends a query to every member ([`crate::queries`]), and lists the silent ones in `missing`. No quorum is
//! needed, and no query is sent unless a client is waiting for it.

pub(crate) mod audit;
pub(crate) mod callers;
mod certificate_problems;
mod cluster_problems;
mod expiry;
mod filters;
pub(crate) mod keys;
mod local_problems;
pub(crate) mod losses;
pub(crate) mod overload;
pub(crate) mod ports;
pub(crate) mod recent;
pub(crate) mod report;
pub(crate) mod requests;
mod resource_problems;
pub(crate) mod status;
pub(crate) mod tail;
mod tolerance;
pub(crate) mod traffic;
mod troubles;
