//! Keeps the endpoints of the Services that resources name.

mod instances;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use raftgate_model::spec::{Instance, InstanceStatus, KubernetesSpec};
use raftgate_model::{
    EndpointChange, EndpointSource, Kind, Name, Resource, ResourceKey, Revision, State,
};
use raftgate_raft::RegistryStatus;
use serde::Deserialize;
use tokio::time::Instant;

pub(crate) use self::instances::{Port, ServiceSpec, Slice, UDP_SUFFIX, service_addresses};

use crate::server::{Change, DELETION_DELAY, ObjectKind, Store};

/// The time after which written endpoints are compared again, because a write can fail.
const CHECK_DELAY: Duration = Duration::from_secs(1);
/// The size limit of one write. The remainder goes into the next write.
const WRITE_BYTES_MAX: usize = 1024 * 1024;
const PROBLEMS_MAX: usize = 5;

/// The endpoints of one `Discovery`, by names of the form `NAMESPACE/NAME:PORT`.
pub(crate) struct Endpoints {
    discovery: Name,
    created_revision: Revision,
    wanted: BTreeMap<String, Wanted>,
    /// The names whose endpoints may differ from the state.
    dirty: BTreeSet<String>,
    /// The names that were written, and the time at which they are compared again.
    written: (BTreeSet<String>, Instant),
    /// The time until which the endpoints of missing Services are kept, once the first list is known.
    held_until: Option<Instant>,
}

#[derive(Default)]
struct Wanted {
    /// The number of stored and planned services with this name.
    users: usize,
    ready: usize,
    listed: usize,
    problem: Option<String>,
}

impl Endpoints {
    pub(crate) fn new(discovery: &Resource) -> Endpoints {
        Endpoints {
            discovery: discovery.key.name.clone(),
            created_revision: discovery.created_revision,
            wanted: BTreeMap::new(),
            dirty: BTreeSet::new(),
            written: (BTreeSet::new(), Instant::now()),
            held_until: None,
        }
    }

    fn source(&self, name: &str) -> EndpointSource {
        EndpointSource::Discovery {
            discovery: self.discovery.clone(),
            created_revision: self.created_revision,
            service: name.to_owned(),
        }
    }

    /// Returns the name that a resource has in this registry.
    fn name_in(&self, key: &ResourceKey, spec: &[u8]) -> Option<String> {
        #[derive(Deserialize)]
        struct Spec {
            discovery: Selector,
        }
        #[derive(Deserialize)]
        struct Selector {
            source: Name,
            service: Option<String>,
        }
        let Spec { discovery } =
            (key.kind == Kind::Service).then(|| serde_json::from_slice(spec).ok())??;
        (discovery.source == self.discovery)
            .then(|| discovery.service.unwrap_or_else(|| key.name.to_string()))
    }

    /// Notes that a stored or planned resource has changed.
    pub(crate) fn note_resource(
        &mut self,
        key: &ResourceKey,
        before: Option<&Bytes>,
        after: Option<&Bytes>,
    ) {
        if let Some(name) = after.and_then(|it| self.name_in(key, it)) {
            self.wanted.entry(name.clone()).or_default().users += 1;
            self.dirty.insert(name);
        }
        if let Some(name) = before.and_then(|it| self.name_in(key, it))
            && let Some(wanted) = self.wanted.get_mut(&name)
        {
            wanted.users -= 1;
            if wanted.users == 0 {
                self.wanted.remove(&name);
                self.dirty.insert(name);
            }
        }
    }

    /// Notes the endpoints that differ between two states.
    pub(crate) fn note_state(&mut self, old: &State, new: &State) {
        for ((source, _), _) in new.endpoints().changes_since(old.endpoints()) {
            if let EndpointSource::Discovery {
                discovery, service, ..
            } = source
                && *discovery == self.discovery
            {
                self.dirty.insert(service.clone());
            }
        }
    }

