//! Warns about services that get their addresses from DNS but specify no port.
//!
//! This is not an error, because a service and its registry may be written in any order.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::spec::{Dns, Registry, ServiceDiscovery, parse_discovery};
use crate::model::{Kind, Name, ResourceKey, State};

/// The maximum number of services checked per write.
const SERVICES_MAX: usize = 10_000;

/// The services in a write that need a port if their registry is DNS, and the written registries.
#[derive(Debug, Default)]
pub(crate) struct MissingPorts {
    /// Each service's registry, and the warning to report if that registry uses DNS addresses.
    services: Vec<(Name, String)>,
    /// Whether each written registry looks up addresses in DNS.
    registries: BTreeMap<Name, bool>,
}

impl MissingPorts {
    pub(crate) fn add_service(
        &mut self,
        key: &ResourceKey,
        pointer: &str,
        discovery: &ServiceDiscovery,
    ) {
        let name = discovery.service_name(&key.name);
        if discovery.port.is_none() && !Dns::is_srv_name(name) {
            let warning = format!(
                "{key}: {pointer}/discovery/port: the DNS addresses of {name:?} have no port, \
                 so they receive no requests; set `port`, or set `service` to an SRV name such \
                 as \"_http._tcp.{name}\""
            );
            self.services.push((discovery.source.clone(), warning));
        }
    }

    pub(crate) fn add_registry(&mut self, name: &Name, registry: &Registry) {
        self.registries
            .insert(name.clone(), looks_up_addresses(registry));
    }

    pub(crate) fn append(&mut self, other: MissingPorts) {
        self.services.extend(other.services);
        self.services.truncate(SERVICES_MAX);
        self.registries.extend(other.registries);
    }

    /// Returns the warnings. Registries that are not part of the write are looked up in `state`,
    /// unless they are `gone`.
    pub(crate) fn warnings(
        &self,
        state: &State,
        gone: &BTreeSet<ResourceKey>,
    ) -> impl Iterator<Item = String> {
        let mut registries = self.registries.clone();
        let of_dns = self.services.iter().filter(move |(source, _)| {
            *registries.entry(source.clone()).or_insert_with(|| {
                let key = ResourceKey::new(Kind::Discovery, source.clone());
                !gone.contains(&key) && state.get(&key).is_some_and(|stored| is_dns(&stored.spec))
            })
        });
        of_dns.map(|(_, warning)| warning.clone())
    }
}

fn is_dns(spec: &[u8]) -> bool {
    let parsed = serde_json::from_slice(spec)
        .ok()
        .and_then(|document| parse_discovery(&document).ok());
    parsed.is_some_and(|parsed| looks_up_addresses(&parsed.spec.registry))
}

fn looks_up_addresses(registry: &Registry) -> bool {
    matches!(registry, Registry::Dns(dns) if !dns.is_always_srv)
}
