//! Forwards the lease renewals that this node has received to the leader, twice a second.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::pb::peer as pb;
use raftgate_model::{EndpointKey, EndpointSource, NodeId, Revision};
use tokio::time::MissedTickBehavior;

use super::peers::call;
use super::shared::Shared;
use crate::controller::leases::Leases;
use crate::node_core::Core;

const INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of renewals in one message.
pub(super) const RENEWALS_MAX: usize = 20_000;

/// Forwards renewals until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shared.core.stopping.cancelled() => return,
            _ = ticks.tick() => forward_renewals(&shared.core, &shared.leases).await,
        }
    }
}

async fn forward_renewals(core: &Core, leases: &Leases) {
    let renewed = leases.take_pending();
    let is_acknowledged = match core.reported_leader() {
        _ if renewed.is_empty() => true,
        Some(id) if id == core.node_id() => {
            leases.extend(renewed.iter().cloned());
            true
        }
        Some(id) => send_renewals(core, id, &renewed).await,
        None => false,
    };
    if is_acknowledged {
        leases.acknowledge();
    } else {
        leases.requeue(renewed);
    }
}

/// Sends `renewed` to `leader`. Returns true if the leader acknowledged all of them.
async fn send_renewals(core: &Core, leader: NodeId, renewed: &HashSet<EndpointKey>) -> bool {
    let mut is_acknowledged = true;
    for part in renewed.iter().collect::<Vec<_>>().chunks(RENEWALS_MAX) {
        let request = pb::RenewEndpointsRequest {
            header: Some(core.identity.header(leader)),
            renewed: part.iter().filter_map(|key| renewal(key)).collect(),
        };
        let Ok(peer) = core.member(leader) else {
            return false;
        };
        let mut client = peer.control();
        is_acknowledged &= call(
            core.timing.for_call_to(leader, CALL_TIMEOUT),
            client.renew_endpoints(request),
        )
        .await
        .is_ok();
    }
    is_acknowledged
}

fn renewal((source, id): &EndpointKey) -> Option<pb::RenewedEndpoint> {
    match source {
        EndpointSource::Registration {
            service,
            created_revision,
        } => {
            let service = service.as_str().to_owned();
            Some(pb::RenewedEndpoint {
                service,
                created_revision: created_revision.0,
                id: id.clone(),
            })
        }
        EndpointSource::Discovery { .. } => None,
    }
}

/// Parses a renewal that another member forwarded.
pub(super) fn read_renewal(message: pb::RenewedEndpoint) -> Option<EndpointKey> {
    let service = raftgate_model::Name::new(&message.service).ok()?;
    let created_revision = Revision(message.created_revision);
    Some((
        EndpointSource::Registration {
            service,
            created_revision,
        },
        message.id,
    ))
}
