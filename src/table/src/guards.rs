//! An index of the rules that may have guards, so that requests for hosts without such rules can
//! skip the bypass search.
//!
//! A guard is a policy section that can refuse a request. Rules refer to policies only by name, so
//! this index assumes that a rule may have a guard if it names a policy or a service with policies.

use std::hash::Hash;
use std::ops::ControlFlow;
use std::sync::Arc;

use imbl::OrdSet;
use raftgate_model::Name;
use raftgate_model::folding::{Folding, lower_case};
use raftgate_model::spec::{PathMatch, PathMatchType};

use super::attachments::references;
use super::identity_templates::IdentityTemplates;
use super::index::hosts::Hosts;
use super::index::key::{TextMap, text_map};
use super::index::rule::{Candidate, CompiledRoute, CompiledRule, Service};
use super::index::{Index, IndexPosition};

/// The rules in a snapshot that may have a guard. Cloning takes O(1) time.
#[derive(Debug, Clone)]
pub struct Guards {
    /// The services that have policies. The set may include services whose policies have since been
    /// removed.
    services: OrdSet<Name>,
    /// Whether a listener's policy has or had a guard, which then applies to every rule.
    covers_all_rules: bool,
    /// Whether `services` or `covers_all_rules` is out of date, in which case all routes must be
    /// re-indexed.
    is_stale: bool,
    /// The host patterns whose rules may have different guards.
    hosts: Hosts,
    /// The host patterns whose gRPC rules may have guards.
    call_hosts: Hosts,
    /// Copies of guarded rules, indexed by their folded paths. A rule is copied only if folding
    /// changes its path.
    pub(super) folded_rules: Index,
    /// The number of rules that name each (service, policy) pair.
    policies_of_services: TextMap<(Name, Name), usize>,
    pub(super) identity_templates: IdentityTemplates,
}

impl Guards {
    /// Creates an index for the `services` that may have policies.
    pub(super) fn new<'s>(
        services: impl Iterator<Item = &'s Arc<Service>>,
        covers_all_rules: bool,
    ) -> Guards {
        Guards {
            services: services.map(|service| service.id.name.clone()).collect(),
            covers_all_rules,
            is_stale: false,
            hosts: Hosts::default(),
            call_hosts: Hosts::default(),
            folded_rules: Index::default(),
            policies_of_services: text_map(),
            identity_templates: IdentityTemplates::default(),
        }
    }

    /// Returns true if the index must be rebuilt before the snapshot is used.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Records a service that may have policies.
    pub(super) fn note_service(&mut self, service: &Service) {
        self.is_stale |= !self.services.contains(&service.id.name);
    }

    pub(super) fn note_listener_guard(&mut self) {
        self.is_stale |= !self.covers_all_rules;
    }

    /// Returns true if the rules that match a request for `host` may have different guards.
    pub fn cover(&self, host: &str) -> bool {
        self.hosts
            .levels(host, &mut |_| ControlFlow::Break(()))
            .is_break()
    }

    /// Returns true if any rule may have a guard of its own.
    pub(super) fn has_references(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns true if a gRPC rule for `host` may have a guard.
    pub(super) fn cover_calls(&self, host: &str) -> bool {
        self.call_hosts
            .levels(host, &mut |_| ControlFlow::Break(()))
            .is_break()
    }

    /// Counts the hosts of a route's guarded rules, or reverses that.
    pub(super) fn count_hosts(&mut self, route: &CompiledRoute, is_added: bool) {
        for candidate in self.guarded(route) {
            let position = IndexPosition::of(&candidate);
            let of_calls = candidate.rule.is_grpc.then_some(&mut self.call_hosts);
            for hosts in of_calls.into_iter().chain([&mut self.hosts]) {
                if is_added {
                    hosts.count(position.host, position.host_hash, &position);
                } else {
                    hosts.discount(position.host, position.host_hash, &position);
                }
            }
        }
    }

    /// Returns true if any rule names `policy` and sends requests to `service`.
    pub(super) fn protect(&self, service: &Name, policy: &Name) -> bool {
        self.policies_of_services
            .contains_key(&(service.clone(), policy.clone()))
    }

    /// Returns true if no rule with policies or identity templates has changed since `other` was cloned.
    pub(super) fn shares_identities_with(&self, other: &Guards) -> bool {
        self.policies_of_services
            .ptr_eq(&other.policies_of_services)
            && self
                .identity_templates
                .is_clone_of(&other.identity_templates)
    }

    /// Returns true if a service may have policies.
    pub fn has_service(&self, name: &Name) -> bool {
        self.services.contains(name)
    }

    /// Adds a route.
    pub(super) fn insert(&mut self, route: &CompiledRoute) {
        self.identity_templates.insert(route);
        self.count_hosts(route, true);
        for candidate in self.folded(route) {
            self.folded_rules.insert(candidate);
        }
        for pair in service_policy_pairs(route) {
            *self.policies_of_services.entry(pair).or_default() += 1;
        }
    }

    /// Removes a previously inserted route.
    pub(super) fn remove(&mut self, route: &CompiledRoute) {
        self.identity_templates.remove(route);
        self.count_hosts(route, false);
        for candidate in self.folded(route) {
            self.folded_rules.remove(&candidate);
        }
        for pair in service_policy_pairs(route) {
            decrement(&mut self.policies_of_services, &pair);
        }
    }

    /// Returns true if the rule has policies of its own, or is unreadable and so might have some.
    pub fn may_have_guards(&self, rule: &CompiledRule) -> bool {
        let has_guarded_service = || {
            rule.rule
                .backend_refs
                .iter()
                .any(|backend| self.services.contains(&backend.name))
        };
        rule.has_policies || rule.is_unservable || has_guarded_service()
    }

    fn guarded(&self, route: &CompiledRoute) -> Vec<Candidate> {
        let rules = route.rules.iter().filter(|rule| self.may_have_guards(rule));
        rules.flat_map(Candidate::all_of).collect()
    }

    fn folded(&self, route: &CompiledRoute) -> Vec<Candidate> {
        let rules = route
            .rules
            .iter()
            .filter(|rule| self.covers_all_rules || self.may_have_guards(rule));
        rules.flat_map(|rule| folded_candidates(rule)).collect()
    }
}

