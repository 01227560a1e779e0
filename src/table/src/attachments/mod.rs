//! Stores policies and determines which of them apply to a request.
//!
//! A rule refers to its policies by name, and they are looked up for each request. Changing a
//! policy therefore does not touch any rule, however many refer to it. The lookup uses the snapshot
//! that matched the request.

use std::sync::Arc;

use http::HeaderName;
use imbl::{OrdMap, OrdSet};
use raftgate_model::spec::{
    Filter, KeySource, Place, PolicyRef, PolicySpec, QuotaSettings, Script,
};
use raftgate_model::{Name, Revision};

use super::identity_templates::identity_headers;
use super::index::rule::{CompiledRule, Service};
use super::namespaces::Namespaces;
use super::request::Matched;
use super::snapshot::Snapshot;

/// A policy, as of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The policy's name.
    pub name: Name,
    /// The revision that created the policy.
    pub created_revision: Revision,
    /// The policy's settings.
    pub spec: PolicySpec,
}

/// The value of [`AttachedPolicy::switched_off_by`] for a request outside the policy's `appliesTo`.
pub(crate) const OUTSIDE_PLACE: Option<usize> = Some(usize::MAX);

/// The place where a policy is attached. Variants closer to the rule come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attachment {
    /// The rule's filter with this index.
    Rule(usize),
    /// The route's `policies` field.
    Route,
    /// The service's `policies` field.
    Service,
    /// The policy's own `listeners` field.
    Listener,
}

/// A policy that is attached to a request's rule, route, service or listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedPolicy {
    /// The policy's name.
    pub name: Name,
    /// The place where the policy is attached. If it is attached in several places, this is the one
    /// closest to the rule.
    pub from: Attachment,
    /// The index of the rule's filter that disables the policy, if any.
    pub switched_off_by: Option<usize>,
    /// The policy, or `None` if it does not exist or this node cannot parse it.
    pub policy: Option<Arc<Policy>>,
}

impl AttachedPolicy {
    /// Returns the policy's spec, or `None` if the policy is disabled for this rule or globally, or
    /// is missing ([`AttachedPolicy::is_missing`]).
    pub fn spec(&self) -> Option<&PolicySpec> {
        let policy = self
            .policy
            .as_ref()
            .filter(|_| self.switched_off_by.is_none())?;
        Some(&policy.spec).filter(|spec| spec.enabled)
    }

    /// Returns true if the request is outside the policy's `appliesTo`.
    pub fn is_outside(&self) -> bool {
        self.switched_off_by == OUTSIDE_PLACE
    }

    /// Returns true if the policy should apply but does not exist or cannot be parsed.
    pub fn is_missing(&self) -> bool {
        self.policy.is_none() && self.switched_off_by.is_none()
    }
}

/// All policies of a snapshot. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct Policies {
    by_name: OrdMap<Name, Arc<Policy>>,
    /// The policies that attach themselves to listeners.
    pub(crate) of_listeners: OrdMap<Name, Arc<Policy>>,
    /// The policies that have identity headers.
    identifying: OrdMap<Name, Arc<Policy>>,
    /// The policies that have a script, `telemetry` or `allowedHosts`, which must be found without a visit to all.
    pub(super) listed: OrdMap<Name, Arc<Policy>>,
    /// The policies that have `appliesTo`.
    pub placed: OrdSet<Name>,
    /// The policies that have a login.
    pub(super) logins: OrdSet<Name>,
    /// The headers in which each policy's templates or login name the caller.
    templates: OrdMap<Name, Vec<HeaderName>>,
    /// The headers from which each policy reads credentials, if their names do not show that.
    unusual_credentials: OrdMap<Name, Vec<HeaderName>>,
    /// The number of policies with an `authentication` section.
    authenticating: usize,
    /// The number of policies with a body limit.
    limiting: usize,
    pub(super) quotas: OrdMap<Name, Arc<QuotaSettings>>,
    pub(super) namespaces: Namespaces,
}

impl Policies {
    /// Returns true if no policy with identity headers has changed since `other` was cloned.
    pub(super) fn shares_identities_with(&self, other: &Policies) -> bool {
        self.identifying.ptr_eq(&other.identifying) && self.templates.ptr_eq(&other.templates)
    }

