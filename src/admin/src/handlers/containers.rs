//! Describes the containers that the nodes have reported.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_checks::openings::generated;
use raftgate_checks::{Fact, Finding, codes};
use raftgate_model::docker::{Container, Engine};
use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::parse_docker;
use raftgate_model::{Kind, Name, ResourceKey, State, Stored as _};
use raftgate_table::Snapshot;

use crate::Shared;
use crate::access::Principal;
use crate::impact::{guards, openings};

/// The number of openings that a `Discovery` lists.
const OPENINGS_MAX: usize = 20;

/// Returns true if a `Discovery` has the type Docker.
pub(super) fn is_docker(name: &Name, state: &State) -> bool {
    let stored = state.get(&ResourceKey::new(Kind::Discovery, name.clone()));
    let spec = stored.and_then(|stored| serde_json::from_slice(&stored.spec).ok());
    spec.is_some_and(|spec| parse_docker(&spec).is_some_and(|parsed| parsed.is_ok()))
}

/// Describes the holes and the other openings that the labels of a `Discovery` take part in, with the names of
/// Docker's services. This may block.
pub(super) fn openings(shared: &Shared, discovery: &Name, client: &Principal) -> Vec<String> {
    let state = shared.admin.cluster.state();
    let name_of = |kind, name: &str| {
        let source = generated::source(&state, kind, name)?;
        (source.discovery == *discovery).then(|| generated::name_of(kind, &source))
    };
    let others = openings::current(shared, &state);
    let all = guards::holes(shared, &state)
        .into_iter()
        .chain(others.iter().cloned());
    let own = all.filter_map(|finding| {
        let mut renamed = finding.clone();
        for fact in &mut renamed.facts {
            fact.rename(name_of);
        }
        let is_own = |subject: &String| {
            let parts = subject.split_once('/');
            parts.is_some_and(|(kind, name)| {
                kind.parse().is_ok_and(|kind| name_of(kind, name).is_some())
            })
        };
        let subjects = finding.render(&|_, _| true).subjects;
        subjects
            .iter()
            .any(is_own)
            .then(|| client.render(&renamed).text)
    });
    let mut distinct = own.unique();
    let mut texts = Vec::from_iter(distinct.by_ref().take(OPENINGS_MAX));
    if let more @ 1.. = distinct.count() {
        texts.push(codes::more_openings(more).text());
    }
    texts
}

/// Returns the routes and the notes of a `Discovery`, if it has the type Docker.
pub(super) fn of_discovery<'a>(
    name: &Name,
    state: &'a State,
) -> Option<(Vec<&'a Name>, Vec<String>)> {
    is_docker(name, state).then_some(())?;
    let named = state
        .resources_after(Kind::Route, Some(name))
        .take_while(|route| route.key.name.as_str().starts_with(name.as_str()));
    let routes = named
        .filter(|route| ManagedBy::of(&route.spec).is_some_and(|owner| owner.discovery == *name));
    let engines = Engine::all(state.status()).filter(|(_, engine)| !engine.foreign.is_empty());
    let notes = engines.map(|(node, engine)| {
        format!(
            "on node {node}, these containers have only Traefik's labels, and get no route: {}",
            engine.foreign.join(", ")
        )
    });
    Some((
        routes.map(|route| &route.key.name).collect(),
        notes.collect(),
    ))
}

/// Returns a notice for each guard that a published port bypasses.
pub(super) fn exposed(state: &State, table: &Snapshot) -> impl Iterator<Item = Finding> {
    let exposed = Container::all(state.status()).filter(|(_, container)| container.is_exposed);
    let guarded = exposed.filter_map(
        |(
            _,
            Container {
                name,
                node,
                policies,
                ..
            },
        )| {
            let guard = policies.into_iter().find(|policy| {
                table
                    .policy_spec(policy)
                    .is_some_and(|sections| sections.has_guard())
            })?;
            Some((guard, format!("{name} on node {node}")))
        },
    );
    guarded
        .into_group_map()
        .into_iter()
        .sorted()
        .map(|(guard, containers)| {
            codes::container_exposed(
                (Kind::Policy, guard),
                Fact::unscoped(Fact::some_of(containers)),
            )
        })
}

/// Returns the notices about containers that get no requests, unless their `Discovery` already has a problem
/// about them.
pub(super) fn unused(state: &State, table: &Snapshot) -> impl Iterator<Item = Finding> {
    let routed = LazyCell::new(|| {
        let names = table
            .endpoints_in_use()
            .into_iter()
            .map(|(name, _)| name)
            .dedup();
        BTreeSet::from_iter(names.filter_map(|name| {
            Some(
                table
                    .service(name)?
                    .spec
                    .discovery
                    .as_ref()
                    // A Service with tags has only the containers that name its host.
                    .filter(|discovery| discovery.tags.is_empty())?
                    .service_name(name)
                    .to_string(),
            )
        }))
    });
    let mut unready = Vec::new();
    let mut unrouted = Vec::new();
    // Several nodes can share an engine.
    let all =
        Container::all(state.status()).sorted_by_key(|(_, container)| container.address.is_none());
    for (_, container) in all.unique_by(|(id, _)| id.rsplit('/').next()) {
        let text = format!("{} on node {}", container.name, container.node);
        if container.address.is_none() {
            unready.extend(
                container
                    .fault
                    .or(container.obstacle)
                    .is_none()
                    .then_some(text),
            );
        } else if container.hosts.is_empty() && !routed.contains(&container.service) {
            unrouted.push(text);
        }
    }
    let listed =
        |names: Vec<String>| (!names.is_empty()).then(|| Fact::unscoped(Fact::some_of(names)));
    listed(unready)
        .map(codes::containers_unready)
        .into_iter()
        .chain(listed(unrouted).map(codes::containers_unrouted))
}
