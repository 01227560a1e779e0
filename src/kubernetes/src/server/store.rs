//! The objects as the watches have last reported them. An error never removes one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::{Event, Id, Object, ObjectKind, Scope};

/// The time for which objects are kept if a list lacks more than half of them.
pub(crate) const DELETION_DELAY: Duration = Duration::from_secs(60);

/// A change of one object.
pub(crate) struct Change {
    pub(crate) id: Id,
    /// Whether more than the object's version or our own status has changed.
    pub(crate) is_input: bool,
    /// The Services that an EndpointSlice belongs or belonged to.
    pub(crate) services: Vec<Id>,
    /// The objects that a policy targets or targeted.
    pub(crate) targets: Vec<Id>,
}

#[derive(Default)]
pub(crate) struct Store {
    objects: BTreeMap<Id, Object>,
    /// Each Service, with the name of one of its slices.
    slices: BTreeSet<(Id, String)>,
    /// The policies that target each object.
    policies: BTreeMap<Id, BTreeSet<Id>>,
    /// The watches that have not listed their objects yet.
    unlisted: BTreeSet<Scope>,
    /// The API version of each kind that is installed.
    versions: BTreeMap<ObjectKind, &'static str>,
    /// The objects that a list has lacked, with the time of their deletion.
    missing: BTreeMap<Id, Instant>,
    errors: BTreeMap<Scope, String>,
}

impl Store {
    pub(crate) fn new(scopes: BTreeSet<Scope>) -> Store {
        Store {
            unlisted: scopes,
            ..Store::default()
        }
    }

    pub(crate) fn get(&self, id: &Id) -> Option<&Object> {
        self.objects.get(id)
    }

