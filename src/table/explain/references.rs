//! Scans the table for references to a resource that is about to be deleted.
//!
//! There is no reverse index, because it would cost memory for every route and time for every route
//! change, and only deletes would benefit.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::spec::Filter;
use crate::model::{Kind, Name, ResourceKey};
use crate::table::snapshot::Snapshot;

/// The maximum number of referring resources that are listed by name.
const USERS_NAMED_MAX: usize = 3;

/// The resources that refer to a given resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    /// The first three referring resources, ordered by kind and name.
    pub named: BTreeSet<ResourceKey>,
    /// The total number of referring resources.
    pub count: usize,
}

impl References {
    fn add(&mut self, key: &ResourceKey) {
        self.count += 1;
        let is_among_first =
            self.named.len() < USERS_NAMED_MAX || self.named.last().is_some_and(|last| key < last);
        if is_among_first {
            self.named.insert(key.clone());
            if self.named.len() > USERS_NAMED_MAX {
                self.named.pop_last();
            }
        }
    }
}

impl Snapshot {
    /// Returns the references to each resource in `deleted`, ignoring references from resources for
    /// which `is_excluded` returns true.
    ///
    /// `deleted` may contain services, certificates, registries, policies and consumers. If it
    /// contains a service or policy, all routes are scanned.
    pub fn users_of<'g>(
        &self,
        deleted: &'g BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
    ) -> BTreeMap<&'g ResourceKey, References> {
        let of_kind = |kind| {
            deleted
                .iter()
                .filter(move |key| key.kind == kind)
                .map(|key| (&key.name, key))
                .collect()
        };
        let services: BTreeMap<&Name, &ResourceKey> = of_kind(Kind::Service);
        let certificates: BTreeMap<&Name, &ResourceKey> = of_kind(Kind::Certificate);
        let discoveries: BTreeMap<&Name, &ResourceKey> = of_kind(Kind::Discovery);
        let mut users: BTreeMap<&ResourceKey, References> = BTreeMap::new();
        for (name, discovery) in discoveries {
            let services = self
                .discovering
                .of(name)
                .map(|service| ResourceKey::new(Kind::Service, service.clone()));
            let services = services
                .filter(|service| !is_excluded(service) && !service.name.as_str().contains(':'));
            services.for_each(|service| users.entry(discovery).or_default().add(&service));
        }
        let policies: BTreeMap<&Name, &ResourceKey> = of_kind(Kind::Policy);
        let routes = (!services.is_empty() || !policies.is_empty())
            .then(|| self.routes.values())
            .into_iter()
            .flatten();
        for route in routes {
            let rules = route.rules.iter().map(|rule| &rule.rule);
            let mut found: Vec<&ResourceKey> = Vec::new();
            for rule in rules {
                let mirrors = rule.filters.iter().filter_map(|filter| match filter {
                    Filter::RequestMirror(mirror) => Some(&mirror.service),
                    _ => None,
                });
                let named = rule
                    .backend_refs
                    .iter()
                    .map(|backend| &backend.name)
                    .chain(mirrors);
                found.extend(named.filter_map(|name| services.get(name).copied()));
                found.extend(rule.filters.iter().filter_map(|filter| match filter {
                    Filter::Policy(reference) if reference.enabled => {
                        policies.get(&reference.name).copied()
                    }
                    _ => None,
                }));
            }
            found.sort_unstable();
            found.dedup();
            if !found.is_empty() && !is_excluded(&route.key) {
                found
                    .into_iter()
                    .for_each(|key| users.entry(key).or_default().add(&route.key));
            }
        }
        let consumers: BTreeMap<&Name, &ResourceKey> = of_kind(Kind::Consumer);
        for policy in self
            .all_policies()
            .filter(|_| !services.is_empty() || !consumers.is_empty())
        {
            let key = ResourceKey::new(Kind::Policy, policy.name.clone());
            let auth_services = policy
                .spec
                .external_auth
                .iter()
                .filter_map(|settings| services.get(&settings.service).copied());
            let rules = policy.spec.access.iter().flat_map(|rules| rules.iter());
            let named: BTreeSet<&ResourceKey> = rules
                .flat_map(|rule| &rule.consumers)
                .filter_map(|name| consumers.get(name).copied())
                .chain(auth_services)
                .collect();
            named
                .into_iter()
                .filter(|_| !is_excluded(&key))
                .for_each(|deleted| users.entry(deleted).or_default().add(&key));
        }
        for service in (!policies.is_empty())
            .then(|| self.services())
            .into_iter()
            .flatten()
        {
            let key = ResourceKey::new(Kind::Service, service.id.name.clone());
            let named = service
                .spec
                .policies
                .iter()
                .filter_map(|name| policies.get(name).copied());
            named
                .filter(|_| !is_excluded(&key))
                .for_each(|policy| users.entry(policy).or_default().add(&key));
        }
        let tls_clients = (!certificates.is_empty())
            .then(|| self.services())
            .into_iter()
            .flatten();
        for service in tls_clients {
            let client_certificate = service
                .spec
                .client_certificate()
                .and_then(|name| certificates.get(name));
            let key = ResourceKey::new(Kind::Service, service.id.name.clone());
            if let Some(certificate) = client_certificate.filter(|_| !is_excluded(&key)) {
                users.entry(certificate).or_default().add(&key);
            }
        }
        users
    }
}
