//! Records when endpoints are added to services with `slowStart`, until their start is over.
//!
//! A node notices an added endpoint by itself only if it has already used the service.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::task::Task;
use raftgate_model::{Name, Status, Timestamp, slow_start};
use raftgate_raft::Node;
use raftgate_raft::controller::{self, Controller, Leadership};
use raftgate_table::{Live, Service, Snapshot};

/// The minimum time between two comparisons, so that one write covers a burst of changes.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval at which old records are removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of documents in one write.
const BATCH_MAX: usize = 1_000;

type Changes = Vec<(String, Option<Bytes>)>;

/// Returns the task that records the times while `node` is the leader.
pub fn task(node: Node, live: Arc<Live>) -> Task {
    controller::task(node, || SlowStarts { live })
}

struct SlowStarts {
    live: Arc<Live>,
}

impl Controller for SlowStarts {
    const NAME: &'static str = "slow-start";

    async fn run(&self, leader: Leadership) {
        let mut published = self.live.published();
        let mut before = Vec::new();
        loop {
            published.mark_unchanged();
            let table = self.live.load();
            let now = raftgate_base::clock::now();
            let status = leader.states().borrow().status().clone();
            let mut changes = finished(&status, &table, now);
            changes.extend(added(&before, &table, now));
            before = table.slowly_starting_services().cloned().collect();
            drop(table);
            for batch in changes.chunks(BATCH_MAX) {
                if let Err(error) = leader.write_status(batch.to_vec(), WRITE_TIMEOUT).await {
                    tracing::debug!(%error, "failed to record the start of endpoints");
                }
            }
            tokio::time::sleep(PAUSE).await;
            let _ = tokio::time::timeout(CLEANUP_INTERVAL, published.changed()).await;
        }
    }
}

/// Returns the records for the endpoints that the services have gained since `before`.
fn added(before: &[Arc<Service>], table: &Snapshot, now: Timestamp) -> Changes {
    let mut changes = Changes::new();
    for old in before {
        let new = table.service(&old.id.name);
        let Some(new) = new.filter(|new| new.id == old.id && !Arc::ptr_eq(new, old)) else {
            continue;
        };
        let known: HashSet<&str> = weighted(old).collect();
        let added = weighted(new).filter(|address| !known.contains(address));
        changes.extend(added.map(|it| slow_start::change(new.id.name.as_str(), it, Some(now))));
    }
    changes
}

fn weighted(service: &Service) -> impl Iterator<Item = &str> {
    let endpoints = service.endpoints().iter().filter(|it| it.weight > 0);
    endpoints.map(|endpoint| endpoint.address.as_str())
}

/// Returns the removals of the records whose start is over, or lies in the future.
fn finished(status: &Status, table: &Snapshot, now: Timestamp) -> Changes {
    let duration = |name| {
        table
            .service(&Name::in_effect(name).ok()?)?
            .spec
            .slow_start()
    };
    let finished = slow_start::all(status).filter(|(service, _, at)| {
        slow_start::age(*at, now).is_none_or(|age| duration(service).is_none_or(|it| it < age))
    });
    finished
        .map(|(service, address, _)| slow_start::change(service, address, None))
        .collect()
}
