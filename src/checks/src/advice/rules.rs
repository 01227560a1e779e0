//! The rules. Each has a case that triggers it, and a close one that does not, in `cases.yaml`.

use raftgate_model::managed::ManagedBy;
use raftgate_model::spec::{
    Authentication, ConsumerSpec, Cors, Filter, Listed, PolicySpec, Rule, SigningKey,
};
use raftgate_model::{Kind, ResourceKey, known_method};
use raftgate_table::policy::{identity_by_rule, personal_template};
use raftgate_table::{AttachedPolicy, CompiledRule};
use serde::Deserialize;

use super::places;
use crate::site::Site;
use crate::{Finding, codes};

type PolicyRule = fn(&Site<'_>, &ResourceKey, &PolicySpec) -> Option<Finding>;

const OF_POLICIES: &[PolicyRule] = &[
    any_consumer,
    shared_access_token,
    no_method,
    template_stops_cache,
    unknown_in_policy,
    variable_in_policy,
    unused_guard,
    |site, key, policy| (!site.is_of_write).then(|| places::unserved_hosts(site, key, policy))?,
    places::closed_stream,
    places::useless_exception,
];

/// The fields that the table does not keep.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Uncompiled {
    offered_to: Vec<String>,
}

fn uncompiled(site: &Site<'_>, key: &ResourceKey) -> Option<Uncompiled> {
    serde_json::from_slice(&site.state.get(key)?.spec).ok()
}

/// Runs the rules for one resource.
pub(super) fn about(site: &Site<'_>, key: &ResourceKey) -> Vec<Finding> {
    match key.kind {
        Kind::Policy => OF_POLICIES
            .iter()
            .filter_map(|rule| rule(site, key, site.table.policy_spec(&key.name)?))
            .collect(),
        Kind::Service => sticky_drain(site, key)
            .into_iter()
            .chain(fallback_lacks_identity(site, key))
            .collect(),
        Kind::UdpRoute => Vec::from_iter(open_to_all(site, key)),
        _ => {
            let rules = site.table.rules_of(key).unwrap_or_default().iter();
            of_route(
                key,
                rules.clone().take(1).flat_map(|rule| rule.hostnames()),
                rules.map(|rule| &rule.rule),
            )
        }
    }
}

fn open_to_all(site: &Site<'_>, key: &ResourceKey) -> Option<Finding> {
    let (_, rule) = site.table.stream_routes().find(|(own, _)| *own == key)?;
    let strangers = ["198.51.100.77", "2001:db8:7::77"].map(str::parse::<std::net::IpAddr>);
    let has_list = |policy: &raftgate_table::AttachedPolicy| {
        let rules = policy.spec().and_then(|spec| spec.addresses.as_ref());
        let has_hosts = site
            .table
            .place_of(&policy.name)
            .is_some_and(|place| !place.hostnames.is_empty());
        !has_hosts
            && rules.is_some_and(|rules| {
                !strangers
                    .iter()
                    .flatten()
                    .any(|address| rules.allows(*address))
            })
    };
    let mut chains = rule
        .listeners()
        .iter()
        .flat_map(|listener| site.table.policy_chains(rule, listener));
    chains
        .any(|chain| !chain.iter().any(has_list))
        .then(|| codes::udp_open_to_all(key))
}

pub(super) fn of_route<'r>(
    key: &ResourceKey,
    mut hosts: impl Iterator<Item = &'r str>,
    rules: impl Iterator<Item = &'r Rule>,
) -> Vec<Finding> {
    let filters = rules.flat_map(|rule| {
        rule.backend_refs
            .iter()
            .flat_map(|backend| &backend.filters)
            .chain(&rule.filters)
    });
    let filters = Vec::from_iter(filters);
    let method = filters.iter().find_map(|filter| match filter {
        Filter::Cors(cors) => unknown_in_cors(key, cors),
        _ => None,
    });
    let host = hosts
        .any(|host| host == "_")
        .then(|| codes::nginx_host(key));
    let variable = filters
        .iter()
        .find_map(|filter| nginx_variable(key, filter));
    [method, host, variable].into_iter().flatten().collect()
}

