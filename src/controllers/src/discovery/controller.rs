//! Follows the registries while this node is the leader, or while the cluster has no leader.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use raftgate_raft::DISCOVERY_CONTROLLER;
use raftgate_raft::controller::{Controller, Leadership};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::sources::Sources;
use super::target::Target;
use super::{Extension, Options};

/// How long a node waits for a leader before following the registries itself. The wait is long
/// because a partition often also cuts the node off from the registries, and because each
/// additional querying node increases their load.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long local endpoints stay in use after a leader is elected. The overlap gives the leader
/// time to query the registries.
const OVERLAP: Duration = Duration::from_secs(5);

/// The controller for service discovery.
pub(super) struct DiscoveryController {
    options: Options,
    extension: Option<Extension>,
    /// The task that removes the local endpoints. It outlives the period without a leader.
    cleanup: RefCell<JoinSet<()>>,
}

impl DiscoveryController {
    pub(super) fn new(options: Options, extension: Option<Extension>) -> DiscoveryController {
        DiscoveryController {
            options,
            extension,
            cleanup: RefCell::default(),
        }
    }
}

impl Controller for DiscoveryController {
    const NAME: &'static str = DISCOVERY_CONTROLLER;

    async fn run(&self, leader: Leadership) {
        let sources = Sources::new(
            Target::Cluster(leader.clone()),
            self.options.clone(),
            self.extension,
        );
        let leading = async {
            if let Some(extension) = self.extension {
                (extension.lead)(leader, self.options.clone()).await;
            }
        };
        tokio::join!(sources.run(), leading);
    }

    async fn run_without_leader(&self) {
        tokio::time::sleep(LEADERLESS_TIMEOUT).await;
        tracing::warn!(
            "no leader for {}s; following the service registries from this node",
            LEADERLESS_TIMEOUT.as_secs()
        );
        let elected = CancellationToken::new();
        let _on_cancel = elected.clone().drop_guard();
        let mut cleanup = JoinSet::new();
        cleanup.spawn(remove_local_endpoints(self.options.clone(), elected));
        // This aborts the previous task, which must not remove the new endpoints.
        self.cleanup.replace(cleanup);

        let Options { node, live, .. } = &self.options;
        live.set_local_endpoints(Some(node.state().endpoints().clone()));
        let target = Target::Local {
            node: node.clone(),
            live: Arc::clone(live),
        };
        Sources::new(target, self.options.clone(), self.extension)
            .run()
            .await;
    }
}

/// Waits until a leader is `elected`, and returns to the replicated endpoints as soon as they
/// change or [`OVERLAP`] has passed.
async fn remove_local_endpoints(options: Options, elected: CancellationToken) {
    elected.cancelled().await;
    let mut states = options.node.states();
    let version = states.borrow().endpoints().version();
    let changed = states.wait_for(|state| state.endpoints().version() != version);
    // The local endpoints are removed after a timeout too.
    let _ = tokio::time::timeout(OVERLAP, changed).await;
    options.live.set_local_endpoints(None);
}
