//! The rules for an `appliesTo` that covers more or less than it seems to.

use http::{HeaderMap, Method};
use itertools::iproduct;
use raftgate_model::ResourceKey;
use raftgate_model::hostname::intersect;
use raftgate_model::spec::{Filter, Place, PolicySpec};
use raftgate_table::decision::Facts;
use raftgate_table::{AttachedPolicy, CompiledRule, RequestView};

use crate::site::Site;
use crate::{Fact, Finding, codes};

fn guarded_place(policy: &PolicySpec) -> Option<&Place> {
    policy
        .place
        .as_ref()
        .filter(|_| policy.enabled && policy.has_guard())
}

fn applies(key: &ResourceKey, chain: &[AttachedPolicy]) -> bool {
    chain
        .iter()
        .any(|attached| attached.name == key.name && attached.spec().is_some())
}

fn shares_host(place: &Place, rule: &CompiledRule) -> bool {
    place.hostnames.is_empty()
        || rule.hostnames().next().is_none()
        || iproduct!(rule.hostnames(), &place.hostnames)
            .any(|(own, covered)| intersect(own, covered))
}

pub(super) fn has_rewrite(rule: &CompiledRule) -> bool {
    let of_backends = rule
        .rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    of_backends
        .chain(&rule.rule.filters)
        .any(|filter| matches!(filter, Filter::UrlRewrite(_)))
}

pub(super) fn unserved_hosts(
    site: &Site<'_>,
    key: &ResourceKey,
    policy: &PolicySpec,
) -> Option<Finding> {
    let place = guarded_place(policy).filter(|place| !place.hostnames.is_empty())?;
    let is_served = site.table.all_rules().any(|rule| shares_host(place, rule))
        || site
            .table
            .stream_routes()
            .any(|(route, rule)| !route.kind.claims_listeners() && shares_host(place, rule));
    (!is_served).then(|| codes::unserved_hosts(key, place.hostnames.join(", ")))
}

pub(super) fn closed_stream(
    site: &Site<'_>,
    key: &ResourceKey,
    policy: &PolicySpec,
) -> Option<Finding> {
    let place = guarded_place(policy).filter(|place| !place.paths.is_empty())?;
    let (route, _) = site.table.stream_routes().find(|(route, rule)| {
        let has_host = place.hostnames.is_empty()
            || (!route.kind.claims_listeners() && shares_host(place, rule));
        let listeners = rule.listeners().iter().map(AsRef::as_ref).chain([""]);
        has_host
            && listeners
                .flat_map(|listener| site.table.policy_chains(rule, listener))
                .any(|chain| applies(key, &chain))
    })?;
    Some(codes::place_closes_stream(key, route))
}

pub(super) fn useless_exception(
    site: &Site<'_>,
    key: &ResourceKey,
    policy: &PolicySpec,
) -> Option<Finding> {
    let place = guarded_place(policy).filter(|place| !place.except_paths.is_empty())?;
    let open = site.open_listeners();
    let headers = &HeaderMap::new();
    let check = |(listener, host, path): (&str, &str, &String)| {
        let host = &host.replace('*', "any");
        let request = RequestView {
            listener,
            host,
            path,
            query: None,
            method: &Method::GET,
            headers,
        };
        let matched = site.table.find(&request)?;
        let choices = matched.resolve_all(&request, &Facts::default());
        let decision = choices
            .iter()
            .flat_map(|choice| &choice.decisions)
            .find(|decision| applies(key, &decision.policies))?;
        let sent =
            Some(matched.path_for(&decision.reached()?, path)).filter(|sent| sent != path)?;
        let route = (matched.rule.kind(), &matched.rule.route);
        Some(codes::exception_admits_nothing(
            key,
            path,
            route,
            Fact::from(&*sent).revealing(route.0, route.1),
        ))
    };
    site.table
        .all_rules()
        .filter(|rule| has_rewrite(rule))
        .find_map(|rule| {
            let named = rule
                .listeners()
                .iter()
                .map(AsRef::as_ref)
                .chain(policy.listeners.iter().map(String::as_str));
            let hosts = Vec::from_iter(
                rule.hostnames()
                    .chain(place.hostnames.iter().map(String::as_str))
                    .chain(["invalid"]),
            );
            iproduct!(
                named.chain(open.iter().copied()),
                hosts,
                &place.except_paths
            )
            .find_map(check)
        })
}
