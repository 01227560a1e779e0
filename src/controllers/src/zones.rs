//! Counts the serving nodes of each zone, while a service has `preferZone`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_model::Stored as _;
use raftgate_model::zones::ServingNodes;
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership};
use raftgate_table::Live;

use crate::members::Members;

const INTERVAL: Duration = Duration::from_secs(2);

crate::queries! {
    /// Requests the member's zone, if it serves clients.
    pub Zone -> Option<String>;
}

/// Keeps the counts current whenever this node leads.
pub async fn run(node: Node, live: Arc<Live>, members: Weak<Members>) {
    controller::run(node, &Census { live, members }).await;
}

struct Census {
    live: Arc<Live>,
    members: Weak<Members>,
}

impl Controller for Census {
    const NAME: &'static str = "zones";

    async fn run(&self, leader: Leadership) {
        while let Some(members) = self.members.upgrade() {
            let table = self.live.load();
            if table.with_trials().any(|table| !table.zones().is_empty()) {
                let reports = members.unshared(&Zone, &[]).await.received;
                let counts = reports.into_iter().filter_map(|(_, zone)| zone).counts();
                let counts = counts.into_iter().map(|(zone, count)| (zone, count as u32));
                let nodes = ServingNodes(counts.collect());
                if ServingNodes::read(table.status(), "").unwrap_or_default() != nodes
                    && let Err(error) = leader.write_status(vec![nodes.put("")], INTERVAL).await
                {
                    tracing::debug!(%error, "failed to record the zones of the nodes");
                }
            }
            drop((members, table));
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
