//! Checks that the written HTTP routes get their requests, and can serve them.

use std::collections::{BTreeMap, BTreeSet};

use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{Filter, LimitKey, PathMatch, PathMatchType, Protocol, RouteSpec, Rule};
use raftgate_model::template::Template;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::{Conflict, Others};

use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::{Fact, Finding, codes};

pub(crate) const CHECKS: &[Check] = &[precedence, captures, backends, tcp_services, containers];

/// The maximum number of routes named in the warning about a shadowed route.
const WINNERS_MAX: usize = 3;

/// Returns the reason for a conflict.
pub fn reason_of(conflict: &Conflict) -> Fact {
    let parts = conflict
        .blockers
        .iter()
        .map(|(route, claim)| Fact::from(route).then(claim));
    Fact::list(parts, ", and ").then(&conflict.effect)
}

/// Returns the finding about a route that has lost a conflict (`Accepted=False` in Gateway API).
pub fn inactive(route: &ResourceKey, conflict: &Conflict) -> Finding {
    if route.kind.is_grpc() && conflict.has_catch_all {
        codes::grpc_behind_catch_all(route, reason_of(conflict))
    } else {
        codes::route_inactive(route, reason_of(conflict))
    }
}

fn precedence(change: &Change, found: &mut Findings) -> Option<()> {
    let table = &change.live;
    let others = change
        .effect
        .removed
        .as_deref()
        .map_or(Others::Go, Others::StayBut);
    let conflicts = table.conflicts_after(change.written.outlines(), others);
    found.add(
        conflicts
            .iter()
            .map(|(route, conflict)| inactive(route, conflict)),
    );
    (!change.written.lacks_routes).then_some(())?;

    let waiting = BTreeSet::from_iter(conflicts.iter().map(|(route, _)| route));
    let routes = Vec::from_iter(
        change
            .written
            .routes()
            .map(|(key, route)| (key.clone(), route.clone())),
    );
    let covered = table.shadowed_by_expressions(&routes, others);
    let shadowed = table.shadowed_after(routes, others);
    let mut report = |losers: Vec<(ResourceKey, BTreeSet<_>)>, code: fn(Fact, Fact) -> Finding| {
        for (route, winners) in losers.iter().filter(|(route, _)| !waiting.contains(route)) {
            found.push(code(
                route.into(),
                Fact::list(winners.iter().take(WINNERS_MAX), " or "),
            ));
        }
    };
    report(shadowed, codes::route_shadowed);
    report(covered, codes::route_covered);
    Some(())
}

/// Returns the policies that the route or the rule attaches, unless the rule switches them off.
fn policies_of<'r>(route: &'r RouteSpec, rule: &'r Rule) -> impl Iterator<Item = &'r Name> {
    let named = move |enabled: bool| {
        rule.filters.iter().filter_map(move |filter| match filter {
            Filter::Policy(reference) if reference.enabled == enabled => Some(&reference.name),
            _ => None,
        })
    };
    let attached = route.policies.iter().chain(named(true));
    attached.filter(move |name| named(false).all(|off| off != *name))
}

/// Finds the rate limits that count by a parameter which a path lacks.
fn captures(change: &Change, found: &mut Findings) -> Option<()> {
    let has = |path: &PathMatch, name: &str| {
        path.match_type == PathMatchType::PathTemplate
            && Template::parse(&path.value)
                .is_ok_and(|template| template.parameters().any(|own| own == name))
    };
    for (key, route) in change.written.routes() {
        let table = change.surroundings()?;
        for rule in &route.rules {
            let policies = policies_of(route, rule).filter_map(|name| table.policy(name));
            for (policy, path) in
                policies.flat_map(|policy| rule.matches.iter().map(move |one| (policy, &one.path)))
            {
                let mut keys = policy.spec.limit_keys();
                let missing =
                    keys.find(|key| matches!(key, LimitKey::Capture(name) if !has(path, name)));
                if let Some(LimitKey::Capture(name)) = missing {
                    let path = format!("{:?}", path.value);
                    found.push(codes::missing_capture(
                        key,
                        (Kind::Policy, &policy.name),
                        &**name,
                        path,
                        format!("{{{name}}}"),
                    ));
                }
            }
        }
    }
    Some(())
}

/// Finds the rules whose policies do not respond in place of a backend. The parser finds those without a policy.
fn backends(change: &Change, found: &mut Findings) -> Option<()> {
    for (key, route) in change.written.routes() {
        let table = change.surroundings()?;
        let may_respond = |name| {
            table
                .policy(name)
                .is_none_or(|policy| policy.spec.respond.is_some() || table.has_script(name))
        };
        for (index, rule) in (0_u32..).zip(&route.rules) {
            let has = |is_wanted: fn(&Filter) -> bool| rule.filters.iter().any(is_wanted);
            if rule.backend_refs.is_empty()
                && !rule.is_not_found()
                && !has(|filter| matches!(filter, Filter::RequestRedirect(_)))
                && (!route.policies.is_empty() || has(|filter| matches!(filter, Filter::Policy(_))))
                && !policies_of(route, rule).any(may_respond)
            {
                found.push(codes::missing_backend(key, index));
            }
        }
    }
    Some(())
}

/// Finds the routes to services that accept only connections.
fn tcp_services(change: &Change, found: &mut Findings) -> Option<()> {
    change.place.node.as_ref()?;
    let written = BTreeMap::from_iter(
        change
            .written
            .services()
            .map(|(key, spec)| (&key.name, spec.protocol)),
    );
    let protocol = |name: &Name| {
        written
            .get(name)
            .copied()
            .or_else(|| Some(change.live.service(name)?.spec.protocol))
    };
    for (key, route) in change.written.routes() {
        let mut backends = route.rules.iter().flat_map(|rule| rule.backend_refs.iter());
        let refusing =
            backends.find(|backend| protocol(&backend.name).is_some_and(Protocol::is_stream));
        found.add(
            refusing.map(|backend| codes::requests_to_tcp(key, (Kind::Service, &backend.name))),
        );
    }
    Some(())
}

/// Finds the hosts that a route takes from the labels of containers. Their routes go in a later revision.
fn containers(change: &Change, found: &mut Findings) -> Option<()> {
    let state = &change.state;
    let routes = change.written.routes().filter(|(key, _)| {
        state
            .get(key)
            .is_none_or(|stored| ManagedBy::of(&stored.spec).is_none())
    });
    for (key, host) in
        routes.flat_map(|(key, route)| route.hostnames.iter().map(move |host| (key, host.as_str())))
    {
        for discovery in state.resources_after(Kind::Discovery, None) {
            let Ok(name) = Name::new(&format!("{}_{host}", discovery.key.name)) else {
                continue;
            };
            let later = state
                .resources_after(Kind::Route, Some(&name))
                .map_while(|route| {
                    Some((route, route.key.name.as_str().strip_prefix(name.as_str())?))
                });
            let of_paths = later
                .filter(|(_, rest)| rest.starts_with('_'))
                .map(|(route, _)| route);
            let all = state
                .get(&ResourceKey::new(Kind::Route, name.clone()))
                .into_iter()
                .chain(of_paths);
            let derived = Vec::from_iter(
                all.filter(|route| {
                    ManagedBy::of(&route.spec).is_some_and(|owner| owner.is_of_docker())
                })
                .map(|route| &route.key),
            );
            found.add(
                (!derived.is_empty())
                    .then(|| codes::host_of_containers(key, host, Fact::some_of(derived))),
            );
        }
    }
    Some(())
}
