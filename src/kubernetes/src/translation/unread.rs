//! Keeps the targets of guards closed once the Discovery has lost `policies`.
//!
//! The controller can then read neither a RequestPolicy nor its Consumers. The stored policy lists its
//! targets, and is replaced with one that responds with 500, until an administrator deletes it.

use std::rc::Rc;

use raftgate_model::managed::ManagedBy;
use raftgate_model::{Kind, ResourceKey, State};
use serde_json::{Value, json};

use super::Translation;
use super::reader::Reader;
use crate::server::{Id, Object, ObjectKind};

/// The guards that cannot be read.
#[derive(Default)]
pub(super) struct Unread {
    pub(super) objects: Vec<Object>,
    /// The replacement for each of `objects`.
    refusals: Vec<(ResourceKey, Value)>,
}

impl Unread {
    pub(super) fn plan(&self, reader: &Reader<'_>) {
        for (key, spec) in &self.refusals {
            // A missing policy refuses too.
            let _ = reader.plan(key, spec.clone());
        }
    }
}

impl Translation {
    /// Finds the stored guards that cannot be read, at the start and after one has been deleted.
    pub(super) fn follow_unread(&mut self, state: &State) -> Rc<Unread> {
        let is_current = |unread: &&Rc<Unread>| {
            unread
                .refusals
                .iter()
                .all(|(key, _)| state.get(key).is_some())
        };
        if let Some(unread) = self.unread.as_ref().filter(is_current) {
            return Rc::clone(unread);
        }
        let mut unread = Unread::default();
        let stored = state.resources_after(Kind::Policy, None);
        for policy in stored.filter(|_| self.settings.policies.is_none()) {
            let owner = ManagedBy::of(&policy.spec)
                .filter(|owner| owner.discovery == self.settings.discovery);
            let spec: Value = serde_json::from_slice(&policy.spec).unwrap_or_default();
            let Some((owner, targets)) = owner.zip(spec["managedBy"].get("targets")) else {
                continue;
            };
            let mut refusal = json!({"respond": {"statusCode": 500}, "managedBy": owner});
            refusal["managedBy"]["targets"] = targets.clone();
            refusal["managedBy"]["unread"] = true.into();
            if let Some(place) = spec.get("appliesTo") {
                refusal["appliesTo"] = place.clone();
            }
            let id = Id::new(ObjectKind::RequestPolicy, &owner.namespace, &owner.name);
            unread.objects.push(Object::with_targets(id, targets));
            unread.refusals.push((policy.key.clone(), refusal));
        }
        self.dirty.extend(self.footprints.keys().cloned());
        Rc::clone(self.unread.insert(Rc::new(unread)))
    }

    /// Describes the first guard that cannot be read, and the ways out.
    pub(super) fn unread_problem(&self) -> Option<String> {
        let unread = self.unread.as_ref()?;
        let id = &unread.objects.first()?.id;
        let (key, _) = unread.refusals.first()?;
        Some(format!(
            "{id} cannot be read, so its targets get 500 ({} in all); restore `policies` in the \
             Discovery with the chart's value `policies.enabled=true`, or release the guard with \
             `raftgate delete policy {}`",
            unread.objects.len(),
            key.name
        ))
    }
}
