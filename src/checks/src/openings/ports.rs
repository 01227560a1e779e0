//! Finds the endpoints that are a node's own admin or peer port. Such a port sees the gateway as its client, and
//! without credentials it trusts the node's own user.
//!
//! This module looks up no name. Its caller can add the names that it has resolved.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use itertools::izip;
use raftgate_admission::Content;
use raftgate_model::intent::Intent;
use raftgate_model::managed::ManagedBy;
use raftgate_model::schema::walk::references_in;
use raftgate_model::spec::Endpoint;
use raftgate_model::{Kind, NodeId, ResourceKey, State};
use raftgate_table::Snapshot;

use super::generated;
use crate::change::Change;
use crate::findings::Findings;
use crate::site::Site;
use crate::{Finding, codes};

/// An address at which a member accepts admins or peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnPort {
    /// The member.
    pub node: NodeId,
    /// The port's name in messages.
    pub purpose: &'static str,
    /// The host and the port.
    pub address: String,
    /// Whether the member also accepts connections at its loopback addresses.
    pub is_wildcard: bool,
}

/// The admin and peer ports of all members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnPorts(pub Vec<OwnPort>);

/// Returns the IP address that a connection to `host` reaches, if that needs no lookup.
fn ip_of(host: &str) -> Option<IpAddr> {
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    let is_local = name == "localhost" || name.ends_with(".localhost");
    match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if !ip.to_canonical().is_unspecified() => Some(ip.to_canonical()),
        Err(_) if !is_local => None,
        _ => Some(Ipv4Addr::LOCALHOST.into()),
    }
}

impl OwnPort {
    fn is_reached_at(&self, address: &str) -> Option<bool> {
        let (own_host, own_port) = self.address.rsplit_once(':')?;
        let (host, port) = address.rsplit_once(':')?;
        if port.parse::<u16>().ok()? != own_port.parse::<u16>().ok()? {
            return Some(false);
        }
        let Some(ip) = ip_of(host) else {
            return Some(
                host.trim_end_matches('.')
                    .eq_ignore_ascii_case(own_host.trim_end_matches('.')),
            );
        };
        // `localhost` may stand for either family.
        let is_name = !host.contains(':') && host.parse::<IpAddr>().is_err();
        let own = ip_of(own_host);
        let has_loopback =
            self.is_wildcard || (is_name && own.is_some_and(|own| own.is_loopback()));
        Some(own == Some(ip) || (ip.is_loopback() && has_loopback))
    }
}

impl OwnPorts {
    /// Lists the ports of members, each given with its admin and its peer address. They are assumed to bind
    /// their ports like this node, which binds `bound`.
    pub fn of(
        members: impl Iterator<Item = (NodeId, [String; 2])>,
        bound: [SocketAddr; 2],
    ) -> OwnPorts {
        let ports = members.flat_map(|(node, addresses)| {
            izip!(["admin", "peer"], addresses, bound).map(move |(purpose, address, bound)| {
                OwnPort {
                    node,
                    purpose,
                    address,
                    is_wildcard: bound.ip().is_unspecified(),
                }
            })
        });
        OwnPorts(ports.collect())
    }

    /// Returns true if `address` has a member's port and a name, so that only a lookup shows where it leads.
    pub fn needs_lookup(&self, address: &str) -> bool {
        let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
        self.0.iter().any(|own| port(&own.address) == port(address))
            && address
                .rsplit_once(':')
                .is_some_and(|(host, _)| ip_of(host).is_none())
    }

    /// Adds `address` as another name of the port that one of its `resolved` addresses reaches.
    pub fn add_name(&mut self, address: &str, mut resolved: impl Iterator<Item = SocketAddr>) {
        let own = resolved.find_map(|found| self.reached_at(&found.to_string()));
        let alias = own.map(|own| OwnPort {
            address: address.to_owned(),
            ..own.clone()
        });
        self.0.extend(alias);
    }

    fn reached_at(&self, address: &str) -> Option<&OwnPort> {
        self.0
            .iter()
            .find(|own| own.is_reached_at(address) == Some(true))
    }

