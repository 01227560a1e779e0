//! The indexes of services, and the chains that their fallbacks form.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use raftgate_model::Name;

use super::endpoints::DiscoveringServices;
use super::{CompiledRule, MonitoredServices, Service, Snapshot};

/// The maximum number of services that one request passes. It also ends a cycle.
pub const FALLBACK_CHAIN_MAX: usize = 4;

/// The services that have certain settings. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct ServiceIndexes {
    /// The services that have each service as their fallback.
    fronts: OrdMap<Name, OrdSet<Name>>,
    pub(super) monitored: MonitoredServices,
    pub(super) discovering: DiscoveringServices,
    /// The services with `slowStart`.
    pub(super) slowly_starting: OrdSet<Name>,
    /// The services with `waitForEndpoint`.
    waiting: OrdSet<Name>,
    /// The zone of each address, for the services with `preferZone`.
    pub(super) zones: OrdMap<Name, Arc<BTreeMap<String, String>>>,
}

impl ServiceIndexes {
    pub(super) fn insert(&mut self, service: &Arc<Service>) {
        let name = &service.id.name;
        let spec = &service.spec;
        self.monitored.set(service);
        self.discovering.add(service);
        self.slowly_starting
            .extend(spec.slow_start().map(|_| name.clone()));
        if let Some(fallback) = spec.fallback_service() {
            self.fronts
                .entry(fallback.clone())
                .or_default()
                .insert(name.clone());
        }
        self.zones.extend(
            spec.zones
                .clone()
                .map(|zones| (name.clone(), Arc::new(zones))),
        );
        self.waiting
            .extend(spec.wait_for_endpoint.map(|_| name.clone()));
    }

    pub(super) fn remove(&mut self, service: &Service) {
        let name = &service.id.name;
        self.monitored.remove(name);
        self.discovering.remove(service);
        self.slowly_starting.remove(name);
        self.zones.remove(name);
        self.waiting.remove(name);
        if let Some(fallback) = service.spec.fallback_service() {
            let rest = self
                .fronts
                .remove(fallback)
                .unwrap_or_default()
                .without(name);
            self.fronts
                .extend((!rest.is_empty()).then(|| (fallback.clone(), rest)));
        }
    }
}

impl Snapshot {
    /// Returns true if any service has `waitForEndpoint`.
    #[inline]
    pub fn has_waiting_services(&self) -> bool {
        !self.service_indexes.waiting.is_empty()
    }

    /// Returns the zone of each address, for the services with `preferZone`.
    pub fn zones(&self) -> &OrdMap<Name, Arc<BTreeMap<String, String>>> {
        &self.service_indexes.zones
    }

    /// Returns true if a backend of the rule has `grpcWeb`.
    pub fn translates_grpc_web(&self, rule: &CompiledRule) -> bool {
        let mut all = rule
            .rule
            .backend_refs
            .iter()
            .filter_map(|backend| self.service(&backend.name));
        all.any(|service| service.spec.translates_grpc_web)
    }

    /// Returns true if the requests for a service may meet policies that their rule does not name.
    pub(super) fn may_add_policies(&self, service: &Service) -> bool {
        !service.spec.policies.is_empty() || service.spec.fallback_service().is_some()
    }

    /// Returns a service and those to which it can pass a request, in order.
    pub fn with_fallbacks<'a>(&'a self, first: &'a Service) -> impl Iterator<Item = &'a Service> {
        let next = |service: &&Service| {
            let name = service.spec.fallback_service()?;
            self.service(name).map(|it| &**it)
        };
        std::iter::successors(Some(first), next).take(FALLBACK_CHAIN_MAX)
    }

    /// Returns true if `test` accepts the service or one that can pass requests to it.
    pub(super) fn any_front(&self, name: &Name, test: &dyn Fn(&Name) -> bool) -> bool {
        test(name) || self.fronts_of(name).into_iter().any(test)
    }

    /// Returns the services that can pass requests to a service.
    pub fn fronts_of<'a>(&'a self, name: &Name) -> Vec<&'a Name> {
        let direct = |name: &Name| self.service_indexes.fronts.get(name).into_iter().flatten();
        let mut fronts: Vec<&Name> = direct(name).collect();
        // Each service has one fallback, so only a cycle through `name` repeats a service.
        let mut index = 0;
        while let Some(&front) = fronts.get(index) {
            fronts.extend(direct(front).filter(|_| front != name));
            index += 1;
        }
        fronts
    }
}
