//! Keeps the reports of policies and consumers, and finds the objects that use each policy.

use std::collections::BTreeSet;
use std::rc::Rc;

use raftgate_model::ResourceKey;

use super::{Effects, ObjectReport, Translation, Unit, Use, is_parent, remove_from};
use crate::server::{Id, ObjectKind};

impl Translation {
    /// Returns the uses of a policy.
    pub(crate) fn uses_of(&self, policy: &Id) -> impl Iterator<Item = &Use> {
        self.uses.get(policy).into_iter().flat_map(|it| it.keys())
    }

    /// Returns the RequestPolicies that are attached to a route, a Gateway or a ListenerSet itself.
    pub(crate) fn policies_of(&self, target: &Id) -> BTreeSet<&Id> {
        let unit = match is_parent(target.kind) {
            true => Unit::Gateways,
            false => Unit::Route(Rc::new(target.clone())),
        };
        let uses = self
            .footprints
            .get(&unit)
            .into_iter()
            .flat_map(|it| &it.uses);
        let own = uses.filter(|it| {
            it.target == *target
                && it.fault.is_none()
                && it.policy.kind == ObjectKind::RequestPolicy
        });
        own.map(|it| &it.policy).collect()
    }

    /// Returns the uses of RequestPolicies that a route gets from other objects.
    pub(crate) fn inherited_by(&self, route: &Id) -> impl Iterator<Item = &Use> {
        let footprint = self.footprints.get(&Unit::Route(Rc::new(route.clone())));
        let uses = footprint.into_iter().flat_map(|footprint| &footprint.uses);
        uses.filter(move |usage| {
            usage.target != *route && usage.policy.kind == ObjectKind::RequestPolicy
        })
    }

    /// Returns the resources that must be served before a policy applies to all of its requests.
    pub(crate) fn enforcing(&self, policy: &Id) -> Vec<ResourceKey> {
        let users = self
            .uses
            .get(policy)
            .into_iter()
            .flat_map(|it| it.values().flatten());
        let of_user = |unit: &Unit| match unit {
            Unit::Ingress(id) => self.resources_of(id),
            _ => self
                .footprints
                .get(unit)
                .map(|it| it.resources.clone())
                .unwrap_or_default(),
        };
        users
            .flat_map(of_user)
            .chain(self.resources_of(policy))
            .collect()
    }

    pub(super) fn set_object(&mut self, id: &Id, new: Option<ObjectReport>, effects: &mut Effects) {
        effects.objects.insert(id.clone());
        let summary =
            |it: &ObjectReport| (it.is_enabled, it.accepted.clone().map(|it| it.map(drop)));
        if self.objects.get(id).map(summary) != new.as_ref().map(summary) {
            effects
                .objects
                .extend(self.uses_of(id).map(|it| it.target.clone()));
            for user in self
                .uses
                .get(id)
                .into_iter()
                .flat_map(|uses| uses.values().flatten())
            {
                if let Unit::Route(route) = user {
                    effects.objects.insert(Id::clone(route));
                }
            }
        }
        match new {
            Some(report) => drop(self.objects.insert(id.clone(), report)),
            None => {
                self.objects.remove(id);
                self.admissions.forget(id);
            }
        }
    }

    /// Replaces the uses of a unit. Call this before its footprint is replaced.
    pub(super) fn set_uses(&mut self, unit: &Unit, new: &[Use], effects: &mut Effects) {
        let old = self.footprints.get(unit).map(|it| &it.uses[..]);
        let mut mark = |usage: &Use| {
            effects
                .objects
                .extend([usage.policy.clone(), usage.target.clone()])
        };
        for usage in old
            .into_iter()
            .flatten()
            .filter(|it| new.binary_search(it).is_err())
        {
            if let Some(all) = self.uses.get_mut(&usage.policy) {
                remove_from(all, usage.clone(), unit);
                if !all.contains_key(usage) {
                    mark(usage);
                }
                if all.is_empty() {
                    self.uses.remove(&usage.policy);
                }
            }
        }
        for usage in new {
            let all = self.uses.entry(usage.policy.clone()).or_default();
            let users = all.entry(usage.clone()).or_default();
            // A new route has its Gateway's policies from the start, so their status stays true.
            let matters = users.is_empty() || old.is_some();
            if users.insert(unit.clone()) && matters {
                mark(usage);
            }
        }
    }
}
