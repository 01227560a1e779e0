//! A registry that another crate implements. It writes and removes its own endpoints.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgate_model::Resource;
use raftgate_raft::RegistryStatus;
use raftgate_raft::controller::Leadership;

use super::Options;
use super::target::Target;

/// Work that runs on the discovery thread until it is dropped.
pub type Work = Pin<Box<dyn Future<Output = ()>>>;

/// The entry points of the other crate.
#[derive(Debug, Clone, Copy)]
pub struct Extension {
    /// Follows a `Discovery`, or returns `None` if it has another type.
    pub follow: fn(Following) -> Option<Work>,
    /// Runs while this node is the leader.
    pub lead: fn(Leadership, Options) -> Work,
}

/// The context for following one revision of a `Discovery`.
pub struct Following {
    /// The `Discovery`.
    pub resource: Resource,
    /// The destination of the endpoints.
    pub target: Target,
    /// The parts of this node.
    pub options: Options,
    /// The status that the admin API shows.
    pub status: Arc<Mutex<RegistryStatus>>,
}
