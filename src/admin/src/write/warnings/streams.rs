//! Warns about TCP and TLS routes that get no connections or close all of them, and about routes
//! that would enter a listener that is reserved for others.

use std::collections::BTreeMap;

use super::ports;
use crate::model::hostname::intersect;
use crate::model::spec::{ListenerRole, ListenerSpec, PolicySpec, RouteSpec, StreamMode};
use crate::model::{Kind, Name, ResourceKey};
use crate::policy::{Section, section_for_requests};
use crate::table::{NodeListeners, Snapshot};

/// The maximum number of services whose protocol is checked in one write.
const SERVICES_MAX: usize = 10_000;

/// The written resources that matter to whole connections.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    routes: BTreeMap<ResourceKey, RouteSpec>,
    listeners: BTreeMap<String, ListenerSpec>,
    /// Whether each written service has `protocol: tcp`.
    is_tcp: BTreeMap<Name, bool>,
    /// The services that HTTP routes send requests to, each with one such route.
    requested: BTreeMap<Name, ResourceKey>,
    /// The policies that need requests, each with such a section.
    guards: BTreeMap<Name, (&'static str, PolicySpec)>,
    /// The field `appliesTo.hostnames` of each policy.
    places: BTreeMap<Name, Vec<String>>,
    /// The policies of the services that have any.
    services: BTreeMap<Name, Vec<Name>>,
}

/// Returns a section of a policy that closes every connection.
fn closing_section(spec: &PolicySpec, has_script: bool) -> Option<&'static str> {
    let section = section_for_requests(spec).map(Section::as_str);
    section.or((has_script && spec.enabled).then_some("script"))
}

impl Streams {
    pub(crate) fn add_route(&mut self, key: &ResourceKey, route: RouteSpec) {
        self.routes.insert(key.clone(), route);
    }

    pub(crate) fn add_listener(&mut self, name: &Name, spec: ListenerSpec) {
        self.listeners.insert(name.to_string(), spec);
    }

    pub(crate) fn add_requests(&mut self, key: &ResourceKey, route: &RouteSpec) {
        let backends = route.rules.iter().flat_map(|it| it.backend_refs.iter());
        self.requested
            .extend(backends.map(|it| (it.name.clone(), key.clone())));
    }

    pub(crate) fn add_policy(
        &mut self,
        name: &Name,
        spec: &PolicySpec,
        has_script: bool,
        hosts: Vec<String>,
    ) {
        self.places.insert(name.clone(), hosts);
        self.guards
            .extend(closing_section(spec, has_script).map(|it| (name.clone(), (it, spec.clone()))));
    }

    pub(crate) fn add_service(&mut self, name: &Name, policies: &[Name], is_tcp: bool) {
        self.is_tcp.insert(name.clone(), is_tcp);
        self.services
            .extend((!policies.is_empty()).then(|| (name.clone(), policies.to_vec())));
    }

    pub(crate) fn append(&mut self, other: Streams) {
        self.routes.extend(other.routes);
        self.listeners.extend(other.listeners);
        self.guards.extend(other.guards);
        self.places.extend(other.places);
        if self.is_tcp.len() + self.requested.len() < SERVICES_MAX {
            self.is_tcp.extend(other.is_tcp);
            self.requested.extend(other.requested);
        }
        self.services.extend(other.services);
    }

    /// Returns the route of a single document.
    pub(crate) fn route(&self) -> Option<&RouteSpec> {
        self.routes.values().next()
    }

    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    pub(crate) fn has_listener(&self, name: &str) -> bool {
        self.listeners.contains_key(name)
    }

