//! Finds the endpoints to which a table can send anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftgate_model::spec::{Endpoint, Filter};
use raftgate_model::{Name, Operation, Resource};

use crate::{CompiledRule, Service, Snapshot};

/// A service that can get requests, and whether they can belong to sessions.
type Reached<'t> = (&'t Service, bool);

/// Returns the addresses of a service that can get requests. Sessions also stay at an endpoint without a weight.
fn addresses((service, has_sessions): Reached<'_>) -> impl Iterator<Item = &str> {
    let is_used = move |endpoint: &&Endpoint| {
        endpoint.weight > 0 || (has_sessions && endpoint.priority < Endpoint::UNREADY)
    };
    service
        .endpoints()
        .iter()
        .filter(is_used)
        .map(|endpoint| endpoint.address.as_str())
}

impl Snapshot {
    /// Returns the backends of a rule with their fallbacks, and its mirrors.
    fn reached_by<'t>(&'t self, rule: &'t CompiledRule) -> impl Iterator<Item = Reached<'t>> {
        let has_sessions = rule.rule.session_persistence().is_some();
        let backends = rule
            .rule
            .backend_refs
            .iter()
            .filter(move |backend| backend.weight > 0 || has_sessions);
        let chains = backends
            .filter_map(|backend| self.service(&backend.name))
            .flat_map(|first| self.with_fallbacks(first));
        let mirrors = rule.rule.filters.iter().filter_map(|filter| match filter {
            Filter::RequestMirror(mirror) => Some((&**self.service(&mirror.service)?, false)),
            _ => None,
        });
        chains
            .map(move |service| (service, has_sessions))
            .chain(mirrors)
    }

    /// Returns the authorization services, and the services that scripts may call.
    fn called_services(&self) -> impl Iterator<Item = Reached<'_>> {
        let of_guards = self
            .all_policies()
            .filter_map(|policy| Some(&policy.spec.external_auth.as_ref()?.service));
        let scripts = self
            .policies
            .listed
            .values()
            .filter_map(|policy| policy.spec.script.as_ref());
        let of_scripts =
            scripts.flat_map(|script| script.services.iter().chain(script.service_names.values()));
        of_guards
            .chain(of_scripts)
            .filter_map(|name| Some((&**self.service(name)?, false)))
    }

    /// Returns the service and the address of each endpoint to which this table or one of its trials can send
    /// anything. This reads all routes.
    pub fn endpoints_in_use(&self) -> BTreeSet<(&Name, &str)> {
        let mut used = BTreeSet::new();
        for table in self.with_trials() {
            let rules = table
                .all_rules()
                .chain(table.stream_routes().map(|(_, rule)| rule));
            let reached = rules
                .flat_map(|rule| table.reached_by(rule))
                .chain(table.called_services());
            let distinct = BTreeMap::from_iter(
                reached.map(|reached| ((&reached.0.id.name, reached.1), reached)),
            );
            for ((name, _), reached) in distinct {
                used.extend(addresses(reached).map(|address| (name, address)));
            }
        }
        used
    }

    /// Returns `Some` if a request of `rule` can be sent or mirrored to a service. The value is true if it can
    /// belong to a session there.
    pub fn may_send(&self, rule: &CompiledRule, service: &str) -> Option<bool> {
        let own = self
            .reached_by(rule)
            .filter(|(own, _)| own.id.name.as_str() == service);
        own.map(|(_, has_sessions)| has_sessions).max()
    }

    /// Returns true if a policy of `rule`, on any listener, can call a service. After the guards, only a script
    /// can, or a fallback's own guard.
    pub fn may_call(&self, rule: &CompiledRule, service: &str, is_past_guards: bool) -> bool {
        let reached = Vec::from_iter(self.reached_by(rule).map(|(service, _)| service));
        let has_guards = !is_past_guards
            || reached
                .iter()
                .any(|first| self.with_fallbacks(first).nth(1).is_some());
        let chain = self.attach(rule, &reached, &mut self.policies.of_listeners.values());
        chain.iter().any(|attached| {
            let guard = attached
                .spec()
                .and_then(|spec| spec.external_auth.as_ref())
                .filter(|_| has_guards);
            let scripts = attached
                .spec()
                .and_then(|spec| spec.script.as_ref())
                .into_iter();
            let of_scripts = scripts
                .flat_map(|script| script.services.iter().chain(script.service_names.values()));
            of_scripts
                .chain(guard.map(|guard| &guard.service))
                .any(|name| name.as_str() == service)
        })
    }

    /// Returns the addresses that a request for a service can choose, whether or not anything leads to the service.
    pub fn offered(&self, service: &str, has_sessions: bool) -> BTreeSet<&str> {
        let found = Name::in_effect(service)
            .ok()
            .and_then(|name| self.service(&name));
        let all = found.map(|found| addresses((found, has_sessions)));
        all.into_iter().flatten().collect()
    }

    /// Returns a copy in which the resources that `operations` put are replaced. The copy has no dynamic endpoints
    /// for them, and must not serve requests.
    pub fn with_resources(&self, operations: &[Operation]) -> Snapshot {
        let mut table = self.clone();
        for operation in operations {
            let key = operation.key();
            table.remove(key);
            if let Some(spec) = operation.spec() {
                let revision = self.revision.next();
                table.add(&Resource {
                    key: key.clone(),
                    created_revision: revision,
                    revision,
                    updated_at: Default::default(),
                    spec: spec.clone(),
                });
            }
        }
        table
    }

    /// Returns the version of `service` in this table, if a request that `former` has prepared for the service can
    /// also be sent to that version's endpoints.
    pub fn successor_of(&self, service: &Service) -> Option<&Arc<Service>> {
        let name = &service.id.name;
        let table = self.table_of(&service.id);
        let newer = table.service(name)?;

        let is_same = newer.id == service.id
            && newer.spec.protocol == service.spec.protocol
            && newer.spec.tls == service.spec.tls
            && newer.spec.policies == service.spec.policies
            && newer.spec.credentials == service.spec.credentials
            && newer.spec.alt_names == service.spec.alt_names
            && newer.spec.proxy_protocol == service.spec.proxy_protocol;
        is_same.then_some(newer)
    }
}
