//! Derives routes and endpoints from the containers on all machines.
//!
//! ```text
//! each node:   engine -> listed -> labels, address -> reporter -> status documents
//! the leader:  status documents -> plan -> Routes, Services and endpoints
//! ```
//!
//! The routes are stored resources with `managedBy`, so that certificates, the history and the
//! checks of guards need no special case. The routes also record which project owns a host and a path.
//! A node's reports stay valid while the node responds to the leader, so they need no renewal.

mod address;
mod engine;
mod labels;
mod leader;
mod listed;
mod plan;
mod reader;
mod reporter;
#[cfg(test)]
mod tests;
mod withdrawal;

use raftgate_model::spec::{DockerSpec, parse_docker};
use raftgate_model::{Kind, Resource, State};

pub(super) use self::leader::follow;
pub use self::reporter::task;

pub(super) fn spec_of(discovery: &Resource) -> Option<DockerSpec> {
    Some(
        parse_docker(&serde_json::from_slice(&discovery.spec).ok()?)?
            .ok()?
            .spec,
    )
}

/// Returns the oldest `Discovery` of type Docker. A second one is unused, because it would claim the same containers.
fn active(state: &State) -> Option<(&Resource, DockerSpec)> {
    let all = state
        .resources_after(Kind::Discovery, None)
        .filter_map(|discovery| Some((&**discovery, spec_of(discovery)?)));
    all.min_by_key(|(discovery, _)| discovery.created_revision)
}