fn service_policy_pairs(route: &CompiledRoute) -> impl Iterator<Item = (Name, Name)> {
    route
        .rules
        .iter()
        .filter(|rule| rule.has_policies)
        .flat_map(|rule| {
            references(rule).flat_map(|(_, policy)| {
                rule.rule
                    .backend_refs
                    .iter()
                    .map(|backend| (backend.name.clone(), policy.name.clone()))
            })
        })
}

fn decrement<K: Hash + Eq + Clone>(counts: &mut TextMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => {
            counts.remove(key);
        }
    }
}

/// For each match whose path is changed by folding, returns a candidate that uses the folded path.
pub(super) fn folded_candidates(rule: &CompiledRule) -> Vec<Candidate> {
    let paths: Vec<Option<PathMatch>> = rule
        .rule
        .matches
        .iter()
        .map(|route_match| folded_path(&route_match.path))
        .collect();
    if paths.iter().all(Option::is_none) {
        return Vec::new();
    }
    let mut matches = rule.rule.matches.to_vec();
    for (route_match, path) in matches.iter_mut().zip(&paths) {
        if let Some(path) = path {
            route_match.path = path.clone();
        }
    }
    let mut copy = rule.clone();
    copy.rule.matches = matches.into();
    let copy = Arc::new(copy);
    Candidate::all_of(&copy)
        .filter(|candidate| paths[usize::from(candidate.match_index)].is_some())
        .collect()
}

fn folded_path(path: &PathMatch) -> Option<PathMatch> {
    if path.match_type == PathMatchType::RegularExpression {
        let pattern = path.pattern.as_ref()?.ignoring_case()?;
        return Some(PathMatch {
            pattern: Some(Arc::new(pattern)),
            ..path.clone()
        });
    }
    let folded = Folding::ALL.apply(&path.value);
    let lower = lower_case(&folded);
    (*lower != *path.value).then(|| PathMatch {
        match_type: path.match_type,
        value: lower.as_ref().into(),
        pattern: None,
    })
}
