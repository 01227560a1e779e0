//! Periodically frees the metric series of deleted and idle resources.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::{task, time};

use crate::admin::Cluster;
use crate::model::{Kind, Name, ResourceKey, State};
use crate::observe::Metrics;
use crate::table::{Live, Snapshot};

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the task is dropped.
pub(super) async fn free_unused(cluster: impl Cluster, live: Arc<Live>, metrics: Metrics) {
    loop {
        time::sleep(SWEEP_INTERVAL).await;
        let table = live.load();
        let state = cluster.state();
        let metrics = metrics.clone();
        if let Err(error) = task::spawn_blocking(move || sweep(&state, &table, &metrics)).await {
            tracing::warn!(%error, "failed to free unused metric series");
        }
    }
}

fn sweep(state: &State, table: &Snapshot, metrics: &Metrics) {
    let registries = state.resources_after(Kind::Discovery, None);
    let generated = registries.flat_map(|registry| table.generated_routes(&registry.key.name));
    let generated: HashSet<&str> = generated.map(|(name, _)| name.as_str()).collect();
    let exists = |kind, name: &str| {
        Name::new(name).is_ok_and(|name| state.get(&ResourceKey::new(kind, name)).is_some())
    };
    let is_route = |name: &str| {
        generated.contains(name) || exists(Kind::Route, name) || exists(Kind::GrpcRoute, name)
    };
    metrics.free_routes(Instant::now(), is_route);
    metrics.free_consumers(|name| exists(Kind::Consumer, name));
}