    pub(super) fn insert(&mut self, policy: Arc<Policy>) {
        self.remove(&policy.name);
        let credentials = telemetry::unusual_credentials(&policy.spec);
        if !credentials.is_empty() {
            self.unusual_credentials
                .insert(policy.name.clone(), credentials);
        }
        let spec = &policy.spec;
        let mut headers = Vec::from_iter(spec.filters.iter().flat_map(identity_headers).cloned());
        if let Some(login) = &spec.login {
            self.logins.insert(policy.name.clone());
            headers.extend(
                login
                    .tokens
                    .claim_headers
                    .iter()
                    .map(|(name, _)| name.clone()),
            );
        }
        self.templates
            .extend((!headers.is_empty()).then(|| (policy.name.clone(), headers)));
        self.placed
            .extend(spec.place.as_ref().map(|_| policy.name.clone()));
        self.quotas
            .extend(spec.quota.clone().map(|quota| (policy.name.clone(), quota)));
        self.limiting += usize::from(spec.body_bytes_max.is_some());
        if let Some(prefix) = &spec.namespace {
            self.namespaces.add_policy(prefix, &policy.name);
        }
        if spec.script.is_some() || spec.telemetry.is_some() || spec.allowed_hosts.is_some() {
            self.listed.insert(policy.name.clone(), Arc::clone(&policy));
        }
        self.authenticating += usize::from(policy.spec.authentication.is_some());
        if !policy.spec.listeners.is_empty() {
            self.of_listeners
                .insert(policy.name.clone(), Arc::clone(&policy));
        }
        if policy.identity_headers().next().is_some() {
            self.identifying
                .insert(policy.name.clone(), Arc::clone(&policy));
        }
        self.by_name.insert(policy.name.clone(), policy);
    }

    pub(super) fn remove(&mut self, name: &Name) {
        let Some(policy) = self.by_name.remove(name) else {
            return;
        };
        self.authenticating -= usize::from(policy.spec.authentication.is_some());
        self.of_listeners.remove(name);
        self.identifying.remove(name);
        self.listed.remove(name);
        self.limiting -= usize::from(policy.spec.body_bytes_max.is_some());
        if let Some(prefix) = &policy.spec.namespace {
            self.namespaces.remove_policy(prefix);
        }
        self.templates.remove(name);
        self.unusual_credentials.remove(name);
        self.logins.remove(name);
        self.placed.remove(name);
        self.quotas.remove(name);
    }

    pub fn guard_listeners(&self) -> bool {
        self.of_listeners
            .values()
            .any(|policy| policy.spec.has_guard())
    }

    pub(super) fn get(&self, name: &Name) -> Option<&Arc<Policy>> {
        self.by_name.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }
}

impl Snapshot {
    /// Returns the policy with the given name.
    pub fn policy(&self, name: &Name) -> Option<&Arc<Policy>> {
        self.policies.get(name)
    }

    /// Returns the spec of a policy.
    pub fn policy_spec(&self, name: &Name) -> Option<&PolicySpec> {
        Some(&self.policy(name)?.spec)
    }

    /// Returns the rules of all HTTP routes, including the generated ones.
    pub fn all_rules(&self) -> impl Iterator<Item = &Arc<CompiledRule>> {
        self.routes.values().flat_map(|route| &route.rules)
    }

    /// Returns false if only a listener can attach policies to the rule.
    pub fn may_have_own_guard(&self, rule: &CompiledRule) -> bool {
        self.guards.may_have_guards(rule)
    }

