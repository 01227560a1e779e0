//! Turns the instances listed in service registries into service endpoints.
//!
//! ```text
//! registry -> registries::* -> Instances (guard, damping) -> Source -> log -> State -> table
//! ```
//!
//! Only the leader queries the registries, on behalf of all nodes, and writes the differences to
//! the log. Each write carries the leader's term and the version on which the differences are
//! based, so a former leader cannot change anything. All state for a registry lives in one task,
//! which ends when the node loses leadership. The next leader reads all instances again. If there
//! is no leader for a long time, each node follows the registries for itself ([`controller`]).
//!
//! A registry client ([`registries`]) reports either a complete set of instances or an error. An
//! error never changes the set. If a registry loses its data, the previous set is kept for a while
//! ([`instances`]).

mod controller;
pub mod docker;
mod extension;
mod instances;
mod registries;
mod source;
mod sources;
mod target;

use std::io;
use std::sync::Arc;

use raftgate_base::task::{Running, Task};
use raftgate_observe::Metrics;
use raftgate_raft::Node;
use raftgate_table::Live;

use self::controller::DiscoveryController;
pub use self::extension::{Extension, Following, Work};
pub use self::target::Target;

/// The dependencies of service discovery.
#[derive(Clone)]
pub struct Options {
    /// The Raft node through which endpoints are written.
    pub node: Node,
    /// The live configuration, which decrypts tokens and passwords and provides client
    /// certificates.
    pub live: Arc<Live>,
    /// The holes and losses of the live table.
    pub guards: Arc<raftgate_checks::witness::Monitor>,
    /// This node's metrics.
    pub metrics: Metrics,
    /// The node's current configuration.
    pub settings: raftgate_config::Settings,
}

/// A handle to service discovery, which follows the registries while this node is the leader.
/// Dropping the handle stops discovery.
///
/// Discovery runs on its own thread, so that parsing large responses does not delay other work.
#[derive(Debug)]
pub struct Discovery {
    _running: Running,
}

impl Discovery {
    /// Starts the discovery thread. `extension` adds a type of registry.
    ///
    /// # Errors
    ///
    /// Returns an error if the thread or its runtime cannot be created.
    pub fn start(options: Options, extension: Option<Extension>) -> io::Result<Discovery> {
        let _running = task(options, extension).start(|| {})?;
        Ok(Discovery { _running })
    }
}

/// Returns the task that follows the registries while this node is the leader.
pub fn task(options: Options, extension: Option<Extension>) -> Task {
    raftgate_raft::controller::task(options.node.clone(), move || {
        DiscoveryController::new(options, extension)
    })
}
