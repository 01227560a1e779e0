//! The version of the configuration that a node serves.

use super::digest::Digest;
use super::ids::Revision;

/// The revision and digest of a node's route table. `table` publishes it, and `raft` reports it to
/// the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Published {
    /// The served revision, or zero before the first table is built.
    pub revision: Revision,
    /// The digest of the resources at that revision.
    pub digest: Digest,
    /// The served version of the replicated endpoints. Zero while the node serves endpoints that it
    /// read from registries directly.
    pub endpoints_version: u64,
}