    /// Returns all policies, ordered by name.
    pub fn all_policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.policies.by_name.values()
    }

    /// Returns the key sources of all JWT issuers that policies name.
    pub fn token_issuers(&self) -> impl Iterator<Item = &KeySource> {
        let methods = self
            .policies
            .by_name
            .values()
            .filter_map(|policy| policy.spec.authentication.as_ref());
        methods
            .flat_map(|authentication| &authentication.jwt)
            .chain(self.logins().map(|(_, login)| &login.tokens))
            .map(|method| &method.keys)
    }

    /// Returns the lowest limit that the policies of `chain` have for a request's body.
    #[inline]
    pub fn body_limit(&self, chain: &[AttachedPolicy]) -> Option<u64> {
        let limits = chain.iter().filter_map(|it| it.spec()?.body_bytes_max);
        (self.policies.limiting > 0).then(|| limits.min())?
    }

    /// Returns true if a policy has a script, whether or not it is enabled.
    pub fn has_script(&self, policy: &Name) -> bool {
        self.policy_spec(policy)
            .is_some_and(|it| it.script.is_some())
    }

    /// Returns the scripts of `chain` in the order in which they see a request. Those of the service
    /// come last, so that no other script sees a credential that they set.
    pub fn scripts<'c>(
        &self,
        chain: &'c [AttachedPolicy],
    ) -> Vec<(&'c AttachedPolicy, &'c Arc<Script>)> {
        let scripts = chain
            .iter()
            .filter_map(|it| Some((it, it.spec().and_then(|spec| spec.script.as_ref())?)));
        let mut scripts = Vec::from_iter(scripts);
        scripts.sort_by_key(|(attached, _)| match attached.from {
            Attachment::Listener => 0,
            Attachment::Route => 1,
            Attachment::Rule(_) => 2,
            Attachment::Service => 3,
        });
        scripts
    }

    /// Returns true if the policy applies and has a guard, or is missing and so fails closed.
    pub fn can_refuse(&self, attached: &AttachedPolicy) -> bool {
        attached.is_missing() || attached.spec().is_some_and(PolicySpec::has_guard)
    }

    /// Returns the field `apiKey.headers` of a policy.
    pub fn key_headers(&self, policy: &Name) -> &[HeaderName] {
        self.policy_spec(policy)
            .map_or(&[], |spec| &spec.key_headers)
    }

    /// Returns the field `appliesTo` of a policy.
    pub fn place_of(&self, policy: &Name) -> Option<&Place> {
        self.policy_spec(policy)?.place.as_ref()
    }

    /// Returns false if the table has no policy, and no rule names one.
    pub fn may_have_guards(&self) -> bool {
        !self.policies.by_name.is_empty() || self.guards.has_references()
    }

    /// Returns the listeners that routes and policies name.
    pub fn named_listeners(&self) -> impl Iterator<Item = &str> {
        let of_policies = self
            .policies
            .of_listeners
            .values()
            .flat_map(|policy| &policy.spec.listeners);
        self.bound.keys().chain(of_policies).map(String::as_str)
    }

    /// Returns true if any policy has `appliesTo`.
    #[inline]
    pub fn has_places(&self) -> bool {
        !self.policies.placed.is_empty()
    }

    /// Returns true if the rule, its route or one of its services can refuse a request.
    #[cold]
    pub(super) fn has_own_guard(&self, rule: &CompiledRule, listener: &str) -> bool {
        let is_guard = |policy: &AttachedPolicy| {
            policy.from != Attachment::Listener && self.can_refuse(policy)
        };
        rule.is_unservable
            || self
                .policy_chains(rule, listener)
                .iter()
                .flatten()
                .any(is_guard)
    }

    /// Returns true if a policy with a guard names `listener`, or a route is bound to it.
    pub fn has_own_rules(&self, listener: &str) -> bool {
        let is_own_guard = |policy: &Arc<Policy>| {
            policy.spec.enabled
                && policy.spec.listeners.iter().any(|name| name == listener)
                && policy.spec.has_guard()
        };
        self.bound_to(listener).next().is_some()
            || self.listener_policies(listener).any(is_own_guard)
    }

    /// Returns the policies that have identity headers and are named by any rule for `service`.
    ///
    /// All of them are relevant because the service trusts these headers and cannot see which rule
    /// a request matched.
    pub(crate) fn identity_policies<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Arc<Policy>> {
        let policies = self.policies.identifying.values();
        policies.filter(|policy| self.precedes(&policy.name, service))
    }

    /// Returns a rule's policies, as one chain for each service that receives a share of the
    /// requests.
    pub fn policy_chains(&self, rule: &CompiledRule, listener: &str) -> Vec<Vec<AttachedPolicy>> {
        let backends = rule
            .rule
            .backend_refs
            .iter()
            // Existing sessions also reach a backend without a weight.
            .filter(|backend| backend.weight > 0 || rule.rule.session_persistence().is_some());
        let services = backends.filter_map(|backend| self.service(&backend.name));
        let chains: Vec<_> = services
            .flat_map(|first| {
                let passed: Vec<_> = self.with_fallbacks(first).collect();
                (1..=passed.len())
                    .map(move |count| self.policy_chain_through(rule, listener, &passed[..count]))
            })
            .collect();
        if chains.is_empty() {
            vec![self.policy_chain(rule, listener, None)]
        } else {
            chains
        }
    }

    /// Returns the policies that attach themselves to `listener`.
    pub fn listener_policies<'a>(
        &'a self,
        listener: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Policy>> {
        let policies = self.policies.of_listeners.values();
        policies.filter(move |policy| policy.spec.holds_for_listener(listener))
    }

    /// Returns the distinct policies of a rule for one listener and service.
    pub fn policy_chain(
        &self,
        rule: &CompiledRule,
        listener: &str,
        service: Option<&Service>,
    ) -> Vec<AttachedPolicy> {
        self.policy_chain_through(rule, listener, service.as_slice())
    }

    /// Works like [`Snapshot::policy_chain`] for a request that passes several services.
    fn policy_chain_through(
        &self,
        rule: &CompiledRule,
        listener: &str,
        services: &[&Service],
    ) -> Vec<AttachedPolicy> {
        self.attach(rule, services, &mut self.listener_policies(listener))
    }

    /// Returns the distinct policies of a rule, its services and its listener, regardless of `appliesTo`.
    pub(crate) fn attach(
        &self,
        rule: &CompiledRule,
        services: &[&Service],
        of_listener: &mut dyn Iterator<Item = &Arc<Policy>>,
    ) -> Vec<AttachedPolicy> {
        let mut attached: Vec<AttachedPolicy> = Vec::new();
        let switches = switched_off(rule);
        let mut add = |name: &Name, policy: Option<&Arc<Policy>>, from: Attachment| {
            if attached.iter().all(|present| present.name != *name) {
                let switched_off_by = switches
                    .iter()
                    .find(|(off, _)| *off == name)
                    .map(|(_, filter)| *filter);
                let policy = policy.cloned();
                attached.push(AttachedPolicy {
                    name: name.clone(),
                    from,
                    switched_off_by,
                    policy,
                });
            }
        };
        for (filter, reference) in references(rule).filter(|(_, reference)| reference.enabled) {
            let of_route = reference.is_of_route.then_some(Attachment::Route);
            add(
                &reference.name,
                self.policy(&reference.name),
                of_route.unwrap_or(Attachment::Rule(filter)),
            );
        }
        services
            .iter()
            .flat_map(|service| &service.spec.policies)
            .for_each(|name| add(name, self.policy(name), Attachment::Service));
        of_listener.for_each(|policy| add(&policy.name, Some(policy), Attachment::Listener));
        attached
    }
}

