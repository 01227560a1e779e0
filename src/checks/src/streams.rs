//! Checks that TCP, TLS and UDP routes get connections or flows, and do not close all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use raftgate_model::hostname::intersect;
use raftgate_model::spec::{ALL_LISTENERS, ListenerRole, Protocol};
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::policy::{Section, section_for_requests};
use raftgate_table::{AttachedPolicy, Attachment, CompiledRule, NodeListeners, Snapshot};

use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::{Finding, codes};

pub(crate) const CHECKS: &[Check] = &[routes];

/// A TCP or TLS route after the write.
struct Route<'a> {
    key: &'a ResourceKey,
    rule: &'a CompiledRule,
    table: &'a Snapshot,
    roles: &'a BTreeMap<&'a str, &'a ListenerRole>,
}

/// Returns true if a listener has the protocol for routes of this kind.
pub(crate) fn suits(role: &ListenerRole, kind: Kind) -> bool {
    role.stream.is_some_and(|mode| mode.route_kind() == kind)
}

fn routes(change: &Change, found: &mut Findings) -> Option<()> {
    let node = change.place.node.as_ref()?;
    let written = &change.written;
    let routes = BTreeSet::from_iter(
        written
            .claims
            .iter()
            .map(|route| &route.key)
            .filter(|key| key.kind.is_stream_route()),
    );
    let services = BTreeSet::from_iter(written.services().map(|(key, _)| &key.name));
    let policies = written.names(Kind::Policy);
    let may_close =
        services.len() + policies.len() > 0 && change.live.stream_routes().next().is_some();
    let table = (may_close || !routes.is_empty()).then(|| change.after())??;

    let resources = table
        .listener_resources()
        .iter()
        .map(|(name, listener)| (name.as_str(), &listener.spec.role));
    let roles = &node
        .open
        .iter()
        .map(|listener| (listener.name(), &listener.role))
        .chain(resources)
        .collect();
    for (key, rule) in table.stream_routes() {
        let route = Route {
            key,
            rule,
            table,
            roles,
        };
        if routes.contains(key) {
            found.add(route.unreached());
            found.add(route.next_to_https(node));
        }
        let is_new = routes.contains(key)
            || rule
                .rule
                .backend_refs
                .iter()
                .any(|backend| services.contains(&backend.name));
        found.add(route.closed(|policy| is_new || policies.contains(policy.as_str())));
        if is_new {
            found.add(route.wrong_service());
            found.add(route.own_listener(node));
        }
        found.add(
            route.covered(|policy| routes.contains(key) || policies.contains(policy.as_str())),
        );
    }
    Some(())
}