    pub(crate) fn note_object(&mut self, change: &Change) {
        if change.id.kind == ObjectKind::Node {
            self.dirty.extend(self.wanted.keys().cloned());
        }
        let own = (change.id.kind == ObjectKind::Service).then_some(&change.id);
        for service in change.services.iter().chain(own) {
            let stem = format!("{}/{}", service.namespace, service.name);
            let with_port = self.wanted.range(format!("{stem}:")..format!("{stem};"));
            let names = with_port.chain(self.wanted.get_key_value(&stem));
            self.dirty.extend(names.map(|(name, _)| name.clone()));
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns the next write.
    pub(crate) fn changes(
        &mut self,
        store: &Store,
        spec: &KubernetesSpec,
        state: &State,
        now: Instant,
    ) -> Vec<EndpointChange> {
        if now >= self.written.1 {
            self.dirty.append(&mut self.written.0);
        }
        let held_until = self
            .held_until
            .unwrap_or_else(|| self.first_hold(store, state, now));
        self.held_until = Some(held_until);
        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes < WRITE_BYTES_MAX
            && let Some(name) = self.dirty.pop_first()
        {
            let source = self.source(&name);
            let is_held = now < held_until && self.is_lost(&name, store, state);
            let documents = self
                .wanted
                .get_mut(&name)
                .map(|it| it.update(instances::of(&name, store, spec)));
            let change = difference(source, documents.unwrap_or_default(), state);
            if change.put.is_empty() && change.remove.is_empty() {
                continue;
            }
            if self.written.0.is_empty() {
                self.written.1 = now + CHECK_DELAY;
            }
            self.written.0.insert(name);
            if !is_held {
                bytes += change
                    .put
                    .iter()
                    .map(|(id, it)| id.len() + it.len())
                    .sum::<usize>();
                changes.push(change);
            }
        }
        changes
    }

    /// Returns true if a name has endpoints, although its Service is not listed.
    fn is_lost(&self, name: &str, store: &Store, state: &State) -> bool {
        let is_listed = instances::parse_name(name).is_some_and(|(id, _)| store.get(&id).is_some());
        !is_listed && raftgate_table::has_instances(&self.source(name), state)
    }

    /// Returns the end of the hold, which is later than `now` if the first list lacks most Services.
    fn first_hold(&self, store: &Store, state: &State, now: Instant) -> Instant {
        let names = self.wanted.keys();
        let served = names
            .clone()
            .filter(|it| raftgate_table::has_instances(&self.source(it), state))
            .count();
        let lost = names.filter(|it| self.is_lost(it, store, state)).count();
        if 2 * lost > served {
            now + DELETION_DELAY
        } else {
            now
        }
    }

    /// Fills in the counts, and adds the problems.
    pub(crate) fn describe(&self, status: &mut RegistryStatus) {
        status.services = self.wanted.len();
        status.ready = self.wanted.values().map(|it| it.ready).sum();
        status.instances = self.wanted.values().map(|it| it.listed).sum();
        let mut problems = self
            .wanted
            .iter()
            .filter_map(|(name, it)| Some((name, it.problem.as_ref()?)));
        status.problems.extend(
            problems
                .by_ref()
                .take(PROBLEMS_MAX)
                .map(|(name, it)| format!("{name}: {it}")),
        );
        let more = problems.count();
        status
            .problems
            .extend((more > 0).then(|| format!("{more} more services")));
    }
}

impl Wanted {
    /// Records the counts, and returns the documents by ID.
    fn update(&mut self, found: instances::Found) -> BTreeMap<String, Bytes> {
        self.listed = found.instances.len();
        self.ready = found
            .instances
            .iter()
            .filter(|it| it.status == InstanceStatus::Ready)
            .count();
        self.problem = found.problem;
        match found.instances.is_empty() {
            true => [(
                Instance::EMPTY_LIST_ID.to_owned(),
                Bytes::from_static(b"{}"),
            )]
            .into(),
            false => found
                .instances
                .iter()
                .map(|it| (it.id(), it.document().0))
                .collect(),
        }
    }
}

fn difference(
    source: EndpointSource,
    mut put: BTreeMap<String, Bytes>,
    state: &State,
) -> EndpointChange {
    let mut remove = Vec::new();
    for (id, stored) in state.endpoints().of(&source) {
        match put.get(id) {
            None => remove.push(id.to_owned()),
            Some(wanted) if wanted == stored => drop(put.remove(id)),
            Some(_) => {}
        }
    }
    EndpointChange {
        base: Some(state.endpoints().source_version(&source)),
        put: put.into_iter().collect(),
        remove,
        source,
    }
}
