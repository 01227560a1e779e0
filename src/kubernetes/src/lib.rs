//! Kubernetes as a registry, and a controller for Gateway API, Ingress and raftgate's own policies.
//!
//! ```text
//! API server -> watches -> Store -> endpoints ----------------> log (no revision)
//!     ^                      |
//!     |                      +----> translation -> resources -> log (a revision) -> all nodes
//!     |                                  |                                              |
//!     +------- status and Services <-- reports <------------- served <-----------------+
//! ```
//!
//! | folder | purpose |
//! |---|---|
//! | `server` | the client, the watches, and the [`Store`](server::Store) of objects |
//! | `endpoints` | the instances of Services, and their writes |
//! | `translation` | pure functions from objects to resources, and the index that repeats only those that are affected |
//! | `controller` | the writes of resources, status and Services |
//!
//! [`follower`] runs all of them for one `Discovery`, on the leader's discovery thread. A node
//! without a leader follows only the endpoints. `kube` provides the connection and the credentials.
//! Objects are read with our own types, which keep only what is needed.

mod controller;
mod endpoints;
mod follower;
mod from_file;
mod server;
#[cfg(test)]
mod tests;
mod translation;

use raftgate_controllers::discovery::Extension;
use raftgate_raft::controller::Leadership;

/// The entry points for service discovery.
pub const EXTENSION: Extension = Extension {
    follow: follower::follow,
    lead: |leader, options| Box::pin(from_file::apply(leader, options)),
};
