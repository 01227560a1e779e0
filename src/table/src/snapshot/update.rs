//! Adds, replaces and removes the resources of a snapshot that is not shared yet.

use std::sync::{Arc, OnceLock};

use imbl::{OrdMap, OrdSet};
use raftgate_model::{Kind, Resource, ResourceKey, State};

use super::Snapshot;
use crate::compile::{Compilation, Compiled, PARALLEL_MIN, compile, run_in_parallel};
use crate::guards::Guards;
use crate::index::Index;
use crate::index::by_key::Routes;
use crate::index::rule::CompiledRoute;
use crate::shared_endpoints::SharedEndpoints;
use crate::unreadable::closed_listener;

impl Snapshot {
    /// Rebuilds the guard index if a service or a listener has gained its first guard.
    fn refresh_guards(&mut self) {
        if !self.guards.is_stale() {
            return;
        }
        let services = self
            .services
            .values()
            .filter(|it| self.may_add_policies(it));
        let mut guards = Guards::new(services, self.policies.guard_listeners());
        for route in self.routes.values() {
            guards.insert(route);
        }
        for route in self.detached.routes.values() {
            guards.count_hosts(route, true);
        }
        self.guards = guards;
    }

    /// Compares the endpoints again, unless no service and no source of identity headers has changed.
    fn refresh_shared_endpoints(&mut self, previous: &Snapshot) {
        let is_unchanged = || {
            self.services.len() == previous.services.len()
                && self
                    .services
                    .difference(&previous.services)
                    .next()
                    .is_none()
                && self.policies.shares_identities_with(&previous.policies)
                && self.guards.shares_identities_with(&previous.guards)
        };
        self.shared_endpoints = if !self.has_identity_headers() {
            SharedEndpoints::default()
        } else if is_unchanged() {
            previous.shared_endpoints.clone()
        } else {
            SharedEndpoints::of(self)
        };
    }

    /// Completes a snapshot for `state` that follows `previous`.
    pub(super) fn stamp(mut self, state: &State, previous: &Snapshot) -> Snapshot {
        self.refresh_guards();
        self.refresh_shared_endpoints(previous);
        self.acme.follow(state.status(), &self.keyring);
        self.login_key.follow(state.status(), &self.keyring);
        self.purges.follow(state.status());
        let blocks = previous.blocks.following(previous.status(), state.status());
        self.blocks = blocks.map_or_else(|| Arc::clone(&previous.blocks), Arc::new);
        self.teams = self.teams.following(state.access());
        self.is_upgraded = state.is_upgraded();
        self.revision = state.revision();
        self.digest = state.digest();
        self.source = state.only_resources();
        self.published_at = OnceLock::new();
        self.trial_tables = Vec::new();
        self
    }

    /// Replaces everything that a trial has not `changed` with the equal values of `current`. The
    /// proxy compares them by address, and would otherwise rebuild its state whenever the table switches.
    pub(crate) fn share_unchanged(&mut self, current: &Snapshot, changed: &[ResourceKey]) {
        let own_services = std::mem::replace(&mut self.services, current.services.clone());
        let own_policies = std::mem::replace(&mut self.policies, current.policies.clone());
        for ResourceKey { kind, name } in changed {
            match (*kind, own_services.get(name), own_policies.get(name)) {
                (Kind::Service, Some(own), _) => self.services.insert(Arc::clone(own)),
                (Kind::Service, None, _) => _ = self.services.remove(name),
                (_, _, Some(own)) => self.policies.insert(Arc::clone(own)),
                (_, _, None) => self.policies.remove(name),
            }
        }
        self.certificates = current.certificates.clone();
        self.acme = current.acme.clone();
    }

    pub(crate) fn add(&mut self, resource: &Resource) {
        if let Some(route) = self.insert_compiled(resource, compile(resource, &self.keyring)) {
            self.add_route(route);
        }
    }

    /// Stores a compiled resource. A route is not stored but returned, so that the caller can index
    /// it.
    pub(super) fn insert_compiled(
        &mut self,
        resource: &Resource,
        compilation: Compilation,
    ) -> Option<Arc<CompiledRoute>> {
        let (compiled, reason) = compilation;
        if let Some(reason) = reason {
            self.not_compiled.insert(resource.key.clone(), reason);
        }
        match compiled {
            Compiled::Route(route) => return Some(route),
            Compiled::Service(service) => {
                self.service_indexes.insert(&service);
                if self.may_add_policies(&service) {
                    self.guards.note_service(&service);
                }

                self.services.insert(service);
            }
            Compiled::Certificate(own, request) => {
                own.into_iter().for_each(|it| self.certificates.insert(it));
                request
                    .into_iter()
                    .for_each(|it| self.acme.insert_request(it));
            }
            Compiled::AcmeIssuer(issuer) => {
                self.acme.issuers.insert(issuer.name.clone(), issuer);
            }
            Compiled::Discovery => {
                self.registries
                    .discoveries
                    .insert(resource.key.name.clone());
            }
            Compiled::Policy(policy) => {
                self.policies.insert(Arc::clone(&policy));
                if !policy.spec.listeners.is_empty() && policy.spec.has_guard() {
                    self.guards.note_listener_guard();
                }
            }
            Compiled::Consumer(consumer, found_by, expiries) => {
                self.consumers.remove(&consumer.name);
                self.consumers.set_expiries(&consumer.name, expiries);

                self.consumers.insert(consumer, found_by);
            }
            Compiled::Listener(name, listener) => {
                self.listeners.insert(name, listener);
            }
            Compiled::Detached(route) => {
                self.guards.count_hosts(&route, true);
                self.detached.insert(route);
            }
            Compiled::Stream(route) => self.streams.insert(&route),
            Compiled::Nothing => {}
        }
        None
    }

