//! Compares the guards and the backends of two decisions.

use std::collections::HashSet;

use raftgate_model::Name;
use raftgate_model::spec::Guard;

use super::{Decision, Facts, Target};
use crate::attachments::references;
use crate::{AttachedPolicy, Matched, RequestView, Service, Snapshot};

fn has_name(policies: &[AttachedPolicy], name: &Name) -> bool {
    policies.iter().any(|attached| attached.name == *name)
}

impl Snapshot {
    /// Returns true if a policy has this guard.
    pub fn protects(&self, attached: &AttachedPolicy, guard: Guard) -> bool {
        attached
            .spec()
            .is_some_and(|sections| sections.protects(guard))
    }

    /// Returns true if the requests for two services can reach the same files or endpoints.
    pub fn is_same_backend(&self, one: &Service, other: &Service) -> bool {
        fn directory(service: &Service) -> Option<(&Name, &String)> {
            let files = service.spec.files.as_ref()?;
            Some((&files.root, &files.path))
        }

        // One Kubernetes Service may offer its methods on a port for each protocol.
        let parts = if one.spec.protocol == other.spec.protocol {
            2
        } else {
            1
        };
        let discovered = |service: &Service| {
            let discovery = service.spec.discovery.as_ref()?;
            let (name, port) = discovery.service.as_deref()?.split_once(':')?;
            Some((discovery.source.clone(), [name, port][..parts].join(":")))
        };
        let shares_endpoint = || {
            let addresses: HashSet<_> = one
                .endpoints()
                .iter()
                .map(|endpoint| &endpoint.address)
                .collect();
            other
                .endpoints()
                .iter()
                .any(|endpoint| addresses.contains(&endpoint.address))
        };
        one.id == other.id
            || directory(one).is_some_and(|own| Some(own) == directory(other))
            || discovered(one).is_some_and(|own| Some(own) == discovered(other))
            || shares_endpoint()
    }

    /// Returns true if `policies` keep every client out, so that no guard matters.
    pub fn stops_all(policies: &[AttachedPolicy]) -> bool {
        let mut responses = policies
            .iter()
            .filter_map(|attached| attached.spec()?.respond.as_ref());
        policies.iter().any(AttachedPolicy::is_missing)
            || responses.any(|response| response.exempt_addresses.is_empty())
    }
}

impl Matched {
    /// Returns true if a filter of the rule switches a policy off.
    pub(crate) fn is_exempt_from(&self, policy: &Name) -> bool {
        references(&self.rule).any(|(_, reference)| !reference.enabled && reference.name == *policy)
    }

    /// Returns a policy of `wanted` with a guard that `own` lacks, unless the rule is exempt from it, or
    /// has another guard of the same kind. A rate limit does not count.
    pub fn skipped_guard(&self, own: &[AttachedPolicy], wanted: &[AttachedPolicy]) -> Option<Name> {
        let table = &self.snapshot;
        let is_replaced = |guard| {
            own.iter().any(|attached| {
                !has_name(wanted, &attached.name) && table.protects(attached, guard)
            })
        };
        let is_skipped = |attached: &&AttachedPolicy| {
            let is_lacking = |guard| {
                guard != Guard::RateLimit && table.protects(attached, guard) && !is_replaced(guard)
            };
            let applies = own
                .iter()
                .any(|own| own.name == attached.name && !own.is_outside());
            !applies
                && !self.is_exempt_from(&attached.name)
                && (attached.is_missing() || Guard::ALL.into_iter().any(is_lacking))
        };
        wanted
            .iter()
            .find(is_skipped)
            .map(|attached| attached.name.clone())
    }

    /// Returns a policy with which `other` would guard the backend that `own` reaches without it.
    pub fn way_around(
        &self,
        own: &Decision<'_>,
        other: &Matched,
        request: &RequestView<'_>,
    ) -> Option<Name> {
        let table = &self.snapshot;
        let reached = own
            .reached()
            .filter(|_| !Snapshot::stops_all(&own.policies))?;
        // A backend without a weight counts, because a rollout starts with one.
        other.rule.rule.backend_refs.iter().find_map(|reference| {
            let mut services = table
                .with_fallbacks(table.service(&reference.name)?)
                .enumerate();
            let (passed, same) =
                services.find(|(_, service)| table.is_same_backend(service, reached.service))?;
            let target = Target {
                reference,
                service: table.service(&same.id.name)?,
                passed,
                ..reached
            };
            let wanted = other.policies_for(request, &Facts::default(), Some(&target));
            self.skipped_guard(&own.policies, &wanted)
        })
    }
}