    /// Returns a finding about `resource`, if it sends requests to `address` and that is a member's own.
    fn finding(&self, resource: &ResourceKey, address: &str) -> Option<Finding> {
        let own = self.reached_at(address)?;
        Some(codes::own_port(
            resource,
            "a request for the service, such as `GET /v1/backup`,",
            address.to_owned(),
            own.purpose,
            own.node,
        ))
    }

    /// Returns a finding if a stored service is not meant to get an endpoint at `address`, and has none there yet.
    pub fn of_new_endpoint(
        &self,
        state: &State,
        table: &Snapshot,
        service: &ResourceKey,
        address: &str,
    ) -> Option<Finding> {
        self.finding(service, address)
            .filter(|_| !has_endpoint(table, service, address) && !is_intended(state, service))
    }

    fn among(&self, resource: &ResourceKey, endpoints: &[Endpoint]) -> Option<Finding> {
        endpoints
            .iter()
            .find_map(|endpoint| self.finding(resource, &endpoint.address))
    }
}

fn is_intended(state: &State, service: &ResourceKey) -> bool {
    let stored = state.get(service);
    stored.is_some_and(|stored| Intent::OwnPort.is_stated_in(&stored.spec))
}

/// Returns the services of a configuration that lead to a member.
pub(super) fn all(site: &Site<'_>, own: &OwnPorts) -> Vec<Finding> {
    let services = site.table.services();
    services
        .filter_map(|service| {
            let key = ResourceKey::new(Kind::Service, service.id.name.clone());
            let finding = own
                .among(&key, service.endpoints())
                .filter(|_| !is_intended(site.state, &key))?;
            let source = generated::source(site.state, key.kind, key.name.as_str());
            Some(generated::for_source(finding, source.as_ref()))
        })
        .collect()
}

fn endpoints_of<'t>(table: &'t Snapshot, service: &ResourceKey) -> &'t [Endpoint] {
    let service = table.service(&service.name);
    service.map_or(&[], |service| service.endpoints())
}

fn has_endpoint(table: &Snapshot, service: &ResourceKey, address: &str) -> bool {
    let mut all = endpoints_of(table, service).iter();
    all.any(|endpoint| endpoint.address == address)
}

/// Reports the new endpoints that are a member's own, and the new users of a service that already has one.
pub(super) fn new(change: &Change, found: &mut Findings) -> Option<()> {
    let own = &change.place.own_ports;
    let written = change.written.documents.iter();
    let written = written.filter_map(|document| match &document.content {
        Content::Service(spec) => Some((&document.key, (spec, &document.bytes))),
        _ => None,
    });
    let written = BTreeMap::from_iter(written);
    for (key, (spec, bytes)) in &written {
        let mut reached = spec.endpoints.iter().filter_map(|endpoint| {
            own.finding(key, &endpoint.address)
                .filter(|_| !has_endpoint(&change.live, key, &endpoint.address))
        });
        found.add(
            reached
                .next()
                .filter(|_| !Intent::OwnPort.is_stated_in(bytes))
                .map(|finding| generated::for_source(finding, ManagedBy::of(bytes).as_ref())),
        );
    }
    let mut stored = BTreeMap::new();
    for (user, service) in change.written.references.targets(Kind::Service) {
        let endpoint = stored.entry(service).or_insert_with(|| {
            let (endpoints, is_stated) = match written.get(service) {
                Some((spec, bytes)) => (&spec.endpoints[..], Intent::OwnPort.is_stated_in(bytes)),
                None => (
                    endpoints_of(&change.live, service),
                    is_intended(&change.state, service),
                ),
            };
            // A new endpoint is reported above.
            endpoints.iter().find(|endpoint| {
                !is_stated
                    && own.finding(service, &endpoint.address).is_some()
                    && has_endpoint(&change.live, service, &endpoint.address)
            })
        });
        let used_it = || {
            let former = change.state.get(user);
            former.is_some_and(|former| {
                references_in(user.kind, &former.spec).any(|old| old.target == *service)
            })
        };
        if let Some(endpoint) = endpoint.filter(|_| !used_it()) {
            found.add(own.finding(user, &endpoint.address));
        }
    }
    Some(())
}
