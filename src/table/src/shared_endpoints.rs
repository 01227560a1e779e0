//! Finds the identity headers that a service's backend gets through another service.
//!
//! A backend cannot see which service a request has passed. If a policy or a template names the caller for one
//! service, the client's own value must therefore be removed for every service with one of its endpoints.
//!
//! Addresses are compared as written, because a table does not depend on DNS. Only the usual names of the loopback
//! address count as equal.

use std::collections::HashMap;
use std::sync::Arc;

use http::HeaderName;
use raftgate_model::Name;

use super::{Service, Snapshot};

const LOOPBACK_HOSTS: [&str; 4] = ["localhost", "127.0.0.1", "[::1]", "0.0.0.0"];

/// The further identity headers of the services that share an endpoint. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedEndpoints(Arc<HashMap<Name, Vec<HeaderName>>>);

impl SharedEndpoints {
    /// Compares the endpoints of all services, in time that is linear in their number.
    pub(super) fn of(table: &Snapshot) -> SharedEndpoints {
        let mut by_endpoint: HashMap<&str, Vec<&HeaderName>> = HashMap::new();
        for service in table.services.values() {
            let headers = Vec::from_iter(table.own_identity_headers(service));
            for endpoint in endpoints(service).filter(|_| !headers.is_empty()) {
                add_missing(
                    by_endpoint.entry(endpoint).or_default(),
                    headers.iter().copied(),
                );
            }
        }
        let of_service = |service: &Arc<Service>| {
            let mut headers = Vec::new();
            // A request that a fallback serves keeps the headers that it had for the first service.
            let reached = table.with_fallbacks(service).flat_map(endpoints);
            add_missing(
                &mut headers,
                reached
                    .filter_map(|key| by_endpoint.get(key))
                    .flatten()
                    .copied(),
            );
            headers.retain(|name| table.own_identity_headers(service).all(|own| own != *name));
            (!headers.is_empty()).then(|| {
                (
                    service.id.name.clone(),
                    headers.into_iter().cloned().collect(),
                )
            })
        };
        SharedEndpoints(Arc::new(
            table.services.values().filter_map(of_service).collect(),
        ))
    }

    /// Returns the identity headers that a service's endpoints get only through other services.
    #[inline]
    pub(super) fn headers(&self, service: &Name) -> &[HeaderName] {
        self.0.get(service).map_or(&[], Vec::as_slice)
    }
}

/// Returns a key for each endpoint. The key of a loopback address is its port.
fn endpoints(service: &Service) -> impl Iterator<Item = &str> {
    let all = service.endpoints().iter();
    all.map(|endpoint| match endpoint.address.rsplit_once(':') {
        Some((host, port)) if LOOPBACK_HOSTS.contains(&host) => port,
        _ => &endpoint.address,
    })
}

fn add_missing<'a>(names: &mut Vec<&'a HeaderName>, added: impl Iterator<Item = &'a HeaderName>) {
    for name in added {
        if !names.contains(&name) {
            names.push(name);
        }
    }
}
