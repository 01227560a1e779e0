//! Checks that listeners can share their ports, and that they serve the routes which name them.

use std::collections::{BTreeMap, BTreeSet};

use http::{HeaderMap, Method};
use itertools::Itertools as _;
use raftgate_config::ListenerResources;
use raftgate_model::spec::{Filter, ListenerSpec, PathMatchType, RedirectScheme, RouteSpec, Rule};
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_table::{OpenListener, RequestView, Snapshot};

use crate::change::{Change, Check};
use crate::findings::Findings;
use crate::streams::suits;
use crate::{Fact, Finding, codes};

pub(crate) const CHECKS: &[Check] = &[redirects, reservations, ports, lost_routes, bindings];

/// A host that only routes without `hostnames` match (RFC 2606).
const OTHER_HOST: &str = "invalid";

fn bindings(change: &Change, found: &mut Findings) -> Option<()> {
    let of_http = change.place.listeners.iter().map(|listener| &listener.open);
    let open = change.place.node.as_ref()?.open.iter().chain(of_http);
    let exists = |name: &str| {
        open.clone().any(|listener| listener.name() == name)
            || Name::new(name)
                .is_ok_and(|name| change.live.listener_resources().contains_key(&name))
    };
    change.written.check_bindings(exists, found);
    change.written.check_hosts(&change.place.listeners, found);
    Some(())
}

/// Returns the written listeners, or `None` if there is none or no cluster.
fn written(change: &Change) -> Option<BTreeSet<&str>> {
    (change.place.node.is_some() && change.written.has(Kind::Listener))
        .then(|| change.written.names(Kind::Listener))
}

/// Finds the routes of teams that named a listener before it was reserved.
fn reservations(change: &Change, found: &mut Findings) -> Option<()> {
    let written = written(change)?;
    let table = &change.live;
    for (name, listener) in change.after()?.listener_resources() {
        let name = name.as_str();
        let streams = table
            .stream_routes()
            .filter(|(_, rule)| rule.listeners().iter().any(|own| **own == *name));
        let mut routes = table.bound_to(name).chain(streams.map(|(key, _)| key));
        if written.contains(name)
            && listener.spec.role.is_reserved()
            && let Some((route, team)) =
                routes.find_map(|route| Some((route, table.team_without(name, &route.name)?)))
        {
            found.push(codes::listener_not_granted(
                (Kind::Listener, name),
                route,
                Fact::unscoped(team.as_str()),
            ));
        }
    }
    Some(())
}

/// Finds each listener that a written one displaces, and each written one that is displaced.
fn ports(change: &Change, found: &mut Findings) -> Option<()> {
    let written = written(change)?;
    let all = change.after()?.listener_resources().iter();
    let mut open: BTreeMap<(u16, bool), Vec<(&str, &ListenerSpec)>> = BTreeMap::new();
    for (name, listener) in all.sorted_by_key(|(_, listener)| listener.created_revision) {
        let spec = &listener.spec;
        let sharing = open
            .entry((spec.bind_port, spec.role.is_udp()))
            .or_default();
        match sharing
            .iter()
            .find(|(_, other)| ListenerResources::disagreement(spec, other).is_some())
        {
            None => sharing.push((name.as_str(), spec)),
            Some((older, _)) if written.contains(name.as_str()) || written.contains(older) => {
                found.push(codes::port_taken(
                    (Kind::Listener, name),
                    spec.bind_port,
                    (Kind::Listener, older),
                ));
            }
            Some(_) => {}
        }
    }
    for ((port, _), udp) in open.iter().filter(|((_, is_udp), _)| *is_udp) {
        let http3 = open
            .get(&(*port, false))
            .into_iter()
            .flatten()
            .find(|(_, spec)| spec.role.http3);
        let pair = udp
            .first()
            .zip(http3)
            .map(|((one, _), (other, _))| [*one, *other]);
        if let Some([one, other]) =
            pair.filter(|pair| pair.iter().any(|name| written.contains(name)))
        {
            found.push(codes::udp_port_shared(
                (Kind::Listener, one),
                (Kind::Listener, other),
                *port,
            ));
        }
    }
    Some(())
}