fn any_consumer(site: &Site<'_>, key: &ResourceKey, _: &PolicySpec) -> Option<Finding> {
    let table = site.table;
    let check = |has_method: fn(&Authentication) -> bool,
                 has_credential: fn(&ConsumerSpec) -> bool| {
        let requires = |key: &ResourceKey| {
            let methods = table
                .policy(&key.name)
                .and_then(|policy| policy.spec.authentication.as_ref());
            // A namespace's policy knows only that namespace's consumers.
            methods.is_some_and(|methods| has_method(methods) && !methods.anonymous)
                && site
                    .state
                    .get(key)
                    .is_some_and(|stored| ManagedBy::of(&stored.spec).is_none())
        };
        requires(key).then_some(())?;
        let keys = |kind| {
            site.state
                .resources_after(kind, None)
                .map(|stored| &stored.key)
        };
        let other = keys(Kind::Policy).find(|other| *other != key && requires(other))?;
        let consumers = keys(Kind::Consumer).filter_map(|key| table.consumers().get(&key.name));
        consumers
            .filter(|consumer| has_credential(&consumer.spec))
            .nth(1)?;
        site.uses()
            .unchecked
            .contains(&key.name)
            .then(|| codes::any_consumer(key, other))
    };
    check(
        |methods| methods.api_key.is_some(),
        |consumer| !consumer.api_keys.is_empty(),
    )
    .or_else(|| {
        check(
            |methods| methods.basic.is_some(),
            |consumer| !consumer.passwords.is_empty(),
        )
    })
}

/// Finds a policy that needs no consumer for a certificate or a subject that a write removes.
pub(super) fn still_accepted(
    before: &Site<'_>,
    after: &Site<'_>,
    key: &ResourceKey,
) -> Option<Finding> {
    let [old, new] = [before, after].map(|site| Some(&site.table.consumers().get(&key.name)?.spec));
    let old = old.filter(|_| key.kind == Kind::Consumer)?;
    let loses_certificate = old
        .certificates
        .iter()
        .any(|entry| new.is_none_or(|new| !new.certificates.contains(entry)));
    let loses_subject = old
        .subjects
        .iter()
        .filter(|entry| !SigningKey::is_subject(entry))
        .any(|entry| new.is_none_or(|new| !new.subjects.contains(entry)));
    let accepts = |methods: &Authentication| {
        (loses_certificate && methods.certificate) || (loses_subject && !methods.jwt.is_empty())
    };
    let mut policies = after.table.all_policies();
    let policy = policies.find(|policy| {
        policy.spec.authentication.as_deref().is_some_and(accepts)
            && after.uses().unchecked.contains(&policy.name)
    })?;
    Some(codes::still_accepted(key, (Kind::Policy, &policy.name)))
}

fn shared_access_token(site: &Site<'_>, key: &ResourceKey, policy: &PolicySpec) -> Option<Finding> {
    (policy.login.as_ref()?.forwards_access_token && policy.place.is_none()).then_some(())?;
    let fields = [
        ("listeners", &*policy.listeners),
        ("offeredTo", &uncompiled(site, key)?.offered_to),
    ];
    let (field, _) = fields.iter().find(|(_, entries)| !entries.is_empty())?;
    Some(codes::shared_access_token(key, *field))
}

fn template_stops_cache(
    site: &Site<'_>,
    key: &ResourceKey,
    policy: &PolicySpec,
) -> Option<Finding> {
    let settings = policy.cache.as_ref()?;
    let table = site.table;
    let open = site.open_listeners();
    let of_rule = |rule: &CompiledRule, chain: &[AttachedPolicy]| {
        table
            .cache_of(chain)
            .filter(|(index, _)| chain[*index].name == key.name)?;
        // The responses to a caller are not shared in any case.
        let is_anonymous = identity_by_rule(false, chain, &settings.key, [].into_iter()).is_none()
            && chain.iter().filter_map(AttachedPolicy::spec).all(|spec| {
                spec.authentication
                    .as_ref()
                    .is_none_or(|methods| methods.anonymous)
            });
        let of_policies = chain
            .iter()
            .filter_map(|own| own.spec())
            .flat_map(|own| &own.filters);
        let of_backends = rule
            .rule
            .backend_refs
            .iter()
            .flat_map(|backend| &backend.filters);
        let filters = rule
            .rule
            .filters
            .iter()
            .chain(of_backends)
            .chain(of_policies);
        let header = personal_template(&settings.key, filters).filter(|_| is_anonymous)?;
        Some(codes::template_stops_cache(
            key,
            (rule.kind(), &rule.route),
            header.as_str(),
        ))
    };
    let is_of_policy = table
        .all_policies()
        .flat_map(|own| &own.spec.filters)
        .any(has_templates);
    let rules = table
        .all_rules()
        .filter(|rule| is_of_policy || super::has_templates(&rule.rule));
    let mut chains =
        rules.flat_map(|rule| site.chains_of(rule, &open).map(move |chain| (rule, chain)));
    chains.find_map(|(rule, chain)| of_rule(rule, &chain))
}

