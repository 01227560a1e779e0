//! The destination of discovered endpoints.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::{EndpointChange, EndpointChanges, State};
use raftgate_raft::controller::Leadership;
use raftgate_raft::{Node, RegistryStatus};
use raftgate_table::Live;
use tokio::sync::watch;

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The place to which discovered endpoints are written.
#[derive(Clone)]
pub enum Target {
    /// The replicated log, while this node is the leader.
    Cluster(Leadership),
    /// This node only, while the cluster has no leader.
    Local {
        /// The node.
        node: Node,
        /// Its table.
        live: Arc<Live>,
    },
}

impl Target {
    /// Returns the current state, including the endpoints written to this target.
    pub fn state(&self) -> State {
        match self {
            Target::Cluster(leader) => leader.states().borrow().clone(),
            Target::Local { node, live } => live.with_local_endpoints(node.state()),
        }
    }

    /// Returns a receiver that is notified when the replicated state changes.
    pub(super) fn states(&self) -> watch::Receiver<State> {
        match self {
            Target::Cluster(leader) => leader.states(),
            Target::Local { node, .. } => node.states(),
        }
    }

    /// Publishes the status of the registries.
    pub(super) fn report(&self, registries: Vec<RegistryStatus>) {
        match self {
            Target::Cluster(leader) => leader.report(registries),
            Target::Local { node, .. } => node.report_registries(registries),
        }
    }

    /// Writes endpoint changes. The caller must check [`state`](Target::state) to see whether they
    /// were applied.
    pub async fn write(&self, changes: Vec<EndpointChange>) {
        match self {
            Target::Cluster(leader) => {
                if let Err(error) = leader.write_endpoints(changes, WRITE_TIMEOUT).await {
                    tracing::debug!(%error, "discovered endpoints could not be written yet");
                }
            }
            Target::Local { live, .. } => {
                let endpoints = self.state().endpoints().with(&EndpointChanges {
                    term: None,
                    changes,
                });
                live.set_local_endpoints(Some(endpoints));
            }
        }
    }
}
