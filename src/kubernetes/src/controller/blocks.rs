//! Finds the routes whose clients cannot pass a policy: a CA that checks a challenge, and the clients
//! of TCP and TLS routes.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::{HeaderMap, Method};
use memchr::memmem::Finder;
use raftgate_model::acme::CHALLENGE_PATH;
use raftgate_model::{Kind, Name, ResourceKey, State};
use raftgate_table::decision::Facts;
use raftgate_table::policy::{Section, section_against_strangers, section_for_requests};
use raftgate_table::{CompiledRule, RequestView, Snapshot};

/// A policy that makes a route useless.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Block {
    pub(super) policy: Name,
    pub(super) route: ResourceKey,
    /// The effect and its fix, as a phrase after the policy's name.
    pub(super) effect: String,
}

pub(super) fn find(table: &Arc<Snapshot>, state: &State) -> BTreeSet<Block> {
    let mut blocks = BTreeSet::new();
    if state.resources_after(Kind::Policy, None).next().is_none() {
        return blocks;
    }
    let challenge = Finder::new(CHALLENGE_PATH);
    let solvers = state
        .resources_after(Kind::Route, None)
        .filter(|route| challenge.find(&route.spec).is_some());
    let rules = solvers.flat_map(|route| {
        table
            .rules_of(&route.key)
            .into_iter()
            .flatten()
            .map(|rule| (&route.key, rule))
    });
    for (route, rule) in rules.chain(table.stream_routes()) {
        let check = if route.kind == Kind::Route {
            of_challenge
        } else {
            of_connections
        };
        let found = rule
            .listeners()
            .iter()
            .flat_map(|listener| check(table, rule, listener));
        blocks.extend(found.map(|(policy, effect)| Block {
            policy,
            route: route.clone(),
            effect,
        }));
    }
    blocks
}

fn of_challenge(table: &Arc<Snapshot>, rule: &CompiledRule, listener: &str) -> Vec<(Name, String)> {
    let mut paths = rule.rule.matches.iter().map(|matched| &*matched.path.value);
    let is_plain = Name::new(listener).is_ok_and(|name| {
        table
            .listener_resources()
            .get(&name)
            .is_some_and(|own| own.spec.tls.is_none())
    });
    let Some(path) = paths.find(|path| is_plain && path.starts_with(CHALLENGE_PATH)) else {
        return Vec::new();
    };
    let host = rule.hostnames().next().unwrap_or("any.invalid");
    let request = RequestView {
        listener,
        host,
        path,
        query: None,
        method: &Method::GET,
        headers: &HeaderMap::new(),
    };
    let Ok(matched) = Arc::clone(table).answer(&request) else {
        return Vec::new();
    };
    let decision = matched.resolve(
        &request,
        &Facts {
            backend: Some(0),
            ..Facts::default()
        },
    );
    let prefix = CHALLENGE_PATH.trim_end_matches('/');
    let effect = format!(
        "refuses the ACME challenge http://{host}{path}, so its certificate is not issued; add \
         `appliesTo: {{exceptPaths: [{prefix}]}}` to the policy"
    );
    let refusing = decision
        .policies
        .iter()
        .filter(|policy| policy.spec().and_then(section_against_strangers).is_some());
    refusing
        .map(|policy| (policy.name.clone(), effect.clone()))
        .collect()
}

fn of_connections(
    table: &Arc<Snapshot>,
    rule: &CompiledRule,
    listener: &str,
) -> Vec<(Name, String)> {
    let services = rule
        .rule
        .backend_refs
        .iter()
        .map(|backend| table.service(&backend.name).map(Arc::as_ref));
    let policies = services.flat_map(|service| table.policy_chain(rule, listener, service));
    let covering = policies.filter(|policy| {
        table.place_of(&policy.name).is_none_or(|place| {
            rule.hostnames()
                .chain([""])
                .any(|host| place.has_host(host))
        })
    });
    let closing = covering.filter_map(|policy| {
        let section = section_for_requests(policy.spec()?).map(Section::as_str);
        let section = section.or(table.has_script(&policy.name).then_some("script"))?;
        Some((
            policy.name,
            format!(
                "closes every connection, because `{section}` needs an HTTP request; attach it \
                 only to HTTP routes or listeners"
            ),
        ))
    });
    closing.collect()
}