fn no_method(site: &Site<'_>, key: &ResourceKey, policy: &PolicySpec) -> Option<Finding> {
    let methods = policy.authentication.as_ref()?;
    let has_method = methods.api_key.is_some()
        || methods.basic.is_some()
        || !methods.jwt.is_empty()
        || methods.certificate;
    let has_exception = methods.anonymous || !methods.exempt_addresses.is_empty();
    (!has_method && !has_exception && site.table.login(&key.name).is_none())
        .then(|| codes::no_method(key))
}

fn unknown_method(key: &ResourceKey, name: &str) -> Option<Finding> {
    let is_unknown =
        !matches!(name, "PURGE" | "BAN") && known_method(&name.parse().ok()?).is_none();
    is_unknown.then(|| codes::unknown_method(key, name))
}

fn unknown_in_cors(key: &ResourceKey, cors: &Cors) -> Option<Finding> {
    let Listed::Names(names) = &cors.allow_methods else {
        return None;
    };
    names
        .to_str()
        .ok()?
        .split(',')
        .find_map(|name| unknown_method(key, name.trim()))
}

fn unknown_in_policy(_: &Site<'_>, key: &ResourceKey, policy: &PolicySpec) -> Option<Finding> {
    let mut methods = policy
        .access
        .iter()
        .flatten()
        .flat_map(|rule| &rule.methods);
    methods
        .find_map(|method| unknown_method(key, method.as_str()))
        .or_else(|| unknown_in_cors(key, policy.cors.as_ref()?))
}

fn variable_in_policy(_: &Site<'_>, key: &ResourceKey, policy: &PolicySpec) -> Option<Finding> {
    policy
        .filters
        .iter()
        .find_map(|filter| nginx_variable(key, filter))
}

fn nginx_variable(key: &ResourceKey, filter: &Filter) -> Option<Finding> {
    let (Filter::RequestHeaderModifier(modifier) | Filter::ResponseHeaderModifier(modifier)) =
        filter
    else {
        return None;
    };
    let values = modifier
        .set
        .iter()
        .chain(&modifier.add)
        .filter_map(|header| header.value.to_str().ok());
    values
        .flat_map(|value| value.split('$').skip(1))
        .find_map(|rest| {
            let name = rest
                .trim_start_matches('{')
                .split(|letter: char| !letter.is_ascii_lowercase() && letter != '_')
                .next()?;
            let own = match name {
                "remote_addr" => "address",
                "host" | "http_host" | "server_name" => "host",
                "scheme" => "header:X-Forwarded-Proto",
                "uri" => "path",
                _ => {
                    return name
                        .contains('_')
                        .then(|| codes::nginx_variable(key, name, "a `template`"));
                }
            };
            Some(codes::nginx_variable(
                key,
                name,
                format!("`template: \"{{{own}}}\"`"),
            ))
        })
}

fn unused_guard(site: &Site<'_>, key: &ResourceKey, policy: &PolicySpec) -> Option<Finding> {
    (!site.is_of_write
        && policy.has_guard()
        && policy.enabled
        && policy.listeners.is_empty()
        && site.unnamed().contains(key))
    .then_some(())?;
    let name = key.name.as_str();
    let mut scopes = site
        .state
        .access()
        .accounts_after(None)
        .filter_map(|account| account.spec()?.scope.as_ref());
    let is_offered = scopes.any(|scope| scope.knows(key.kind, name) && !scope.owns(name))
        || !uncompiled(site, key)?.offered_to.is_empty();
    (!is_offered).then(|| codes::unused_guard(key))
}

fn sticky_drain(site: &Site<'_>, key: &ResourceKey) -> Option<Finding> {
    site.table
        .service(&key.name)?
        .spec
        .endpoints
        .iter()
        .find(|endpoint| endpoint.weight == 0)?;
    Some(codes::sticky_drain(key, site.uses().sticky.get(&key.name)?))
}

fn fallback_lacks_identity(site: &Site<'_>, key: &ResourceKey) -> Option<Finding> {
    let table = site.table;
    let fallback = table.service(&table.service(&key.name)?.spec.failover.as_ref()?.service)?;
    let own = table.service(&key.name)?.spec.policies.iter();
    own.filter(|name| !fallback.spec.policies.contains(name))
        .find_map(|name| {
            let header = table.identity_headers_of(name).find(|header| {
                !fallback
                    .spec
                    .policies
                    .iter()
                    .flat_map(|own| table.identity_headers_of(own))
                    .any(|own| own == *header)
            })?;
            Some(codes::fallback_lacks_identity(
                key,
                (Kind::Service, &fallback.id.name),
                (Kind::Policy, name),
                header.as_str(),
            ))
        })
}

/// Returns true if a filter computes a header for the backend.
pub(super) fn has_templates(filter: &Filter) -> bool {
    matches!(filter, Filter::RequestHeaderModifier(modifier) if !modifier.templates.is_empty())
}
