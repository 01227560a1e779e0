//! Translates objects into resources, and into the facts for their status.
//!
//! Each route is translated alone, and all Gateways together, because they compete for ports. A
//! translation reads only through a [`Reader`], which records its inputs. [`Translation`] repeats
//! it when one of those changes, so a change costs the same with 5 routes as with 5,000.

mod admissions;
mod attachments;
mod backends;
mod budget;
mod certificates;
mod fields;
mod gateways;
mod ingresses;
mod listeners;
mod objects;
mod own_objects;
mod parameters;
mod ports;
mod reader;
mod routes;
mod rules;
mod service_policies;
mod services;
#[cfg(test)]
mod tests;
mod unread;
mod uses;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use raftgate_model::{ResourceKey, State};

use self::admissions::Admissions;
pub(crate) use self::admissions::{AdmittedSpec, Job};
pub(crate) use self::attachments::{ANNOTATION, Use};
pub(crate) use self::backends::PolicyReport;
use self::budget::Expressions;
use self::certificates::Sealed;
pub(crate) use self::gateways::{Gateways, Parent};
pub(crate) use self::ingresses::{Ingresses, class_id};
pub(crate) use self::listeners::Listener;
pub(crate) use self::own_objects::ObjectReport;
pub(crate) use self::ports::Ports;
pub(crate) use self::reader::{Checked, Fault, Settings, digest, validated};
use self::reader::{Input, Reader, Resources};
pub(crate) use self::routes::{DETACHED, RouteReport};
pub(crate) use self::services::{CLUSTER_LABEL, service_id, slice_id};

use self::unread::Unread;
use crate::server::{Change, Defaults, Id, ObjectKind, Store};

/// The part that is translated at a time. A unit depends only on those before it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    /// The guards that cannot be read.
    Unread,
    /// A RequestPolicy, a BackendPolicy or a Consumer.
    Object(Rc<Id>),
    Gateways,
    Route(Rc<Id>),
    IngressListeners,
    Ingress(Rc<Id>),
    Host(Rc<str>),
    Secret(Rc<Id>),
}

/// The inputs and the resources of a unit.
#[derive(Default)]
struct Footprint {
    inputs: Vec<Input>,
    resources: Vec<ResourceKey>,
    uses: Vec<Use>,
}

/// The effects of [`Translation::run`].
#[derive(Default)]
pub(crate) struct Effects {
    /// Each changed resource, with its planned spec before and after.
    pub(crate) resources: Vec<(ResourceKey, Option<Bytes>, Option<Bytes>)>,
    /// The objects whose status or content may have to be written.
    pub(crate) objects: BTreeSet<Id>,
}

/// The translation of all objects.
pub(crate) struct Translation {
    pub(crate) settings: Settings,
    pub(crate) ports: Ports,
    pub(crate) gateways: Gateways,
    /// The Gateways that are no longer ours, although they exist.
    pub(crate) dropped: BTreeSet<Id>,
    pub(crate) routes: BTreeMap<Rc<Id>, RouteReport>,
    pub(crate) ingresses: Ingresses,
    pub(crate) objects: BTreeMap<Id, ObjectReport>,
    admissions: Admissions,
    unread: Option<Rc<Unread>>,
    /// The uses of each RequestPolicy and BackendPolicy, with the units that have them.
    uses: BTreeMap<Id, BTreeMap<Use, BTreeSet<Unit>>>,
    /// The planned resources, each with the number of units that need it.
    resources: BTreeMap<ResourceKey, (Bytes, usize)>,
    /// The number of routes of each listener, by its parent and name.
    attached: BTreeMap<(Id, String), usize>,
    /// The routes that use each BackendTLSPolicy.
    policy_users: BTreeMap<Id, BTreeSet<Rc<Id>>>,
    /// The routes that have a rule that is not served.
    incomplete: BTreeSet<Rc<Id>>,
    expressions: Expressions,
    defaults: Rc<Defaults>,
    /// Whether the cluster's upgrade was complete at the last translation.
    is_upgraded: bool,
    sealed: Sealed,
    footprints: BTreeMap<Unit, Footprint>,
    readers: BTreeMap<Input, BTreeSet<Unit>>,
    dirty: BTreeSet<Unit>,
}

