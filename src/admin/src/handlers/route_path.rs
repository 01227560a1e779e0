//! `GET /v1/routes/{name}/path`: the way of a route's requests through this node.

use std::sync::Arc;

use axum::Extension;
use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_checks::reason_of;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::spec::Subject;
use raftgate_model::spec::{BackendRef, Filter, RouteMatch, format_duration};
use raftgate_model::{Kind, Name, ResourceKey, hostname};
use raftgate_table::policy::{Section, section_against_strangers, steps};
use raftgate_table::{AttachedPolicy, Attachment, CompiledRule, Snapshot};

use super::policy_summary::sections;
use crate::Listener;
use crate::access::Principal;
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};
use crate::protocol::target::Segments;

/// `GET /v1/{routes,grpcroutes}/{name}/path`
pub(crate) async fn get(
    Admitted(shared, call): Admitted,
    Segments(name): Segments<String>,
    Extension(kind): Extension<Kind>,
) -> Reply {
    call.principal.check_name(kind, &name)?;
    let table = shared.admin.live.load();
    let not_found = || {
        Problem::not_found(format!("{kind} {name:?} does not exist on this node"))
            .at(table.revision)
    };
    let key = ResourceKey::new(kind, Name::in_effect(&name).map_err(|_| not_found())?);
    let not_compiled = table.reason_not_compiled(&key).map(str::to_owned);
    let not_served =
        not_compiled.or_else(|| Some(call.principal.tell(&reason_of(&table.conflict_of(&key)?))));
    let rules = table.rules_of(&key);
    let rules = (rules.or(not_served.as_ref().map(|_| &[][..]))).ok_or_else(not_found)?;
    let listeners = shared.admin.listeners();
    let view = View::new(&table, &call.principal, &listeners, rules);
    let hostnames = rules.iter().take(1).flat_map(|rule| rule.hostnames());
    let body = api::RoutePath {
        hostnames: hostnames.map(str::to_owned).collect(),
        listeners: view.listeners.iter().copied().map(listener).collect(),
        rules: rules.iter().map(|rule| view.rule(rule)).collect(),
        not_served,
    };
    Ok(ok_at(table.revision, &body))
}

pub(super) fn listener(listener: &Listener) -> api::PathListener {
    api::PathListener {
        name: listener.open.name().to_owned(),
        port: listener.open.port(),
        tls: listener.tls,
    }
}

/// Summarises the policies of a route that is served.
pub(super) fn protection(
    table: &Snapshot,
    client: &Principal,
    listeners: &[Listener],
    route: &ResourceKey,
) -> Option<api::Protection> {
    let rules = table.rules_of(route)?;
    let view = View::new(table, client, listeners, rules);
    let rules = rules
        .iter()
        .map(|rule| view.rule(rule))
        .filter(|it| !it.redirects)
        .collect_vec();
    let guarded = guarded(&view, table.rules_of(route)?);
    let policies = rules.iter().flat_map(|rule| {
        rule.policies
            .iter()
            .chain(rule.backends.iter().flat_map(|it| &it.policies))
    });
    let policies = policies
        .filter(|it| it.state != "off")
        .map(|it| it.name.clone());
    Some(api::Protection {
        policies: policies.unique().collect(),
        guarded: guarded.to_owned(),
    })
}

/// Returns whether `all`, `some` or `none` of the rules' requests have a guard against strangers.
fn guarded(view: &View<'_>, rules: &[Arc<CompiledRule>]) -> &'static str {
    let table = view.table;
    let of_chain = |chain: Vec<AttachedPolicy>| {
        let guards = chain.iter().filter(|policy| {
            policy
                .spec()
                .and_then(section_against_strangers)
                .is_some_and(|section| section != Section::Respond)
        });
        guards
            .map(|policy| table.place_of(&policy.name).is_none())
            .max()
            .map_or("none", |is_whole| if is_whole { "all" } else { "some" })
    };
    let forwarding = rules.iter().filter(|rule| {
        !rule
            .rule
            .filters
            .iter()
            .any(|filter| matches!(filter, Filter::RequestRedirect(_)))
    });
    let chains = forwarding.flat_map(|rule| {
        let listeners = view
            .listeners
            .iter()
            .filter(|listener| listener.redirect_to_https.is_none())
            .map(|listener| listener.open.name());
        let services = rule
            .rule
            .backend_refs
            .iter()
            .map(|backend| table.service(&backend.name).map(Arc::as_ref));
        let pairs = services
            .pad_using(1, |_| None)
            .cartesian_product(listeners.pad_using(1, |_| ""));
        pairs.map(|(service, listener)| table.policy_chain(rule, listener, service))
    });
    chains
        .map(of_chain)
        .reduce(|one, other| if one == other { one } else { "some" })
        .unwrap_or("none")
}

/// Returns true if `listener` can pass a request to the route of `rule`.
fn serves(listener: &Listener, rule: &CompiledRule) -> bool {
    let shares_host = listener.open.hostname.as_deref().is_none_or(|own| {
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

impl<'a> View<'a> {
    fn new(
        table: &'a Snapshot,
        client: &'a Principal,
        listeners: &'a [Listener],
        rules: &[Arc<CompiledRule>],
    ) -> View<'a> {
        let is_used = |listener: &&Listener| rules.first().is_some_and(|it| serves(listener, it));
        View {
            table,
            client,
            listeners: listeners.iter().filter(is_used).collect(),
        }
    }

    fn rule(&self, compiled: &CompiledRule) -> api::PathRule {
        let rule = &compiled.rule;
        let listeners = self.listeners.iter().map(|it| it.open.name());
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
        let (sections, settings): (Vec<_>, Vec<_>) =
            policy.iter().flat_map(|it| sections(&it.spec)).unzip();
        api::PathPolicy {
            name: if is_known { name } else { HIDDEN }.to_owned(),
            from: from.to_owned(),
            sections: sections.into_iter().map(str::to_owned).collect(),
            summary: settings
                .iter()
                .filter(|_| self.client.sees(name))
                .join("; "),
            state: state.to_owned(),
        }
    }
}

fn condition(found: &RouteMatch) -> api::PathCondition {
    let headers = found
        .headers
        .iter()
        .map(|condition| match Subject::of(&condition.name) {
            Subject::Header(name) => name.to_string(),
            computed => computed.to_string(),
        });
    let query = found.query_params.iter().map(|it| it.name.clone());
    api::PathCondition {
        r#type: found.path.match_type.as_str().to_owned(),
        path: found.path.value.to_string(),
        method: found.method.map(ToString::to_string),
        others: headers.chain(query).collect(),
    }
}