/// Finds the other routes that name a listener which is deleted, or gets another protocol.
fn lost_routes(change: &Change, found: &mut Findings) -> Option<()> {
    let removed = change.effect.removed.as_ref()?;
    for key in change.keys().filter(|key| key.kind == Kind::Listener) {
        let table = change.after()?;
        let name = key.name.as_str();
        let role = table
            .listener_resources()
            .get(&key.name)
            .map(|listener| &listener.spec.role);

        for (route, rule) in table.stream_routes() {
            if rule.listeners().iter().any(|own| **own == *name)
                && !role.is_some_and(|role| suits(role, route.kind))
                && change
                    .written
                    .claims
                    .iter()
                    .all(|written| written.key != *route)
            {
                found.push(codes::listener_lost(key, route, "connection"));
            }
        }
        let route = table
            .bound_to(name)
            .find(|route| role.is_none() && !removed.contains(route));
        found.add(route.map(|route| codes::listener_lost(key, route, "request")));
    }
    Some(())
}

fn redirects(change: &Change, found: &mut Findings) -> Option<()> {
    (!change.written.lacks_routes).then_some(())?;
    let plain = change
        .place
        .listeners
        .iter()
        .filter(|listener| !listener.is_secured && !listener.redirects);
    found.add(plain.filter_map(|listener| bypassed_redirect(change, &listener.open)));
    Some(())
}

/// Returns a finding if the write adds a catch-all redirect to HTTPS or a route with `hostnames`, and the
/// listener then has both.
fn bypassed_redirect(change: &Change, listener: &OpenListener) -> Option<Finding> {
    let table = change.effect.removed.as_ref().map(|_| &change.live);
    let all = change.written.routes();
    let is_written = |key: &ResourceKey| all.clone().any(|(other, _)| other == key);
    let find = |test: fn(&RouteSpec) -> bool| {
        let found = all
            .clone()
            .find(|(_, route)| test(route) && listener.serves(&route.listeners));
        found.map(|(key, _)| key.clone())
    };
    let redirect = find(is_catch_all);
    let bypassing =
        find(|route| !route.hostnames.is_empty() && !route.rules.iter().all(redirects_to_https))
            .or_else(|| {
                redirect.as_ref()?;
                table?.route_with_hostnames(listener.name(), |key, rule| {
                    !redirects_to_https(rule) && !is_written(key)
                })
            })?;
    let redirect =
        redirect.or_else(|| stored_catch_all(table?, listener).filter(|key| !is_written(key)))?;
    Some(codes::redirect_bypassed(
        &bypassing,
        listener.name(),
        &redirect,
    ))
}

fn redirects_to_https(rule: &Rule) -> bool {
    let is_https = |filter: &Filter| {
        matches!(filter,
        Filter::RequestRedirect(redirect) if redirect.scheme == Some(RedirectScheme::Https))
    };
    rule.filters.iter().any(is_https)
}

fn is_catch_all(route: &RouteSpec) -> bool {
    let matches_all = |rule: &&Rule| {
        let mut paths = rule.matches.iter().map(|found| &found.path);
        paths.any(|path| path.match_type == PathMatchType::PathPrefix && &*path.value == "/")
    };
    route.hostnames.is_empty()
        && route
            .rules
            .iter()
            .filter(matches_all)
            .any(redirects_to_https)
}

fn stored_catch_all(table: &Snapshot, listener: &OpenListener) -> Option<ResourceKey> {
    let rule = table.rule_for(
        listener.routes(),
        &RequestView {
            listener: listener.name(),
            host: OTHER_HOST,
            path: "/",
            query: None,
            method: &Method::GET,
            headers: &HeaderMap::new(),
        },
    )?;
    redirects_to_https(&rule.rule).then(|| ResourceKey::new(rule.kind(), rule.route.clone()))
}
