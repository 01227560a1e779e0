//! The version of the configuration that a node serves.

use super::digest::Digest;
use super::ids::Revision;

/// The revision and digest of a node's route table. The `table` module publishes this value, and
/// `raft` reports it to the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Published {
    /// The served revision, or zero before the first table is built.
    pub revision: Revision,
    /// The digest of the resources at that revision.
    pub digest: Digest,
    /// The version of the replicated endpoints being served. This is zero while the node is serving
    /// endpoints that it read directly from registries.
    pub endpoints_version: u64,
    /// The version of the status documents being served.
    pub status_version: u64,
}