    /// Returns the warnings. `removed` is `None` if only the written resources remain.
    pub(crate) fn warnings(
        &self,
        table: &Snapshot,
        node: &NodeListeners,
        removed: Option<&[ResourceKey]>,
    ) -> Vec<String> {
        let mut warnings = self.of_listeners(table);
        warnings.extend(ports::warnings(&self.listeners, table, removed, |key| {
            self.routes.contains_key(key)
        }));
        warnings.extend(self.of_requests(table));
        if self.routes.is_empty() && self.guards.is_empty() && self.services.is_empty() {
            return warnings;
        }
        let stored = table
            .listener_resources()
            .iter()
            .map(|(name, it)| (name.as_str(), &it.spec.role));
        let written = self
            .listeners
            .iter()
            .map(|(name, it)| (name.as_str(), &it.role));
        let roles: BTreeMap<_, _> = node
            .open
            .iter()
            .map(|it| (it.name(), &it.role))
            .chain(stored)
            .chain(written)
            .collect();
        for (key, route) in &self.routes {
            let listeners = serving(key.kind, &route.listeners, &roles);
            warnings.extend(unreached(key, route, &listeners, &roles, table));
            warnings.extend(next_to_https(key, route, &listeners, node, table));
            let backends = route
                .rules
                .iter()
                .flat_map(|it| it.backend_refs.iter())
                .map(|it| &it.name);
            let policies = self.policies(table, route.policies.iter(), backends, &listeners);
            warnings.extend(
                policies
                    .iter()
                    .find_map(|policy| self.closing(table, key, &route.hostnames, policy)),
            );
        }
        for (key, rule) in table
            .stream_routes()
            .filter(|(key, _)| !self.routes.contains_key(*key))
        {
            let listeners = serving(key.kind, rule.listeners(), &roles);
            let own = table.policy_chain(rule, "", None);
            let backends = || rule.rule.backend_refs.iter().map(|it| &it.name);
            let policies =
                self.policies(table, own.iter().map(|it| &it.name), backends(), &listeners);
            let has_new_service = backends().any(|it| self.services.contains_key(it));
            let mut new = policies
                .iter()
                .filter(|it| has_new_service || self.guards.contains_key(*it));
            let hosts = Vec::from_iter(rule.hostnames().map(str::to_owned));
            warnings.extend(new.find_map(|policy| self.closing(table, key, &hosts, policy)));
        }
        warnings
    }

    /// Warns about HTTP routes to services that accept only connections.
    fn of_requests(&self, table: &Snapshot) -> impl Iterator<Item = String> {
        let is_tcp = |name: &Name| {
            let stored = || table.service_options(name).is_some_and(|it| it.is_tcp);
            self.is_tcp.get(name).copied().unwrap_or_else(stored)
        };
        let refused = self.requested.iter().filter(move |(name, _)| is_tcp(name));
        refused.map(|(name, route)| {
            format!("{route}: its requests get 500, because Service \"{name}\" has `protocol: tcp`")
        })
    }

    /// Returns the policies of a route after the write.
    fn policies<'a>(
        &'a self,
        table: &'a Snapshot,
        own: impl Iterator<Item = &'a Name>,
        backends: impl Iterator<Item = &'a Name>,
        listeners: &[&str],
    ) -> Vec<Name> {
        let stored = |name| table.service(name).map(|it| &it.spec.policies[..]);
        let of_services =
            backends.filter_map(|name| self.services.get(name).map(Vec::as_slice).or(stored(name)));
        let mut all: Vec<Name> = own.chain(of_services.flatten()).cloned().collect();
        for listener in listeners {
            all.extend(table.listener_policies(listener).map(|it| it.name.clone()));
            let written = self
                .guards
                .iter()
                .filter(|(_, (_, it))| it.holds_for_listener(listener));
            all.extend(written.map(|(name, _)| name.clone()));
        }
        all
    }

    fn closing(
        &self,
        table: &Snapshot,
        route: &ResourceKey,
        hosts: &[String],
        policy: &Name,
    ) -> Option<String> {
        let stored = table.place_of(policy).map(|place| &place.hostnames);
        let covered = self.places.get(policy).or(stored);
        let is_served = |covered: &String| {
            route.kind == Kind::TLS_ROUTE
                && (hosts.is_empty() || hosts.iter().any(|host| intersect(host, covered)))
        };
        if covered.is_some_and(|all| !all.is_empty() && !all.iter().any(is_served)) {
            return None;
        }
        let written = self.guards.get(policy).map(|(section, _)| *section);
        let section = written
            .or_else(|| closing_section(&table.policy(policy)?.spec, table.has_script(policy)))?;
        Some(format!(
            "{route}: its connections are closed, because `{section}` of Policy \"{policy}\" needs an HTTP \
             request; only `addresses`, `respond` and a `rateLimit` by address apply to connections"
        ))
    }

    /// Warns about teams' routes that named a listener before it was reserved.
    fn of_listeners(&self, table: &Snapshot) -> Vec<String> {
        let reserved = self
            .listeners
            .iter()
            .filter(|(_, it)| it.role.is_reserved());
        let warnings = reserved.filter_map(|(name, _)| {
            let streams = table.stream_routes().filter(|(_, it)| it.listeners().iter().any(|it| **it == **name));
            let mut routes = table.bound_to(name).chain(streams.map(|(key, _)| key));
            let (route, team) = routes.find_map(|it| Some((it, table.team_without(name, &it.name)?)))?;
            Some(format!(
                "Listener {name:?}: serves {route}, although account {team} lacks \"Listener/{name}\" in \
                 `scope.use`; add that entry, or change the route"
            ))
        });
        warnings.collect()
    }
}

