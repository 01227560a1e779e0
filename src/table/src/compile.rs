//! Compiles resources into rules, services and the other parts of a snapshot.
//!
//! A document that this node cannot parse, such as one from a later version, is never dropped
//! silently. It is reported, and [`unreadable`] replaces it.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use raftgate_identity::secrets::Keyring;
use raftgate_model::kinds::RouteReader;
use raftgate_model::managed::ManagedBy;
use raftgate_model::parallel::in_parts;
use raftgate_model::refusal::is_refusal;
use raftgate_model::spec::{
    Document, Expiries, FieldError, Filter, Parsed, PolicyRef, RouteSpec, Rule, expiries,
    parse_acme_issuer, parse_consumer, parse_listener, parse_policy, parse_service,
    parse_stream_route,
};
use raftgate_model::trial::TrialId;
use raftgate_model::{Kind, Name, Resource, Revision, managed};
use raftgate_observe::KnownBug;
use serde_json::Value;
use smol_str::SmolStr;

use super::acme::{Issuer, Request};
use super::attachments::Policy;
use super::certificate::Certificate;
use super::certificates::compile_certificate;
use super::consumers::{Consumer, FoundBy};
use super::generated::set_backends;
use super::index::key::ANY_HOST;
use super::index::rule::{CompiledRoute, CompiledRule, Scope, Service, ServiceId, UsualCounter};
use super::listeners::ListenerResource;
use super::policy_secrets::{open_credentials, open_policy_secrets, open_signing_keys};
use super::unreadable;

/// A compiled resource.
#[derive(Debug)]
pub(super) enum Compiled {
    Route(Arc<CompiledRoute>),
    Service(Arc<Service>),
    /// The chain that a `Certificate` contains, and the certificate that it requests.
    Certificate(Option<Certificate>, Option<Arc<Request>>),
    AcmeIssuer(Arc<Issuer>),
    /// A valid `Discovery` resource. Only the node that watches the registry uses its content.
    Discovery,
    Policy(Arc<Policy>),
    Consumer(Arc<Consumer>, FoundBy, Expiries),
    /// A listener, and the name by which routes can use it.
    Listener(Name, Arc<ListenerResource>),
    Stream(Arc<CompiledRoute>),
    /// A route that serves no request, and is stored only for its guards.
    Detached(Arc<CompiledRoute>),
    Nothing,
}

/// The minimum number of resources for which compilation uses all cores. Compilation accounts for
/// most of the startup time.
pub(super) const PARALLEL_MIN: usize = 1_000;

/// A compiled resource, and the error if all or part of it failed to compile.
pub(super) type Compilation = (Compiled, Option<Arc<str>>);

/// Compiles `resources` and returns the results in the same order.
pub(super) fn compile_all<'a>(
    resources: &[&'a Resource],
    keyring: &Keyring,
) -> Vec<(&'a Resource, Compilation)> {
    let compile_these = |resources: &[&'a Resource]| -> Vec<(&'a Resource, Compilation)> {
        resources
            .iter()
            .map(|resource| (*resource, compile(resource, keyring)))
            .collect()
    };
    if resources.len() < PARALLEL_MIN {
        return compile_these(resources);
    }
    in_parts(resources, compile_these)
        .into_iter()
        .flatten()
        .collect()
}

/// Runs two closures, in parallel if `is_large` indicates that the work justifies an extra thread.
pub(super) fn run_in_parallel<A, B: Send>(
    is_large: bool,
    one: impl FnOnce() -> A,
    other: impl FnOnce() -> B + Send,
) -> (A, B) {
    if !is_large {
        return (one(), other());
    }
    thread::scope(|scope| {
        let other = scope.spawn(other);
        (
            one(),
            other.join().unwrap_or_else(|panic| resume_unwind(panic)),
        )
    })
}