impl Translation {
    pub(crate) fn new(settings: Settings, ports: Ports) -> Translation {
        Translation {
            settings,
            ports,
            gateways: Gateways::default(),
            dropped: BTreeSet::new(),
            routes: BTreeMap::new(),
            ingresses: Ingresses::default(),
            objects: BTreeMap::new(),
            admissions: Admissions::default(),
            unread: None,
            uses: BTreeMap::new(),
            resources: BTreeMap::new(),
            attached: BTreeMap::new(),
            policy_users: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            expressions: Expressions::default(),
            defaults: Rc::default(),
            is_upgraded: false,
            sealed: Sealed::default(),
            footprints: BTreeMap::new(),
            readers: BTreeMap::new(),
            dirty: BTreeSet::from([Unit::Unread, Unit::Gateways, Unit::IngressListeners]),
        }
    }

    pub(crate) fn planned(&self, key: &ResourceKey) -> Option<&Bytes> {
        self.resources.get(key).map(|(spec, _)| spec)
    }

    /// Returns the resources that a route, an Ingress, a policy or a consumer needs.
    pub(crate) fn resources_of(&self, id: &Id) -> Vec<ResourceKey> {
        let hosts = self.ingresses.hosts_of(id).map(|it| Unit::Host(it.into()));
        let id = Rc::new(id.clone());
        let units = hosts.chain([Unit::Route(Rc::clone(&id)), Unit::Object(id)]);
        units
            .filter_map(|it| self.footprints.get(&it))
            .flat_map(|it| it.resources.iter().cloned())
            .collect()
    }

    pub(crate) fn attached(&self, parent: &Id, listener: &str) -> usize {
        self.attached
            .get(&(parent.clone(), listener.to_owned()))
            .copied()
            .unwrap_or(0)
    }

    /// Returns the report of a BackendTLSPolicy for each Gateway whose routes use it.
    pub(crate) fn policy(&self, id: &Id) -> BTreeMap<&Id, &PolicyReport> {
        let users = self
            .policy_users
            .get(id)
            .into_iter()
            .flatten()
            .filter_map(|it| self.routes.get(it));
        let reports = users.filter_map(|route| Some((&route.gateways, route.policies.get(id)?)));
        reports
            .flat_map(|(gateways, report)| gateways.iter().map(move |it| (it, report)))
            .collect()
    }

    /// Notes a change of an object, and of the endpoints and policies that it provides to others.
    pub(crate) fn note_change(&mut self, change: &Change) {
        self.note_object(&change.id);
        change
            .services
            .iter()
            .for_each(|it| self.note(&Input::Pods(it.clone())));
        change
            .targets
            .iter()
            .for_each(|it| self.note(&Input::Policies(it.clone())));
    }

    pub(crate) fn note_object(&mut self, id: &Id) {
        let unit: Option<fn(Rc<Id>) -> Unit> = match id.kind {
            ObjectKind::Ingress => Some(Unit::Ingress),
            kind if kind.route().is_some() => Some(Unit::Route),
            kind => kind.own_type().and(Some(Unit::Object)),
        };
        self.dirty
            .extend(unit.map(|unit| unit(Rc::new(id.clone()))));
        self.note(&Input::Object(id.clone()));
        self.note(&Input::All(id.kind, id.namespace.clone()));
        self.note(&Input::All(id.kind, String::new()));
    }

    /// Returns the next check that must run on another thread, unless one is running.
    pub(crate) fn start_job(&mut self) -> Option<Job> {
        self.admissions.start()
    }

    /// Stores the result of that check.
    pub(crate) fn finish_job(&mut self, result: AdmittedSpec) {
        let object = self.admissions.finish(result);
        self.dirty
            .extend(object.map(|id| Unit::Object(Rc::new(id))));
    }

    /// Notes a change of a resource that the controller does not own.
    pub(crate) fn note_resource(&mut self, key: &ResourceKey) {
        self.note(&Input::Resource(key.clone()));
    }

