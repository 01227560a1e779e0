//! Gets the decisions for a shape, which has no address and no credential.
//!
//! A guard is a certain refusal only if no request with the shape can pass it. Otherwise the request
//! "passes the guard, or gets its status".

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, Method};
use raftgate_model::header_value;
use raftgate_model::redirect::ClientOrigin;
use raftgate_model::spec::{AccessRule, Authentication, Guard, PolicySpec, RequestRedirect};
use raftgate_model::{Kind, Name};

use super::effect::Effect;
use super::lookup::Known;
use raftgate_table::decision::{Choice, Decision, Ending, Facts, Obstacle};
use raftgate_table::policy::section_for_requests;
use raftgate_table::samples::{RouteId, Shape, Transport};
use raftgate_table::{AttachedPolicy, CompiledRule, Matched, Snapshot};

/// The way of a part of a shape's requests through one table.
#[derive(Debug, Default)]
pub(super) struct Branch {
    pub(super) share: f64,
    pub(super) service: Option<Name>,
    /// The policies whose guards the request may meet.
    pub(super) chain: Vec<AttachedPolicy>,
    /// The policies whose guards the request meets even if it needs no fallback.
    pub(super) first_chain: Vec<AttachedPolicy>,
    /// The gateway's own response, if it is certain.
    pub(super) response: Option<Effect>,
    /// Whether a missing file leads to another service.
    pub(super) has_fallback: bool,
    /// The gateway's own response if the service lacks the file.
    pub(super) if_missing: Option<Effect>,
    /// The target of a redirect, or the host and path that the backend gets.
    pub(super) url: String,
}

/// The credentials and groups that any enabled consumer has.
#[derive(Debug, Default)]
struct Population<'t> {
    has_keys: bool,
    has_passwords: bool,
    groups: HashSet<&'t str>,
}

/// A table, with what is known about its consumers.
#[derive(Debug)]
pub(super) struct Forecaster<'t> {
    table: &'t Snapshot,
    /// The consumers of the cluster, and of each Kubernetes namespace.
    populations: RefCell<HashMap<Option<&'t Arc<str>>, Rc<Population<'t>>>>,
}

pub(super) fn id(shape: &Shape, rule: &CompiledRule) -> RouteId {
    let kind = shape.transport.stream_kind().unwrap_or(rule.kind());
    RouteId {
        kind,
        name: rule.route.to_string(),
    }
}

/// Returns true if a consumer loses a credential or a group.
pub(super) fn is_revoked(old: &Snapshot, new: &Snapshot, name: &Name) -> bool {
    let [before, after] = [old, new]
        .map(|table| Some(&table.consumers().get(name)?.spec).filter(|spec| spec.enabled));
    before.is_some_and(|before| {
        let [old_keys, new_keys] = [old, new].map(|table| table.consumers().signing_keys(name));
        after.is_none_or(|after| {
            old_keys.iter().any(|key| !new_keys.contains(key))
                || before
                    .api_keys
                    .iter()
                    .any(|key| !after.api_keys.contains(key))
                || before
                    .passwords
                    .iter()
                    .any(|password| !after.passwords.contains(password))
                || before
                    .certificates
                    .iter()
                    .any(|name| !after.certificates.contains(name))
                || before
                    .subjects
                    .iter()
                    .any(|subject| !after.subjects.contains(subject))
                || before
                    .groups
                    .iter()
                    .any(|group| !after.groups.contains(group))
        })
    })
}