    pub(crate) fn add_route(&mut self, route: Arc<CompiledRoute>) {
        self.pattern_count += route.pattern_count();
        self.conflicts.enter(&route, self.routes.values());
        self.index_route(&route);
        self.routes.insert(route);
    }

    /// Replaces a resource. Replacing a route without changing its claims does not affect other
    /// routes.
    pub(super) fn replace(&mut self, resource: &Resource) {
        let old = self.routes.get(&resource.key).cloned();
        let mut compilation = compile(resource, &self.keyring);
        if let (Some(old), (Compiled::Route(new), None)) = (old, &mut compilation)
            && new.claims_same(&old)
        {
            Arc::get_mut(new)
                .into_iter()
                .for_each(|new| new.share_scope(&old));
            self.not_compiled.remove(&resource.key);
            self.pattern_count = self.pattern_count - old.pattern_count() + new.pattern_count();
            self.conflicts.swap(&old, new);
            self.reindex_route(&old, new);
            self.routes.insert(Arc::clone(new));
            return;
        }
        self.remove(&resource.key);
        if let Some(route) = self.insert_compiled(resource, compilation) {
            self.add_route(route);
        }
    }

    /// Replaces a route in the index.
    fn reindex_route(&mut self, old: &CompiledRoute, new: &CompiledRoute) {
        if new.has_same_positions(old) {
            self.guards.remove(old);
            self.guards.insert(new);
            return new
                .candidates()
                .for_each(|candidate| self.index.replace(&candidate));
        }
        self.unindex_route(old);
        self.index_route(new);
    }

    /// Adds all routes to a snapshot that has none. This is faster than adding them one by one.
    pub(crate) fn fill(&mut self, routes: Vec<Arc<CompiledRoute>>) {
        // Conflicts are possible only if there is a gRPC route.
        if routes.iter().any(|route| route.key.kind.is_grpc()) {
            for (entered, route) in routes.iter().enumerate() {
                self.conflicts.enter(route, routes[..entered].iter());
            }
        }
        let (index, (by_key, bound, pattern_count)) = run_in_parallel(
            routes.len() >= PARALLEL_MIN,
            || Index::of(routes.iter().flat_map(|route| route.candidates())),
            || {
                let mut bound: OrdMap<String, OrdSet<ResourceKey>> = OrdMap::new();
                for (listener, key) in routes.iter().flat_map(|route| route.bindings()) {
                    bound.entry(listener.to_owned()).or_default().insert(key);
                }
                let pattern_count = routes.iter().map(|route| route.pattern_count()).sum();
                (Routes::of(routes.iter().cloned()), bound, pattern_count)
            },
        );
        for route in &routes {
            self.guards.insert(route);
        }
        self.index = index;
        self.routes = by_key;
        self.bound = bound;
        self.pattern_count = pattern_count;
    }

    fn index_route(&mut self, route: &CompiledRoute) {
        route
            .candidates()
            .for_each(|candidate| self.index.insert(candidate));
        self.guards.insert(route);
        for (listener, key) in route.bindings() {
            self.bound
                .entry(listener.to_owned())
                .or_default()
                .insert(key);
        }
    }

    fn unindex_route(&mut self, route: &CompiledRoute) {
        route
            .candidates()
            .for_each(|candidate| self.index.remove(&candidate));
        self.guards.remove(route);
        route
            .bindings()
            .for_each(|(listener, key)| self.unbind(listener, &key));
    }

    pub(crate) fn remove(&mut self, key: &ResourceKey) {
        self.not_compiled.remove(key);
        match key.kind {
            kind if kind.is_route() => {
                if let Some(route) = self.routes.remove(key) {
                    self.pattern_count -= route.pattern_count();
                    self.conflicts.leave(&route);
                    self.unindex_route(&route);
                } else if let Some(route) = self.detached.remove(key) {
                    self.guards.count_hosts(&route, false);
                }
            }
            Kind::Service => {
                if let Some(service) = self.services.remove(&key.name) {
                    self.service_indexes.remove(&service);
                }
            }
            Kind::Certificate => {
                self.certificates.remove(&key.name);
                self.acme.remove_request(&key.name);
            }
            Kind::AcmeIssuer => {
                self.acme.issuers.remove(&key.name);
            }
            Kind::Discovery => {
                self.registries.discoveries.remove(&key.name);
            }
            Kind::Policy => self.policies.remove(&key.name),
            Kind::Consumer => self.consumers.remove(&key.name),
            Kind::Listener => {
                self.listeners.remove(&key.name);
                self.listeners.remove(&closed_listener(&key.name));
            }
            kind if kind.is_stream_route() => self.streams.remove(key),
            _ => {}
        }
    }

    fn unbind(&mut self, listener: &str, route: &ResourceKey) {
        let Some(routes) = self.bound.get_mut(listener) else {
            return;
        };
        routes.remove(route);
        if routes.is_empty() {
            self.bound.remove(listener);
        }
    }
}