/// Returns the listeners that serve a route.
fn serving<'a>(
    kind: Kind,
    named: &[impl AsRef<str>],
    roles: &BTreeMap<&'a str, &ListenerRole>,
) -> Vec<&'a str> {
    let serves = |name: &str, role: &ListenerRole| {
        role.stream
            .is_some_and(|it| (it == StreamMode::Tcp) == (kind == Kind::TCP_ROUTE))
            && (named.iter().any(|it| it.as_ref() == name) || (named.is_empty() && !role.is_named))
    };
    roles
        .iter()
        .filter(|(name, role)| serves(name, role))
        .map(|(name, _)| *name)
        .collect()
}

/// Returns a warning if a route has no suitable listener, or if an older one has its claim.
fn unreached(
    key: &ResourceKey,
    route: &RouteSpec,
    serving: &[&str],
    roles: &BTreeMap<&str, &ListenerRole>,
    table: &Snapshot,
) -> Option<String> {
    let (protocol, claims) = match key.kind {
        Kind::TCP_ROUTE => ("TCP", &route.listeners),
        _ => ("TLS", &route.hostnames),
    };
    if let Some(name) = route
        .listeners
        .iter()
        .find(|it| roles.contains_key(it.as_str()) && !serving.contains(&it.as_str()))
    {
        return Some(format!(
            "{key}: gets no connection from listener {name:?}, which lacks `protocol: {protocol}`"
        ));
    }
    if route.listeners.is_empty() && serving.is_empty() {
        return Some(format!(
            "{key}: gets no connection on this node, because no listener has `protocol: TLS` and `routes: All`"
        ));
    }
    let created = table
        .stream_routes()
        .find(|(other, _)| *other == key)
        .map(|(_, it)| it.created_revision);
    claims.iter().find_map(|claim| {
        let mut older = table.stream_claimants(key.kind, claim).filter(|it| {
            created.is_none_or(|own| (it.created_revision, &it.route) < (own, &key.name))
        });
        let winner = older.find(|it| {
            self::serving(key.kind, it.listeners(), roles)
                .iter()
                .any(|it| serving.contains(it))
        })?;
        Some(format!(
            "{key}: gets no connection for {claim:?}, because {} \"{}\" is older",
            key.kind, winner.route
        ))
    })
}

/// Returns a warning if a `TLSRoute` competes with the HTTP routes of its port.
fn next_to_https(
    key: &ResourceKey,
    route: &RouteSpec,
    serving: &[&str],
    node: &NodeListeners,
    table: &Snapshot,
) -> Option<String> {
    let https = node.open.iter().find(|other| {
        let mut own = node.open.iter().filter(|it| serving.contains(&it.name()));
        other.role.stream.is_none()
            && other.address.port() != 0
            && own.any(|it| it.address == other.address && it.hostname == other.hostname)
    })?;
    let https = https.name();
    if route.hostnames.is_empty() {
        return Some(format!(
            "{key}: gets no connection on the port of the HTTPS listener {https:?}, because it has no `hostnames`"
        ));
    }
    let host = route
        .hostnames
        .iter()
        .find(|it| table.has_route_for(it, |_| true))?;
    Some(format!(
        "{key}: takes the connections for {host:?} from the HTTP routes of listener {https:?}"
    ))
}