impl<'t> Forecaster<'t> {
    pub(super) fn new(table: &'t Snapshot) -> Forecaster<'t> {
        Forecaster {
            table,
            populations: RefCell::default(),
        }
    }

    /// Returns the ways of a shape with a body of this size, one for each backend.
    pub(super) fn branches(
        &self,
        shape: &Shape,
        matched: Option<&Matched>,
        body_bytes: u64,
    ) -> Vec<Branch> {
        let Some(matched) = matched else {
            let response = Some(Effect::NoRoute { is_deleted: false });
            return vec![Branch {
                share: 1.0,
                response,
                ..Branch::default()
            }];
        };
        let mut known = Known::of(shape);
        if body_bytes > 0 {
            known.headers.insert(CONTENT_LENGTH, body_bytes.into());
        }
        let request = known.view();
        let listener = Name::new(&shape.listener)
            .ok()
            .and_then(|name| self.table.listeners.get(&name));
        let facts = Facts {
            sent_path: shape.has_dot_segment.then_some("/."),
            has_checked_slash: shape.has_checked_slash,
            body_bytes_max: listener.map_or(shape.body_bytes_max, |listener| {
                listener.spec.body_bytes_max
            }),
            is_connection: shape.transport.stream_kind().is_some(),
            ..Facts::default()
        };
        let response = |decision: &Decision<'_>| self.response(shape, matched, decision);
        let branch = |choice: Choice<'_>| {
            let decisions = choice.usual();
            let (first, fallbacks) = decisions.split_first()?;
            let last = fallbacks.last().unwrap_or(first);
            let url = match (&first.ending, &first.target) {
                (Ending::Redirect(redirect), _) => {
                    location(shape, matched, redirect, request.method)
                }
                (_, Some(target)) => [
                    matched.host_for(Some(target)).unwrap_or(request.host),
                    &matched.path_for(target, request.path),
                ]
                .concat(),
                _ => String::new(),
            };
            let chain = |decision: &Decision<'_>| {
                if first.meets_guards {
                    decision.policies.clone()
                } else {
                    Vec::new()
                }
            };
            Some(Branch {
                share: choice.share,
                service: first.target.map(|target| target.reference.name.clone()),
                chain: chain(last),
                first_chain: chain(first),
                response: response(first),
                has_fallback: !fallbacks.is_empty(),
                if_missing: fallbacks.iter().copied().find_map(response),
                url,
            })
        };
        let choices = matched.resolve_all(&request, &facts).into_iter();
        choices
            .filter(|choice| choice.share > 0.0)
            .filter_map(branch)
            .collect()
    }

    fn response(
        &self,
        shape: &Shape,
        matched: &Matched,
        decision: &Decision<'_>,
    ) -> Option<Effect> {
        if decision.meets_guards
            && let Some(refusal) = self.verdict(shape, &decision.policies)
        {
            return Some(refusal);
        }
        let route = || id(shape, &matched.rule);
        match &decision.ending {
            Ending::Refused(obstacle) => Some(match (&**obstacle, obstacle.service()) {
                (Obstacle::NotFound, _) => Effect::NoRoute { is_deleted: false },
                (_, Some(service)) => Effect::Fails(Kind::Service, service.to_string()),
                _ if obstacle.status().is_server_error() => {
                    Effect::Fails(route().kind, route().name)
                }
                _ => Effect::Rejected(route(), obstacle.status().as_u16()),
            }),
            Ending::Redirect(redirect) => {
                Some(Effect::Redirected(route(), redirect.status_code.as_u16()))
            }
            Ending::Endpoints => {
                let service = decision.target?.service;
                let is_empty = !service.awaits_registry
                    && service
                        .endpoints()
                        .iter()
                        .all(|endpoint| endpoint.weight == 0);
                is_empty.then(|| Effect::NoEndpoints(service.id.name.to_string()))
            }
            Ending::Preflight | Ending::AddsSlash | Ending::Files(_) => None,
        }
    }

    /// Returns the effect of the first guard that stops every request with this shape.
    fn verdict(&self, shape: &Shape, chain: &[AttachedPolicy]) -> Option<Effect> {
        if let Some(missing) = chain.iter().find(|attached| attached.is_missing()) {
            return Some(Effect::Fails(Kind::Policy, missing.name.to_string()));
        }
        let is_connection = shape.transport.stream_kind().is_some();
        let mut steps = Guard::ALL
            .into_iter()
            .flat_map(|guard| chain.iter().map(move |attached| (guard, attached)));
        steps.find_map(|(guard, attached)| {
            let spec = attached.spec()?;
            let status = spec.status(guard)?;
            let name = || attached.name.to_string();
            if is_connection && (guard == Guard::Script || section_for_requests(spec).is_some()) {
                return Some(Effect::Refused(name(), 403));
            }
            let effect = if status.is_success() && !is_connection {
                Effect::Responded
            } else {
                Effect::Refused
            };
            (!self.may_pass(shape, chain, &attached.name, spec, guard))
                .then(|| effect(name(), status.as_u16()))
        })
    }

    fn may_pass(
        &self,
        shape: &Shape,
        chain: &[AttachedPolicy],
        policy: &Name,
        spec: &PolicySpec,
        guard: Guard,
    ) -> bool {
        match guard {
            Guard::Respond => spec
                .respond
                .iter()
                .all(|response| !response.exempt_addresses.is_empty()),
            Guard::Authentication => spec.authentication.iter().all(|methods| {
                // A wrong key is refused, even if none is needed.
                let has_key = methods.api_key.iter().any(|key| {
                    shape.headers.lines().any(|name| key.header == name)
                        && self.table.key_headers(policy).is_empty()
                });
                (!has_key && (methods.anonymous || !methods.exempt_addresses.is_empty()))
                    || self.may_identify(shape, policy, methods)
            }),
            Guard::Access => spec
                .access
                .iter()
                .flatten()
                .any(|rule| self.may_meet(shape, chain, rule)),
            Guard::Addresses | Guard::RateLimit | Guard::ExternalAuth | Guard::Script => true,
        }
    }

    /// Returns true if a policy of `chain` may identify the request's caller.
    pub(super) fn may_be_consumer(&self, shape: &Shape, chain: &[AttachedPolicy]) -> bool {
        chain.iter().any(|attached| {
            let methods = attached
                .spec()
                .and_then(|spec| spec.authentication.as_ref());
            methods.is_some_and(|methods| self.may_identify(shape, &attached.name, methods))
        })
    }

    /// Returns true if the request may have a credential that the policy accepts.
    fn may_identify(&self, shape: &Shape, policy: &Name, methods: &Authentication) -> bool {
        let has_header = |name: &str| shape.may_have(true, name);
        let has_parameter =
            |name: &Option<Box<str>>| name.iter().any(|name| shape.may_have(false, name));
        let has_key = methods.api_key.iter().any(|key| {
            has_header(key.header.as_str())
                || self
                    .table
                    .key_headers(policy)
                    .iter()
                    .any(|name| has_header(name.as_str()))
                || has_parameter(&key.query_param)
        });
        let has_token = methods.jwt.iter().any(|jwt| {
            has_header(jwt.header.as_str())
                || has_parameter(&jwt.query_param)
                || (jwt.cookie.is_some() && has_header("cookie"))
        });
        has_token
            || (has_key && self.population(policy).has_keys)
            || (methods.basic.is_some()
                && has_header("authorization")
                && self.population(policy).has_passwords)
            || (methods.certificate && shape.transport == Transport::MutualHttps)
            || (self.table.login(policy).is_some() && has_header("cookie"))
    }

    /// Returns true if the request may meet a rule of `access`.
    fn may_meet(&self, shape: &Shape, chain: &[AttachedPolicy], rule: &AccessRule) -> bool {
        let is_enabled = |name| {
            self.table
                .consumers()
                .get(name)
                .is_some_and(|consumer| consumer.spec.enabled)
        };
        let has_caller = |attached: &AttachedPolicy| {
            let policy = &attached.name;
            let methods = attached
                .spec()
                .and_then(|spec| spec.authentication.as_ref());
            methods.is_some_and(|methods| {
                let has_claims = !methods.jwt.is_empty() || self.table.login(policy).is_some();
                let has_group = || {
                    rule.groups.is_empty()
                        || rule
                            .groups
                            .iter()
                            .any(|group| self.population(policy).groups.contains(&**group))
                };
                self.may_identify(shape, policy, methods)
                    && (has_claims || (rule.claims.is_empty() && has_group()))
            })
        };
        (rule.methods.is_empty()
            || rule
                .methods
                .iter()
                .any(|method| method.as_str() == shape.method))
            && (rule.consumers.is_empty() || rule.consumers.iter().any(is_enabled))
            && (!rule.needs_caller() || chain.iter().any(has_caller))
    }

    /// Returns the facts about the consumers that a policy can find.
    fn population(&self, policy: &Name) -> Rc<Population<'t>> {
        let namespace = self.table.namespace_of(policy);
        let count = || {
            let all = self.table.consumers();
            let mut population = Population::default();
            for consumer in namespace
                .map_or(all, |prefix| all.of_namespace(prefix))
                .enabled()
            {
                population.has_keys |= !consumer.spec.api_keys.is_empty();
                population.has_passwords |= !consumer.spec.passwords.is_empty();
                population
                    .groups
                    .extend(consumer.spec.groups.iter().map(Box::as_ref));
            }
            Rc::new(population)
        };
        Rc::clone(
            self.populations
                .borrow_mut()
                .entry(namespace)
                .or_insert_with(count),
        )
    }
}

fn location(
    shape: &Shape,
    matched: &Matched,
    redirect: &RequestRedirect,
    method: &Method,
) -> String {
    let headers = HeaderMap::from_iter(header_value(&shape.host).map(|host| (HOST, host)));
    let client = ClientOrigin::of(&headers, shape.transport != Transport::Http);
    let url = matched
        .redirect_url(&client, method, &shape.path, None)
        .flatten();
    url.unwrap_or_else(|| matched.location(redirect, &client, &shape.path, None))
}