impl Matched {
    /// Returns true if [`Matched::policies`] may return any policy for the rule, its route or a
    /// listener.
    pub fn has_policies(&self) -> bool {
        self.rule.has_policies || !self.snapshot.policies.of_listeners.is_empty()
    }

    /// Returns the distinct policies for a request that arrived on `listener` and goes to
    /// `service`. Policies attached closer to the rule come first. `appliesTo` is not considered.
    pub fn policies(&self, listener: &str, service: Option<&Service>) -> Vec<AttachedPolicy> {
        self.snapshot.policy_chain(&self.rule, listener, service)
    }
}

/// Returns the policies that a rule and its route name, with the index of each filter.
pub fn references(rule: &CompiledRule) -> impl Iterator<Item = (usize, &PolicyRef)> {
    rule.rule
        .filters
        .iter()
        .enumerate()
        .filter_map(|(index, filter)| match filter {
            Filter::Policy(reference) => Some((index, reference)),
            _ => None,
        })
}

fn switched_off(rule: &CompiledRule) -> Vec<(&Name, usize)> {
    references(rule)
        .filter(|(_, reference)| !reference.enabled)
        .map(|(index, reference)| (&reference.name, index))
        .collect()
}

mod identity;
mod telemetry;
#[cfg(test)]
mod tests;
