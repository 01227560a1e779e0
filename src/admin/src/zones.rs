//! Counts the serving nodes of each zone, while a service has `preferZone`.

use std::sync::Weak;
use std::time::Duration;

use itertools::Itertools as _;
use raftgate_model::Stored as _;
use raftgate_model::zones::ServingNodes;
use raftgate_raft::controller::{self, Controller, Leadership};

use crate::Shared;
use crate::members::Query;

const INTERVAL: Duration = Duration::from_secs(2);

/// Returns this node's zone, if it has listeners.
pub(crate) fn served(shared: &Shared) -> Option<String> {
    shared
        .admin
        .settings
        .get()
        .local
        .zone
        .clone()
        .filter(|_| !shared.admin.listeners().is_empty())
}

/// Keeps the counts current whenever this node leads.
pub(crate) async fn run(shared: Weak<Shared>) {
    if let Some(node) = shared
        .upgrade()
        .and_then(|shared| shared.admin.cluster.node().cloned())
    {
        controller::run(node, &Census(shared)).await;
    }
}

struct Census(Weak<Shared>);

impl Controller for Census {
    const NAME: &'static str = "zones";

    async fn run(&self, leader: Leadership) {
        while let Some(shared) = self.0.upgrade() {
            let table = shared.admin.live.load();
            if !table.zones().is_empty()
                || table
                    .trial_tables()
                    .iter()
                    .any(|trial| !trial.table.zones().is_empty())
            {
                let reports = shared
                    .members
                    .unshared::<Option<String>>(&Query::Zone)
                    .await;
                let counts = reports
                    .received
                    .into_iter()
                    .filter_map(|(_, zone)| zone)
                    .counts();
                let nodes = ServingNodes(
                    counts
                        .into_iter()
                        .map(|(zone, count)| (zone, count as u32))
                        .collect(),
                );
                if ServingNodes::read(table.status(), "").unwrap_or_default() != nodes
                    && let Err(error) = leader.write_status(vec![nodes.put("")], INTERVAL).await
                {
                    tracing::debug!(%error, "failed to record the zones of the nodes");
                }
            }
            drop((shared, table));
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns a warning if `preferZone` has no effect on this node.
pub(crate) fn own_warning(shared: &Shared) -> Option<String> {
    let table = shared.admin.live.load();
    let (first, _) = table
        .zones()
        .get_min()
        .filter(|_| !shared.admin.listeners().is_empty())?;
    if served(shared).is_none() {
        return Some(format!(
            "Service {first} has `preferZone`, but the node has no zone; set `zone` in its file"
        ));
    }
    let (name, _) = table.zones().iter().find(|(name, zones)| {
        zones.is_empty()
            && table
                .service(name)
                .is_some_and(|service| !service.endpoints().is_empty())
    })?;
    Some(format!(
        "Service {name} has `preferZone`, but none of its endpoints has a `zone`"
    ))
}