/// Compiles a resource, using `keyring` to decrypt its secrets.
pub(super) fn compile(resource: &Resource, keyring: &Keyring) -> Compilation {
    if let Kind::Unknown(code) = resource.key.kind {
        return (
            Compiled::Nothing,
            Some(format!("kind {code} is not known to this version").into()),
        );
    }
    if let Some(read) = resource.key.kind.route_reader() {
        KnownBug::crash_on_poison("compiling", resource.key.name.as_str());
        return match compile_any_route(resource, read) {
            (Compiled::Route(route), reason) if managed::is_detached(&resource.spec) => {
                (Compiled::Detached(route), reason)
            }
            compilation => compilation,
        };
    }
    let document: Value = match serde_json::from_slice(&resource.spec) {
        Ok(document) => document,
        Err(error) => return not_json(&error),
    };
    match resource.key.kind {
        Kind::Service => match parse_service(&document) {
            Ok(parsed) => {
                let mut spec = parsed.spec;
                let reason = open_credentials(&resource.key.name, &mut spec, keyring).err();
                if let Some(credentials) = &spec.credentials {
                    credentials.add_to_check(&mut spec.health_check);
                }
                // A trial's version has its own pools, health and breaker.
                let trial = TrialId::of_revision(resource.revision);
                let id = ServiceId {
                    name: resource.key.name.clone(),
                    created_revision: trial.map_or(resource.created_revision, TrialId::revision),
                };
                (
                    Compiled::Service(Arc::new(Service {
                        id,
                        spec,
                        all_endpoints: None,
                        held: Box::default(),
                        awaits_registry: false,
                    })),
                    reason.map(Arc::from),
                )
            }
            Err(errors) => unreadable::replace(resource, &errors),
        },
        Kind::Certificate => compile_certificate(resource, &document, keyring),
        Kind::AcmeIssuer => match parse_acme_issuer(&document) {
            Ok(parsed) => {
                let issuer = Issuer::new(resource.key.name.clone(), resource.revision, parsed.spec);
                (Compiled::AcmeIssuer(Arc::new(issuer)), None)
            }
            Err(errors) => unreadable::replace(resource, &errors),
        },
        Kind::Discovery => match (Kind::Discovery.info().validate)(&document) {
            Ok(_) => (Compiled::Discovery, None),
            Err(errors) => unreadable::replace(resource, &errors),
        },
        Kind::Policy => match parse_policy(&document) {
            Ok(mut parsed) => {
                let reason =
                    open_policy_secrets(&resource.key.name, &mut parsed.spec, keyring).err();
                let spec = parsed.spec;
                let policy = Policy {
                    name: resource.key.name.clone(),
                    created_revision: resource.created_revision,
                    spec,
                };
                (Compiled::Policy(Arc::new(policy)), reason.map(Arc::from))
            }
            Err(errors) => unreadable::replace(resource, &errors),
        },
        Kind::Consumer => match parse_consumer(&document) {
            Ok(parsed) => {
                let name = resource.key.name.clone();
                let mut spec = parsed.spec;
                let reason = open_signing_keys(&name, &mut spec.signing_keys, keyring)
                    .err()
                    .map(Arc::from);
                let created_revision = resource.created_revision;
                let found_by = match ManagedBy::of(&resource.spec).and_then(|it| it.confinement()) {
                    Some(prefix) => FoundBy::Namespace(prefix),
                    None if document.get("managedBy").is_some() => FoundBy::Name,
                    None => FoundBy::Cluster,
                };
                (
                    Compiled::Consumer(
                        Arc::new(Consumer {
                            name,
                            created_revision,
                            spec,
                        }),
                        found_by,
                        expiries(&document),
                    ),
                    reason,
                )
            }
            Err(errors) => unreadable::replace(resource, &errors),
        },
        Kind::Listener => match parse_listener(&document) {
            Ok(Parsed { spec, .. }) => {
                let created_revision = resource.created_revision;
                (
                    Compiled::Listener(
                        resource.key.name.clone(),
                        Arc::new(ListenerResource {
                            created_revision,
                            spec,
                        }),
                    ),
                    None,
                )
            }
            Err(errors) => unreadable::replace(resource, &errors),
        },
        kind if kind.is_stream_route() => match parse_stream_route(kind, &(&document).into()) {
            Ok(parsed) => (
                Compiled::Stream(Arc::new(compile_route(resource, parsed.spec))),
                None,
            ),
            Err(errors) => unreadable::replace(resource, &errors),
        },
        kind => (
            Compiled::Nothing,
            Some(format!("this version cannot compile a {kind}").into()),
        ),
    }
}