    /// Notes that the cluster has a new key for secrets.
    pub(crate) fn note_key(&mut self) {
        self.sealed = Sealed::default();
        self.dirty.extend([Unit::Gateways, Unit::IngressListeners]);
        self.dirty.extend(self.ingresses.secrets());
        self.dirty.extend(
            self.readers
                .get(&Input::Keys)
                .into_iter()
                .flatten()
                .cloned(),
        );
        self.dirty.extend(
            self.objects
                .keys()
                .map(|id| Unit::Object(Rc::new(id.clone()))),
        );
    }

    /// Returns the names of the unknown fields that stop parts of objects.
    pub(crate) fn unknown_fields(&self) -> BTreeSet<String> {
        let inputs = self.readers.range(Input::Unknown(String::new())..);
        let names = inputs.map_while(|(input, _)| match input {
            Input::Unknown(name) => Some(name.clone()),
            _ => None,
        });
        names.collect()
    }

    /// Replaces the API server's defaults. Returns true if they have changed.
    pub(crate) fn set_defaults(&mut self, defaults: Defaults) -> bool {
        let has_changed = *self.defaults != defaults;
        if has_changed {
            self.defaults = Rc::new(defaults);
            self.note(&Input::Defaults);
        }
        has_changed
    }

    /// Describes the first route and the first Gateway of which a part cannot be served.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        let route = self.incomplete.first().and_then(|id| {
            let problem = self.routes.get(id)?.unserved.as_ref()?;
            Some(format!(
                "{id} has a rule that is not served ({} in all): {problem}",
                self.incomplete.len()
            ))
        });
        let parent = self.gateways.flawed.first_key_value();
        self.unread_problem()
            .into_iter()
            .chain(route)
            .chain(parent.map(|(id, problem)| format!("{id} is not fully served: {problem}")))
            .chain(self.sealed.problem())
    }

    fn note(&mut self, input: &Input) {
        self.dirty
            .extend(self.readers.get(input).into_iter().flatten().cloned());
    }

    /// Translates the units whose inputs have changed.
    pub(crate) fn run(&mut self, store: &Store, state: &State) -> Effects {
        if std::mem::replace(&mut self.is_upgraded, state.is_upgraded()) != state.is_upgraded() {
            self.note(&Input::Upgrade);
        }
        let mut effects = Effects::default();
        let settings = self.settings.clone();
        let defaults = Rc::clone(&self.defaults);
        let unread = self.follow_unread(state);
        while let Some(unit) = self.next_unit() {
            let shortages = self.expressions.shortages(&unit);
            let mut reader = Reader::new(store, state, &settings, &defaults, shortages.as_ref());
            reader.unread = &unread.objects;
            match (&unit, &settings.ingress) {
                (Unit::Unread, _) => unread.plan(&reader),
                (Unit::Object(id), _) => {
                    let report = store
                        .get(id)
                        .and_then(|it| own_objects::translate(&reader, it, &mut self.admissions));
                    self.set_object(id, report, &mut effects);
                }
                (Unit::Gateways, _) => {
                    let gateways = gateways::translate(&reader, &mut self.ports, &mut self.sealed);
                    self.dropped.extend(self.gateways.parents.keys().cloned());
                    self.dropped
                        .retain(|it| !gateways.parents.contains_key(it) && store.get(it).is_some());
                    self.set_gateways(gateways, &mut effects);
                }
                (Unit::Route(id), _) => {
                    let report = store
                        .get(id)
                        .and_then(|it| routes::translate(&reader, it, &self.gateways));
                    self.set_route(id, report, &mut effects);
                }
                (_, None) => {}
                (Unit::IngressListeners, Some(own)) => self.ingresses.plan_listeners(&reader, own),
                (Unit::Ingress(id), Some(own)) => self.read_ingress(&reader, own, id, &mut effects),
                (Unit::Host(host), Some(own)) => {
                    self.translate_host(&reader, own, host, &mut effects)
                }
                (Unit::Secret(id), Some(_)) => self.ingresses.plan_certificate(&reader, id),
            }
            let (inputs, resources, wanted, uses) = reader.finish();
            self.expressions.set_wanted(&unit, wanted);
            let uses = Vec::from_iter(uses);
            self.set_uses(&unit, &uses, &mut effects);
            self.set_footprint(unit, inputs, resources, uses, &mut effects);
        }
        effects
    }

    fn next_unit(&mut self) -> Option<Unit> {
        if self.dirty.is_empty() {
            self.dirty.extend(self.expressions.divide());
        }
        self.dirty.pop_first()
    }

    fn set_gateways(&mut self, new: Gateways, effects: &mut Effects) {
        let old = std::mem::take(&mut self.gateways);
        for id in old.parents.keys().chain(new.parents.keys()) {
            if old.parents.get(id) != new.parents.get(id) {
                self.note(&Input::Parent(id.clone()));
                effects.objects.insert(id.clone());
            }
        }
        for id in old.infrastructure.keys().chain(new.infrastructure.keys()) {
            if old.infrastructure.get(id) != new.infrastructure.get(id) {
                effects.objects.insert(id.clone());
            }
        }
        effects
            .objects
            .extend(old.frozen.symmetric_difference(&new.frozen).cloned());
        effects.objects.extend(new.classes.keys().cloned());
        if !old.classes.keys().eq(new.classes.keys()) {
            effects.objects.extend(self.objects.keys().cloned());
        }
        self.gateways = new;
    }

    fn set_route(&mut self, id: &Rc<Id>, new: Option<RouteReport>, effects: &mut Effects) {
        effects.objects.insert(Id::clone(id));
        self.incomplete.remove(id);
        if let Some(old) = self.routes.remove(id) {
            for listener in old.listeners {
                effects.objects.insert(listener.0.clone());
                if let Entry::Occupied(mut count) = self.attached.entry(listener) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
            for policy in old.policies.into_keys() {
                effects.objects.insert(policy.clone());
                remove_from(&mut self.policy_users, policy, id);
            }
        }
        if let Some(new) = new {
            self.incomplete
                .extend(new.unserved.as_ref().map(|_| Rc::clone(id)));
            for listener in &new.listeners {
                effects.objects.insert(listener.0.clone());
                *self.attached.entry(listener.clone()).or_default() += 1;
            }
            for policy in new.policies.keys() {
                effects.objects.insert(policy.clone());
                self.policy_users
                    .entry(policy.clone())
                    .or_default()
                    .insert(Rc::clone(id));
            }
            self.routes.insert(Rc::clone(id), new);
        }
    }

    fn set_footprint(
        &mut self,
        unit: Unit,
        inputs: BTreeSet<Input>,
        resources: Resources,
        uses: Vec<Use>,
        effects: &mut Effects,
    ) {
        let old = self.footprints.remove(&unit).unwrap_or_default();
        let new = Footprint {
            inputs: inputs.into_iter().collect(),
            resources: resources.keys().cloned().collect(),
            uses,
        };
        for (key, spec) in resources {
            let before = self.resources.remove(&key);
            let users = before.as_ref().map_or(0, |(_, users)| *users) + 1;
            self.resources.insert(key.clone(), (spec.clone(), users));
            let before = before.map(|(spec, _)| spec);
            if before.as_ref() != Some(&spec) {
                effects.resources.push((key, before, Some(spec)));
            }
        }
        for key in old.resources {
            match self.resources.remove(&key) {
                Some((spec, 1)) => effects.resources.push((key, Some(spec), None)),
                Some((spec, users)) => drop(self.resources.insert(key, (spec, users - 1))),
                None => {}
            }
        }
        for input in old.inputs {
            remove_from(&mut self.readers, input, &unit);
        }
        for input in &new.inputs {
            self.readers
                .entry(input.clone())
                .or_default()
                .insert(unit.clone());
        }
        if !new.inputs.is_empty() || !new.resources.is_empty() {
            self.footprints.insert(unit, new);
        }
    }
}

fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: K, value: &V) {
    if let Entry::Occupied(mut set) = sets.entry(key) {
        set.get_mut().remove(value);
        if set.get().is_empty() {
            set.remove();
        }
    }
}

/// Returns true for the kinds that have listeners.
pub(crate) fn is_parent(kind: ObjectKind) -> bool {
    matches!(kind, ObjectKind::Gateway | ObjectKind::ListenerSet)
}
