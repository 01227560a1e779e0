//! Periodically samples the traffic, and frees the metric series of deleted and idle resources.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use raftgate_admin::Cluster;
use raftgate_base::clock::now;
use raftgate_model::{Kind, Name, ResourceKey, State, Timestamp};
use raftgate_observe::RequestRecords;
use raftgate_observe::{Metrics, Range};
use raftgate_table::{Live, Snapshot};
use tokio::{task, time};

/// Runs until the task is dropped.
pub(super) async fn maintain(
    cluster: impl Cluster,
    live: Arc<Live>,
    metrics: Metrics,
    records: Arc<RequestRecords>,
) {
    let slot_millis = Range::FiveMinutes.step() * 1000;
    drop(metrics.sample_traffic(now()));
    loop {
        // The rings need a sample at the start of each slot.
        time::sleep(Duration::from_millis(slot_millis - now().0 % slot_millis)).await;
        let table = live.load();
        let state = cluster.state();
        let metrics = metrics.clone();
        let records = Arc::clone(&records);
        let work = task::spawn_blocking(move || {
            drop(metrics.sample_traffic(now()));
            records.tails.expire(Instant::now());
            records.kept.expire(Timestamp::of(SystemTime::now()));
            sweep(&state, &table, &metrics);
        });
        if let Err(error) = work.await {
            tracing::warn!(%error, "failed to maintain the metric series");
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
    let is_route =
        |name: &str| generated.contains(name) || Kind::routes().any(|kind| exists(kind, name));
    metrics.free_routes(Instant::now(), is_route);
    metrics.free_streams(|name| {
        Kind::ALL
            .into_iter()
            .any(|kind| kind.is_stream_route() && exists(kind, name))
    });
    metrics.free_scripts(|name| exists(Kind::Policy, name));
    metrics.free_consumers(|name| exists(Kind::Consumer, name));
}
