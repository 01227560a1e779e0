//! Finds the routes that refer to a service or certificate that is about to be deleted, by a scan of all routes.
//!
//! There is no index for this: it would cost time with each change of a route, and memory for each route, for the sake of deletes
//! alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::spec::Filter;
use crate::model::{Kind, Name, ResourceKey};
use crate::table::snapshot::Snapshot;

/// Users of one resource that are named.
const USERS_NAMED_MAX: usize = 3;

/// Who refers to a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    /// The first of them by kind and name, three at most.
    pub named: BTreeSet<ResourceKey>,
    /// How many there are.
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
    /// Who refers to each of `gone`, which are services, certificates, registries and policies, without those whose key is `left_out`. Costs a look at every
    /// reference of every route, where a service is among them.
    pub fn users_of<'g>(
        &self,
        gone: &'g BTreeSet<ResourceKey>,
        left_out: impl Fn(&ResourceKey) -> bool,
    ) -> BTreeMap<&'g ResourceKey, References> {
        let of_kind = |kind| {
            gone.iter()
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
                .filter(|service| !left_out(service) && !service.name.as_str().contains(':'));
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
            if !found.is_empty() && !left_out(&route.key) {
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
            let asked = policy
                .spec
                .external_auth
                .iter()
                .filter_map(|settings| services.get(&settings.service).copied());
            let rules = policy.spec.access.iter().flat_map(|rules| rules.iter());
            let named: BTreeSet<&ResourceKey> = rules
                .flat_map(|rule| &rule.consumers)
                .filter_map(|name| consumers.get(name).copied())
                .chain(asked)
                .collect();
            named
                .into_iter()
                .filter(|_| !left_out(&key))
                .for_each(|gone| users.entry(gone).or_default().add(&key));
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
                .filter(|_| !left_out(&key))
                .for_each(|policy| users.entry(policy).or_default().add(&key));
        }
        let showing = (!certificates.is_empty())
            .then(|| self.services())
            .into_iter()
            .flatten();
        for service in showing {
            let shown = service
                .spec
                .client_certificate()
                .and_then(|name| certificates.get(name));
            let key = ResourceKey::new(Kind::Service, service.id.name.clone());
            if let Some(certificate) = shown.filter(|_| !left_out(&key)) {
                users.entry(certificate).or_default().add(&key);
            }
        }
        users
    }
}
