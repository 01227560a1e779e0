//! Derives the limits of a service's queue from its spec and its usable endpoints.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::spec::{ServiceSpec, Workers};
use raftgate_overload::{Limit, Obstacle, Pool, Settings};
use raftgate_table::ServiceId;

use super::ServiceLoad;
use crate::balance::stable_hash;

/// The reason why a request to a service was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The `capacity` is used up, and the queue is full or the wait has timed out.
    Capacity,
    /// The same applies to `maxRequests`.
    Requests,
    /// The same applies to `maxConnections`.
    Connections,
    /// The circuit breaker is open. The value is the remaining time for which it stays open.
    Breaker(Duration),
}

impl Refused {
    /// Returns the reason for a request that has waited in vain, and the time for which it may wait.
    pub fn of(spec: &ServiceSpec, obstacle: Obstacle) -> (Refused, Duration) {
        match (obstacle, spec.capacity()) {
            (Obstacle::Cluster, Some(capacity)) => (Refused::Capacity, capacity.max_wait),
            _ => (
                node_limit(spec).map_or(Refused::Requests, |(_, refused)| refused),
                spec.connect_timeout,
            ),
        }
    }

    /// Returns the label in `raftgate_limit_exceeded_total`.
    pub fn as_str(self) -> &'static str {
        match self {
            Refused::Capacity => "capacity",
            Refused::Requests => "requests",
            Refused::Connections => "connections",
            Refused::Breaker(_) => "breaker",
        }
    }
}

/// Returns the number of requests that the service's `limits` allow on a node, and the field that decides it.
fn node_limit(spec: &ServiceSpec) -> Option<(u32, Refused)> {
    let limits = &spec.overload.as_ref()?.limits;
    // Over HTTP/1.1, each request occupies a connection.
    let connections = limits
        .max_connections
        .filter(|_| !spec.protocol.carries_grpc());
    let both = [
        (limits.max_requests, Refused::Requests),
        (connections, Refused::Connections),
    ];
    both.into_iter()
        .filter_map(|(max, refused)| Some((max?, refused)))
        .min_by_key(|(max, _)| *max)
}

pub(super) fn key_of(service: &ServiceId) -> u64 {
    stable_hash(
        &[
            service.name.as_str().as_bytes(),
            &service.created_revision.0.to_le_bytes(),
        ]
        .concat(),
    )
}

impl ServiceLoad {
    /// Returns true if a service's requests need a place.
    #[inline]
    pub fn has_queue(spec: &ServiceSpec) -> bool {
        spec.capacity().is_some() || node_limit(spec).is_some()
    }

    /// Returns the service's pool.
    pub fn pool(&self) -> &Arc<Pool> {
        self.pool.get_or_init(|| self.places.of_service(self.key))
    }

    /// Returns the service's pool, if it has one.
    pub fn known_pool(&self) -> Option<Arc<Pool>> {
        self.places.known(self.key)
    }

    /// Returns the cluster's limit for a service that states its workers. It is half as much again as their number, so
    /// that no worker idles during a round trip.
    pub fn stated_limit(spec: &ServiceSpec, usable_endpoints: impl FnOnce() -> u32) -> Option<u32> {
        let workers = match spec.capacity()?.workers {
            // Without an endpoint, requests must get through to their error, their fallback or their wait.
            Workers::PerEndpoint(workers) => workers.saturating_mul(usable_endpoints().max(1)),
            Workers::Total(workers) => workers,
            Workers::Learned => return None,
        };
        Some(workers.saturating_add(workers.div_ceil(2)))
    }

    /// Applies the service's limits to its pool.
    pub(crate) fn configure(&self, spec: &ServiceSpec, usable_endpoints: impl FnOnce() -> u32) {
        if !ServiceLoad::has_queue(spec) && self.pool.get().is_none() {
            return;
        }
        let stated = ServiceLoad::stated_limit(spec, usable_endpoints);
        let limit = spec
            .capacity()
            .map(|_| stated.map_or(Limit::Learned, Limit::Service));
        let of_node = node_limit(spec);
        let of_requests = spec
            .overload
            .as_ref()
            .filter(|_| matches!(of_node, Some((_, Refused::Requests))));
        self.pool().configure(Settings {
            limit,
            node_max: of_node.map(|(max, _)| max),
            waiting_max: of_requests.and_then(|policy| policy.limits.max_pending),
        });
    }
}
