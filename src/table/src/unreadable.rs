//! Replaces a resource that this node cannot parse, so that no other resource takes its requests
//! without its guards.
//!
//! | resource | replacement |
//! |---|---|
//! | a route | [refusals](raftgate_model::refusal) of all its rules. Hosts or listeners that are not a list of strings count as all |
//! | a policy of listeners | a policy that responds with 500, unless no section could refuse a request |
//! | a service with policies | a service whose policy is missing |
//! | a listener with a hostname | a listener that keeps the host from others on the port, and has no routes |
//!
//! Other resources are left out, because a reference to a missing one fails closed.

use std::sync::Arc;

use raftgate_identity::secrets::Keyring;
use raftgate_model::refusal::{MARK, Unserved};
use raftgate_model::spec::{ALL_LISTENERS, FieldError, Rule, canonical, may_be_guard, parse_route};
use raftgate_model::{Kind, Name, Resource, managed};
use serde_json::{Value, json};

use super::compile::{Compilation, Compiled, compile, compiled_rule, reason, scope};
use super::index::rule::{CompiledRoute, CompiledRule};

/// The reason why a guarded rule of an inactive route refuses its requests.
pub(super) const INACTIVE: &str = "the rule has a guard, but its route is inactive because a \
                                   Route and a GRPCRoute share a hostname; `raftgate status` \
                                   names the other route";

/// Returns the replacement for a guarded rule whose route has lost a conflict.
#[cold]
pub(super) fn refusal_of_inactive(rule: &CompiledRule) -> Arc<CompiledRule> {
    let mut refusal = rule.clone();
    refusal.is_unservable = true;
    refusal.has_policies = false;
    refusal.rule = Rule {
        matches: rule.rule.matches.clone(),
        ..Rule::default()
    };

    refusal.scope = Arc::new(scope(Vec::new(), Vec::new(), Some(INACTIVE)));
    Arc::new(refusal)
}

/// Returns the name of the replacement for a listener. No route can have it in `listeners`.
pub fn closed_listener(name: &Name) -> Name {
    Name::generated(name, "closed")
}

/// Returns the replacement for a resource whose spec has `errors`.
pub(super) fn replace(resource: &Resource, errors: &[FieldError]) -> Compilation {
    let reason = reason(errors);
    let document: Value = serde_json::from_slice(&resource.spec).unwrap_or_default();
    let compiled = match resource.key.kind {
        kind if kind.is_route() => Some(Compiled::Route(route(resource, &document, &reason))),
        kind if kind.is_stream_route() => {
            Some(Compiled::Stream(route(resource, &document, &reason)))
        }
        Kind::Policy => policy(&document).and_then(|it| compile_valid(resource, it)),
        Kind::Service => document
            .get("policies")
            .and_then(|_| compile_valid(resource, json!({"policies": [MARK]}))),
        Kind::Listener => match listener(document).and_then(|it| compile_valid(resource, it)) {
            Some(Compiled::Listener(name, listener)) => {
                Some(Compiled::Listener(closed_listener(&name), listener))
            }
            _ => None,
        },
        _ => None,
    };
    (compiled.unwrap_or(Compiled::Nothing), Some(reason.into()))
}

/// Compiles `spec` in the place of `resource`, without those of its fields that are not valid.
fn compile_valid(resource: &Resource, mut spec: Value) -> Option<Compiled> {
    while let Err(errors) = (resource.key.kind.info().validate)(&spec) {
        let field = errors.first()?.path.split('/').nth(1)?;
        spec.as_object_mut()?.remove(field)?;
    }
    let replaced = Resource {
        spec: canonical(&spec).ok()?,
        ..resource.clone()
    };
    Some(compile(&replaced, &Keyring::default()).0)
}

/// Returns the strings of a list, or `None` if `list` is anything else.
fn strings(list: &Value) -> Option<Vec<String>> {
    let entries = list.as_array()?.iter();
    entries
        .map(|it| it.as_str().map(str::to_ascii_lowercase))
        .collect()
}

fn route(resource: &Resource, document: &Value, reason: &str) -> Arc<CompiledRoute> {
    let [hostnames, listeners] =
        ["hostnames", "listeners"].map(|name| strings(&document[name]).unwrap_or_default());

    let scope = Arc::new(scope(hostnames, listeners, Some(reason)));
    let kind = resource.key.kind;
    // The services of a rule may have guards too, and they are not known here.
    let unserved = Unserved {
        kind,
        is_guarded: true,
        has_room: true,
    };
    let parse = |written: Value| {
        let spec = json!({"rules": [{"matches": [written]}]});
        let parsed = match kind.route_reader() {
            Some(read) => read(&(&spec).into()),
            None => parse_route(&spec),
        };
        parsed.ok()?.spec.rules.pop()?.matches.first().cloned()
    };
    let rules = match &document["rules"] {
        Value::Array(rules) if !rules.is_empty() && kind.is_route() => rules.clone(),
        rules if rules.is_null() || !kind.is_route() => vec![json!({})],
        _ => vec![Value::Null],
    };
    let age = managed::age(resource);
    let rules = rules.iter().zip(0..).map(|(rule, index)| {
        let written = if kind.is_route() {
            unserved.matches(rule)
        } else {
            vec![json!({})]
        };
        let matches = Vec::from_iter(written.into_iter().filter_map(parse)).into();
        compiled_rule(
            resource,
            age,
            index,
            Rule {
                matches,
                ..Rule::default()
            },
            &scope,
        )
    });
    Arc::new(CompiledRoute {
        key: resource.key.clone(),
        rules: rules.collect(),
    })
}

fn policy(document: &Value) -> Option<Value> {
    let listeners = strings(document.get("listeners")?);
    let is_valid = |names: &Vec<String>| names.iter().all(|it| Name::new(it).is_ok());
    let listeners = listeners
        .filter(is_valid)
        .unwrap_or_else(|| vec![ALL_LISTENERS.to_owned()]);
    let mut fields = document.as_object()?.keys();
    let may_guard = document["enabled"] != false && fields.any(|it| may_be_guard(it));
    let mut refusal = json!({"listeners": listeners, "respond": {"statusCode": 500}});
    if let Some(place) = document.get("appliesTo") {
        refusal["appliesTo"] = place.clone();
    }
    may_guard.then_some(refusal)
}

/// Keeps the other settings, because the listeners of a port must agree in them.
fn listener(mut document: Value) -> Option<Value> {
    managed::validated(
        Kind::Listener,
        json!({"port": 1, "hostname": document.get("hostname")?}),
    )
    .ok()?;
    if document.get("tls").is_some()
        || document["protocol"] == "HTTPS"
        || document["protocol"] == "TLS"
    {
        document["protocol"] = "TLS".into();
        document["tls"] = json!({"mode": "Passthrough"});
    }
    document["routes"] = "Named".into();
    Some(document)
}