impl Route<'_> {
    /// Returns the listeners that serve a route of this one's kind.
    fn serving(&self, rule: &CompiledRule) -> Vec<&str> {
        let serves = |(name, role): &(&&str, &&ListenerRole)| {
            suits(role, self.key.kind)
                && rule.is_bound_to(name)
                && !(rule.listeners().is_empty() && role.is_named)
        };
        self.roles
            .iter()
            .filter(serves)
            .map(|(name, _)| *name)
            .collect()
    }

    /// Returns a finding if a policy that `counts` needs a request.
    fn closed(&self, counts: impl Fn(&Name) -> bool) -> Option<Finding> {
        let Route {
            key, rule, table, ..
        } = *self;
        let hosts = Vec::from_iter(rule.hostnames());
        let is_served = |covered: &String| {
            key.kind == Kind::TlsRoute
                && (hosts.is_empty() || hosts.iter().any(|host| intersect(host, covered)))
        };
        let closes = |policy: AttachedPolicy| {
            let name = &policy.name;
            let covered = table
                .place_of(name)
                .map_or(&[][..], |place| &place.hostnames);
            let section = section_for_requests(policy.spec()?).map(Section::as_str);
            let section = section.or(table.has_script(name).then_some("script"))?;
            (counts(name) && (covered.is_empty() || covered.iter().any(is_served)))
                .then(|| codes::connections_closed(key, section, (Kind::Policy, name)))
        };
        let listeners = self.serving(rule).into_iter().chain([""]);
        listeners
            .flat_map(|listener| table.policy_chains(rule, listener))
            .flatten()
            .find_map(closes)
    }

    /// Returns a finding if only one of the route and a service is for UDP.
    fn wrong_service(&self) -> Option<Finding> {
        let names = self
            .rule
            .rule
            .backend_refs
            .iter()
            .map(|backend| &backend.name);
        let is_udp = |name| {
            self.table
                .service(name)
                .is_some_and(|service| service.spec.protocol == Protocol::Udp)
        };
        let mut existing = names.filter(|name| self.table.service(name).is_some());
        let wrong = existing.find(|name| is_udp(name) != (self.key.kind == Kind::UdpRoute))?;
        Some(codes::wrong_transport(self.key, (Kind::Service, wrong)))
    }

    /// Returns a finding if an endpoint of a UDP route is evidently a UDP listener. The proxy notices other addresses.
    fn own_listener(&self, node: &NodeListeners) -> Option<Finding> {
        let backends = self
            .rule
            .rule
            .backend_refs
            .iter()
            .filter(|_| self.key.kind == Kind::UdpRoute);
        let endpoints = backends
            .filter_map(|backend| self.table.service(&backend.name))
            .flat_map(|own| own.endpoints());
        endpoints
            .filter_map(|endpoint| endpoint.address.parse().ok())
            .find_map(|address: SocketAddr| {
                let is_reached = |own: SocketAddr| {
                    own == address
                        || (own.ip().is_unspecified()
                            && address.ip().is_loopback()
                            && own.port() == address.port())
                };
                let listener = node
                    .open
                    .iter()
                    .find(|own| own.role.is_udp() && is_reached(own.address))?;
                Some(codes::udp_loop(
                    self.key,
                    address.to_string(),
                    (Kind::Listener, listener.name()),
                ))
            })
    }

    /// Returns a finding for each policy for all listeners that `counts`, and that limits a UDP route without being
    /// named by it. Such a policy may have been written for HTTP.
    fn covered(&self, counts: impl Fn(&Name) -> bool) -> Vec<Finding> {
        let Route {
            key, rule, table, ..
        } = *self;
        if key.kind != Kind::UdpRoute {
            return Vec::new();
        }
        let unnamed = table
            .policy_chains(rule, "")
            .into_iter()
            .flatten()
            .filter(|policy| {
                let is_limit = policy.spec().is_some_and(|spec| {
                    (spec.addresses.is_some()
                        || spec.enforced_rate_limit().is_some()
                        || spec.enforced_concurrency().is_some()
                        || spec.respond.is_some())
                        && spec.listeners.iter().any(|name| name == ALL_LISTENERS)
                });
                let has_hosts = table
                    .place_of(&policy.name)
                    .is_some_and(|place| !place.hostnames.is_empty());
                is_limit
                    && !has_hosts
                    && matches!(policy.from, Attachment::Listener)
                    && counts(&policy.name)
            });
        let names = BTreeSet::from_iter(unnamed.map(|policy| policy.name));
        names
            .iter()
            .map(|name| codes::flows_covered(key, (Kind::Policy, name)))
            .collect()
    }

    /// Returns a finding if the route has no suitable listener, or if an older one has its claim.
    fn unreached(&self) -> Option<Finding> {
        let Route { key, rule, .. } = *self;
        let serving = self.serving(rule);
        let named = Vec::from_iter(rule.listeners().iter().map(AsRef::as_ref));
        let (protocol, claims) = match key.kind {
            Kind::TcpRoute => ("TCP", named.clone()),
            Kind::UdpRoute => ("UDP", named.clone()),
            _ => ("TLS", rule.hostnames().collect()),
        };
        if let Some(name) = named
            .iter()
            .find(|name| self.roles.contains_key(*name) && !serving.contains(name))
        {
            return Some(codes::wrong_protocol(key, *name, protocol));
        }
        if named.is_empty() && serving.is_empty() {
            return Some(codes::no_tls_listener(key));
        }
        claims.into_iter().find_map(|claim| {
            let mut older = self
                .table
                .stream_claimants(key.kind, claim)
                .take_while(|other| other.route != key.name);
            let winner = older.find(|other| {
                self.serving(other)
                    .iter()
                    .any(|name| serving.contains(name))
            })?;
            Some(codes::stream_shadowed(
                key,
                claim,
                (key.kind, &winner.route),
            ))
        })
    }

    /// Returns a finding if the route competes with the HTTP routes of its port.
    fn next_to_https(&self, node: &NodeListeners) -> Option<Finding> {
        let serving = self.serving(self.rule);
        let https = node.open.iter().find(|other| {
            let mut own = node.open.iter().filter(|own| serving.contains(&own.name()));
            other.role.stream.is_none()
                && other.address.port() != 0
                && own.any(|own| own.address == other.address && own.hostname == other.hostname)
        })?;
        let listener = (Kind::Listener, https.name());
        if self.rule.hostnames().next().is_none() {
            return Some(codes::stream_without_hosts(self.key, listener));
        }
        let host = self
            .rule
            .hostnames()
            .find(|host| self.table.has_route_for(host, |_| true))?;
        Some(codes::stream_takes_host(self.key, host, listener))
    }
}
