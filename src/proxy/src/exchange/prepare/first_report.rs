//! Delays requests to a service whose registry has not reported its instances yet.
//!
//! The leader starts to look up a name only after a service refers to it, so the first instances
//! arrive a few milliseconds after the revision. Without this wait, each such change would cause
//! requests to fail with 503.

use std::sync::Arc;
use std::time::Duration;

use raftgate_table::Service;

use crate::worker::Worker;

/// The maximum time that a request waits.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns `service` with its first instances, or returns it unchanged if they do not arrive in
/// time.
///
/// Only endpoints for the same service spec are accepted, so that the request is still served by a
/// single revision.
pub(crate) async fn await_first_report(
    worker: &Worker,
    service: &Arc<Service>,
    timeout: Option<Duration>,
) -> Arc<Service> {
    let same_service = || {
        let table = worker.live.load();
        table
            .table_of(&service.id)
            .service(&service.id.name)
            .filter(|newer| newer.id == service.id && newer.spec == service.spec)
            .cloned()
    };
    let is_settled = || same_service().is_none_or(|newer| !newer.awaits_registry);
    worker
        .revision_waiters
        .wait_until(
            timeout.map_or(WAIT_MAX, |timeout| timeout.min(WAIT_MAX)),
            is_settled,
        )
        .await;
    same_service().unwrap_or_else(|| Arc::clone(service))
}