    /// Returns the objects of a kind in `namespace`, or in all namespaces if that is empty.
    pub(crate) fn all<'a>(
        &'a self,
        kind: ObjectKind,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Object> + use<'a> {
        let from = self
            .objects
            .range(Id::new(kind, namespace, "")..)
            .map(|(_, it)| it);
        let namespace = namespace.to_owned();
        from.take_while(move |it| {
            it.id.kind == kind && (namespace.is_empty() || it.id.namespace == namespace)
        })
    }

    pub(crate) fn slices_of<'a>(&'a self, service: &'a Id) -> impl Iterator<Item = &'a Object> {
        let from = self.slices.range((service.clone(), String::new())..);
        let names = from.take_while(move |(owner, _)| owner == service);
        names.filter_map(|(_, name)| {
            self.get(&Id::new(
                ObjectKind::EndpointSlice,
                &service.namespace,
                name,
            ))
        })
    }

    /// Returns the policies that have `target` in their `targetRefs`.
    pub(crate) fn policies_of(&self, target: &Id) -> impl Iterator<Item = &Object> + use<'_> {
        let ids = self.policies.get(target).into_iter().flatten();
        ids.filter_map(|id| self.get(id))
    }

    /// Returns true once every watch has listed its objects.
    pub(crate) fn is_complete(&self) -> bool {
        self.unlisted.is_empty()
    }

    /// Works like [`Store::is_complete`] for the kinds from which endpoints come.
    pub(crate) fn has_endpoints(&self) -> bool {
        self.unlisted.iter().all(|it| {
            !matches!(
                it.kind,
                ObjectKind::Service | ObjectKind::EndpointSlice | ObjectKind::Node
            )
        })
    }

    pub(crate) fn is_installed(&self, kind: ObjectKind) -> bool {
        self.versions.contains_key(&kind)
    }

    /// Returns the API version in which a kind is read.
    pub(super) fn version(&self, kind: ObjectKind) -> Option<&'static str> {
        self.versions.get(&kind).copied()
    }

    /// Returns the path of an object at the API server.
    pub(crate) fn path(&self, id: &Id) -> String {
        let version = self.versions.get(&id.kind).unwrap_or(&"v1");
        format!("{}/{}", id.kind.path(version, &id.namespace), id.name)
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns the failures of the watches, and the delayed deletions.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        let failure =
            self.errors
                .first_key_value()
                .map(|(scope, error)| match self.errors.len() - 1 {
                    0 => format!("cannot read {scope}: {error}"),
                    more => format!("cannot read {scope} and {more} more: {error}"),
                });
        let missing = self.missing.keys().next().map(|first| {
            format!(
                "the API server no longer lists {} objects, such as {first}; they are kept for a \
                 minute",
                self.missing.len()
            )
        });
        failure.into_iter().chain(missing)
    }

    pub(crate) fn apply(&mut self, event: Event, now: Instant) -> Vec<Change> {
        match event {
            Event::Changed(object) => self
                .set(object.id.clone(), Some(*object))
                .into_iter()
                .collect(),
            Event::Deleted(id) => self.set(id, None).into_iter().collect(),
            Event::Listed(scope, version, objects) => {
                self.unlisted.remove(&scope);
                self.errors.remove(&scope);
                match version {
                    Some(version) => self.versions.insert(scope.kind, version),
                    None => self.versions.remove(&scope.kind),
                };
                self.replace(&scope, objects, now)
            }
            Event::Failed(scope, error) => {
                self.errors.insert(scope, error);
                Vec::new()
            }
            Event::Responded(scope) => {
                self.errors.remove(&scope);
                Vec::new()
            }
        }
    }

    /// Deletes the missing objects whose delay has passed.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Change> {
        let due: Vec<_> = self.missing.extract_if(.., |_, at| *at <= now).collect();
        due.into_iter()
            .filter_map(|(id, _)| self.set(id, None))
            .collect()
    }

    fn replace(&mut self, scope: &Scope, objects: Vec<Object>, now: Instant) -> Vec<Change> {
        let mut gone: BTreeSet<Id> = self
            .all(scope.kind, &scope.namespace)
            .map(|it| it.id.clone())
            .collect();
        let before = gone.len();
        let mut changes = Vec::new();
        for object in objects {
            gone.remove(&object.id);
            changes.extend(self.set(object.id.clone(), Some(object)));
        }
        let is_suspect = 2 * gone.len() > before;
        if is_suspect && gone.iter().any(|id| !self.missing.contains_key(id)) {
            tracing::warn!(%scope, missing = gone.len(), "a list lacks most objects, so they are kept for a minute");
        }
        for id in gone {
            match is_suspect {
                true => drop(self.missing.entry(id).or_insert(now + DELETION_DELAY)),
                false => changes.extend(self.set(id, None)),
            }
        }
        changes
    }

    fn set(&mut self, id: Id, new: Option<Object>) -> Option<Change> {
        self.missing.remove(&id);
        let old = self.objects.remove(&id);
        let is_input = !old
            .as_ref()
            .zip(new.as_ref())
            .is_some_and(|(old, new)| old.has_same_input(new));
        let version =
            |it: &Option<Object>| it.as_ref().map(|it| it.metadata.resource_version.clone());
        let is_changed = is_input || version(&old) != version(&new);
        let mut services = Vec::new();
        if let Some(service) = old.as_ref().and_then(Object::service) {
            self.slices.remove(&(service.clone(), id.name.clone()));
            services.push(service);
        }
        if let Some(service) = new.as_ref().and_then(Object::service) {
            self.slices.insert((service.clone(), id.name.clone()));
            services.push(service);
        }
        let mut targets = Vec::new();
        for (target, _) in old.iter().flat_map(Object::targets) {
            self.policies.get_mut(&target).map(|it| it.remove(&id));
            if self.policies.get(&target).is_some_and(BTreeSet::is_empty) {
                self.policies.remove(&target);
            }
            targets.push(target);
        }
        for (target, _) in new.iter().flat_map(Object::targets) {
            self.policies
                .entry(target.clone())
                .or_default()
                .insert(id.clone());
            targets.push(target);
        }
        self.objects.extend(new.map(|it| (id.clone(), it)));
        is_changed.then_some(Change {
            id,
            is_input,
            services,
            targets,
        })
    }
}