fn not_json(error: &serde_json::Error) -> Compilation {
    (
        Compiled::Nothing,
        Some(format!("the document is not valid JSON: {error}").into()),
    )
}

fn compile_any_route(resource: &Resource, read: RouteReader) -> Compilation {
    let document: Document<'_> = match serde_json::from_slice(&resource.spec) {
        Ok(document) => document,
        Err(error) => return not_json(&error),
    };
    match read(&document) {
        Ok(mut parsed) => {
            set_backends(resource, &mut parsed.spec);
            (
                Compiled::Route(Arc::new(compile_route(resource, parsed.spec))),
                None,
            )
        }
        Err(errors) => unreadable::replace(resource, &errors),
    }
}

/// Compiles a route from its parsed spec.
pub(super) fn compile_route(resource: &Resource, spec: RouteSpec) -> CompiledRoute {
    let owner = ManagedBy::of(&resource.spec);
    let scope = Arc::new(Scope {
        is_managed: owner.is_some(),
        is_of_ingress: owner.is_some_and(|owner| owner.kind == "Ingress"),
        ..scope(spec.hostnames, spec.listeners, None)
    });
    let policies = spec.policies;
    let age = managed::age(resource);
    let rules = spec
        .rules
        .into_iter()
        .map(|rule| with_policies(rule, &policies))
        .zip(0..);
    let rules = rules.map(|(mut rule, index): (Rule, u32)| {
        for filter in &mut rule.filters {
            let Filter::SessionPersistence(session) = filter else {
                continue;
            };
            let name = rule
                .name
                .as_ref()
                .map_or(index.to_string(), ToString::to_string);
            session.name_cookie(&resource.key.name, &name);
        }
        compiled_rule(resource, age, index, rule, &scope)
    });
    CompiledRoute {
        key: resource.key.clone(),
        rules: rules.collect(),
    }
}

/// Appends the route's policies to the rule's filters. Most routes have no policies, so a separate
/// field would waste memory.
fn with_policies(mut rule: Rule, policies: &[Name]) -> Rule {
    if !policies.is_empty() {
        let of_route = policies.iter().map(|name| PolicyRef {
            name: name.clone(),
            enabled: true,
            is_of_route: true,
        });
        rule.filters = rule
            .filters
            .into_iter()
            .chain(of_route.map(Filter::Policy))
            .collect();
    }
    rule
}

pub(super) fn scope(
    mut hostnames: Vec<String>,
    listeners: Vec<String>,
    error: Option<&str>,
) -> Scope {
    if hostnames.is_empty() {
        hostnames.push(ANY_HOST.to_owned());
    }
    hostnames.sort();
    hostnames.dedup();
    let hostnames = hostnames.into_iter().map(SmolStr::from).collect();
    let listeners = listeners.into_iter().map(String::into_boxed_str).collect();
    Scope {
        hostnames,
        listeners,
        error: error.map(|text| Box::new(text.into())),
        is_of_ingress: false,
        is_managed: false,
    }
}

pub(super) fn compiled_rule(
    resource: &Resource,
    age: Revision,
    rule_index: u32,
    rule: Rule,
    scope: &Arc<Scope>,
) -> Arc<CompiledRule> {
    let has_policies = rule
        .filters
        .iter()
        .any(|filter| matches!(filter, Filter::Policy(_)));
    let is_unreadable = scope.error.is_some();
    let is_unservable = is_unreadable || is_refusal(&rule);
    Arc::new(CompiledRule {
        route: resource.key.name.clone(),
        created_revision: age,
        rule_index,
        rule,
        is_unservable,
        has_policies,
        is_grpc: resource.key.kind.is_grpc(),
        scope: Arc::clone(scope),
        recorded: Default::default(),
        usual_counter: UsualCounter::default(),
    })
}

/// Joins a document's errors into one line.
pub(super) fn reason(errors: &[FieldError]) -> String {
    let list: Vec<String> = errors
        .iter()
        .map(|error| format!("{}: {}", error.path, error.message))
        .collect();
    list.join("; ")
}
