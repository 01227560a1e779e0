//! `GET /v1/routes/{name}/path`: the way of a route's requests through this node.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use itertools::Itertools as _;

use super::target::Segments;
use crate::Shared;
use crate::access::Principal;
use crate::api;
use crate::listeners::Listener;
use crate::model::secret_text::HIDDEN;
use crate::model::spec::{BackendRef, Filter, PolicySpec, RouteMatch, format_duration};
use crate::model::{Kind, Name, ResourceKey, hostname};
use crate::policy::steps;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::json_at;
use crate::table::{AttachedPolicy, Attachment, CompiledRule, Snapshot};

/// `GET /v1/{routes,grpcroutes}/{name}/path`
pub(crate) async fn get(
    State(shared): State<Arc<Shared>>,
    Segments(name): Segments<String>,
    Extension(call): Extension<Call>,
    Extension(kind): Extension<Kind>,
) -> Result<Response, Problem> {
    call.principal.check_name(kind, &name)?;
    let table = shared.admin.live.load();
    let not_found = || {
        Problem::not_found(format!("{kind} {name:?} does not exist on this node"))
            .at(table.revision)
    };
    let key = ResourceKey::new(kind, Name::in_effect(&name).map_err(|_| not_found())?);
    let not_compiled = table.reason_not_compiled(&key).map(str::to_owned);
    let not_served = not_compiled.or_else(|| table.reason_waiting(&key));
    let rules = table.rules_of(&key);
    let rules = (rules.or(not_served.as_ref().map(|_| &[][..]))).ok_or_else(not_found)?;
    let listeners = shared.admin.listeners();
    let is_used = |listener: &&Listener| rules.first().is_some_and(|it| serves(listener, it));
    let view = View {
        table: &table,
        client: &call.principal,
        listeners: listeners.iter().filter(is_used).collect(),
    };
    let listeners = view.listeners.iter().map(|listener| api::PathListener {
        name: listener.name.clone(),
        port: listener.open.port(),
        tls: listener.tls,
    });
    let hostnames = rules.iter().take(1).flat_map(|rule| rule.hostnames());
    let body = api::RoutePath {
        hostnames: hostnames.map(str::to_owned).collect(),
        listeners: listeners.collect(),
        rules: rules.iter().map(|rule| view.rule(rule)).collect(),
        not_served: not_served.map(|reason| call.principal.censor(&reason)),
    };
    Ok(json_at(StatusCode::OK, table.revision, &body))
}

/// Returns true if `listener` can pass a request to the route of `rule`.
fn serves(listener: &Listener, rule: &CompiledRule) -> bool {
    let shares_host = listener.hostname.as_deref().is_none_or(|own| {
        let mut hosts = rule.hostnames().peekable();
        hosts.peek().is_none() || hosts.any(|host| hostname::intersect(own, host))
    });
    shares_host && listener.open.serves(rule.listeners())
}

/// The table as one client may see it.
struct View<'a> {
    table: &'a Snapshot,
    client: &'a Principal,
    /// The route's listeners.
    listeners: Vec<&'a Listener>,
}

impl View<'_> {
    fn rule(&self, compiled: &CompiledRule) -> api::PathRule {
        let rule = &compiled.rule;
        let listeners = self.listeners.iter().map(|it| it.name.as_str());
        let listeners = listeners.pad_using(1, |_| "");
        let chain = listeners.flat_map(|name| self.table.policy_chain(compiled, name, None));
        let chain: Vec<_> = chain.unique_by(|attached| attached.name.clone()).collect();
        let backends = rule.backend_refs.iter();
        api::PathRule {
            name: rule.name.as_ref().map(ToString::to_string),
            matches: rule.matches.iter().map(condition).collect(),
            timeout: rule.timeouts().request.map(format_duration),
            redirects: (rule.filters.iter()).any(|it| matches!(it, Filter::RequestRedirect(_))),
            policies: self.policies(&chain),
            backends: backends.map(|it| self.backend(compiled, it)).collect(),
        }
    }

    fn backend(&self, rule: &CompiledRule, backend: &BackendRef) -> api::PathBackend {
        let service = self.table.service(&backend.name);
        let mut chain = self.table.policy_chain(rule, "", service.map(|it| &**it));
        chain.retain(|attached| attached.from == Attachment::Service);
        api::PathBackend {
            service: backend.name.to_string(),
            weight: backend.weight,
            exists: service.is_some(),
            policies: self.policies(&chain),
        }
    }

    /// Describes the policies of a chain in the order of their first checks.
    fn policies(&self, chain: &[AttachedPolicy]) -> Vec<api::PathPolicy> {
        let checking = steps(chain).map(|(index, ..)| index);
        let order = checking.chain(0..chain.len()).unique();
        order.map(|index| self.policy(&chain[index])).collect()
    }

    fn policy(&self, attached: &AttachedPolicy) -> api::PathPolicy {
        let name = attached.name.as_str();
        let scope = self.client.scope.as_ref();
        let is_known = scope.is_none_or(|scope| scope.knows(Kind::Policy, name));
        let policy = attached.policy.as_ref().filter(|_| is_known);
        let from = match attached.from {
            Attachment::Rule(_) => "rule",
            Attachment::Route => "route",
            Attachment::Service => "service",
            Attachment::Listener => "listener",
        };
        let state = match attached.spec() {
            Some(_) => "applies",
            None if attached.is_missing() => "missing",
            None => "off",
        };
        api::PathPolicy {
            name: if is_known { name } else { HIDDEN }.to_owned(),
            from: from.to_owned(),
            sections: policy
                .map(|it| {
                    sections(
                        &it.spec,
                        [
                            self.table.has_script(&it.name),
                            self.table.has_cache(&it.name),
                        ],
                    )
                })
                .unwrap_or_default(),
            state: state.to_owned(),
        }
    }
}

fn sections(spec: &PolicySpec, [has_script, has_cache]: [bool; 2]) -> Vec<String> {
    let PolicySpec {
        enabled: _,
        listeners: _,
        addresses,
        respond,
        rate_limit,
        authentication,
        external_auth,
        access,
        cors,
        security_headers,
        compression,
        error_pages,
    } = spec;
    let sections = [
        ("addresses", addresses.is_some()),
        ("respond", respond.is_some()),
        ("rateLimit", rate_limit.is_some()),
        ("authentication", authentication.is_some()),
        ("externalAuth", external_auth.is_some()),
        ("access", access.is_some()),
        ("script", has_script),
        ("cache", has_cache),
        ("cors", cors.is_some()),
        ("securityHeaders", security_headers.is_some()),
        ("compression", compression.is_some()),
        ("errorPages", !error_pages.is_empty()),
    ];
    let present = sections.into_iter().filter(|(_, is_set)| *is_set);
    present.map(|(name, _)| name.to_owned()).collect()
}

fn condition(found: &RouteMatch) -> api::PathCondition {
    let headers = found.headers.iter().map(|it| it.name.to_string());
    let query = found.query_params.iter().map(|it| it.name.clone());
    api::PathCondition {
        r#type: found.path.match_type.as_str().to_owned(),
        path: found.path.value.to_string(),
        method: found.method.map(ToString::to_string),
        others: headers.chain(query).collect(),
    }
}
