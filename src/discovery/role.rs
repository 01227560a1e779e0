//! Runs one [`Source`] for each registry while this node leads, or while nobody does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, MissedTickBehavior};

use super::Options;
use super::registries::NAMES;
use super::source::{Source, remove_metrics};
use super::target::Target;
use crate::model::spec::{parse_discovery, parse_service};
use crate::model::{
    EndpointChange, EndpointSource, Kind, Name, Resource, ResourceKey, Revision, State,
};
use crate::observe::Metrics;
use crate::raft::RegistryStatus;

/// Between two looks at State and leadership.
const INTERVAL: Duration = Duration::from_millis(100);

/// How long a node waits for a leader before it follows the registries itself. A partition often cuts it off from them too, and each node that
/// asks is a load for them.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long its own endpoints stay after there is a leader, which has to ask the registries first.
const OVERLAP: Duration = Duration::from_secs(5);

/// Who follows the registries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// This node, for the cluster, in this term.
    Leader(u64),
    /// Each node for itself.
    Alone,
    /// Another one.
    Nobody,
}

/// Runs until it is dropped.
pub(super) async fn run(options: Options) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running: Option<Sources> = None;
    let mut role = Role::Nobody;
    let mut leader_at = Instant::now();
    // While there are own endpoints and a leader again: since when, and the version that it found.
    let mut overlap: Option<(Instant, u64)> = None;
    loop {
        ticks.tick().await;
        let node = &options.node;
        let live = &options.live;
        let next = match node.leading_term() {
            Some(term) => Role::Leader(term),
            None if node.has_leader() => Role::Nobody,
            None if leader_at.elapsed() >= PATIENCE => Role::Alone,
            None => Role::Nobody,
        };
        if node.has_leader() {
            leader_at = Instant::now();
        }
        if next != role {
            if role == Role::Alone {
                overlap = Some((Instant::now(), node.state().endpoints().version()));
            }
            role = next;
            let target = match role {
                Role::Leader(term) => Some(Target::Cluster {
                    node: node.clone(),
                    term,
                }),
                Role::Alone => {
                    tracing::warn!(
                        "no leader for {}s: this node follows the service registries itself",
                        PATIENCE.as_secs()
                    );
                    live.set_local_endpoints(Some(node.state().endpoints().clone()));
                    Some(Target::Local {
                        node: node.clone(),
                        live: Arc::clone(live),
                    })
                }
                Role::Nobody => None,
            };
            // The tasks of before end here.
            running = target.map(|target| Sources::new(target, options.clone()));
            node.report_registries(Vec::new());
        }
        if let Some((since, version)) = overlap
            && (role == Role::Alone
                || since.elapsed() >= OVERLAP
                || node.state().endpoints().version() != version)
        {
            overlap = None;
            if role != Role::Alone {
                live.set_local_endpoints(None);
            }
        }
        if let Some(running) = &mut running {
            running.follow().await;
        }
    }
}

/// The sources, while this node follows them in one role.
struct Sources {
    target: Target,
    options: Options,
    /// What the sources were made of.
    seen: State,
    /// By service: the registry, and its name there.
    wanted: BTreeMap<Name, (Name, String)>,
    /// What is taken from each registry, with what has a route of its own there.
    taken: BTreeMap<Name, BTreeSet<String>>,
    sources: BTreeMap<Name, Running>,
}

/// A source and its task.
struct Running {
    revision: Revision,
    services: watch::Sender<BTreeSet<String>>,
    status: Arc<Mutex<RegistryStatus>>,
    task: AbortHandle,
    name: Name,
    metrics: Metrics,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
        remove_metrics(&self.metrics, self.name.as_str());
    }
}

impl Sources {
    fn new(target: Target, options: Options) -> Sources {
        let seen = State::default();
        let wanted = BTreeMap::new();
        let taken = BTreeMap::new();
        let sources = BTreeMap::new();
        Sources {
            target,
            options,
            seen,
            wanted,
            taken,
            sources,
        }
    }

    async fn follow(&mut self) {
        let state = self.target.state();
        let has_registries = state
            .resources_after(Kind::Discovery, None)
            .next()
            .is_some();
        if !has_registries && self.sources.is_empty() && !self.has_instances(&state) {
            // Nobody uses registries: services need not be looked at.
            return;
        }
        let is_changed = state.revision() != self.seen.revision();
        if is_changed {
            self.note_services(&state);
        }
        // Endpoints hold the names of the services that routes are made for.
        if is_changed || state.endpoints().version() != self.seen.endpoints().version() {
            self.run_sources(&state);
            self.remove_unused(&state).await;
        }
        self.seen = state;
        let status = |running: &Running| {
            running
                .status
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone()
        };
        self.options
            .node
            .report_registries(self.sources.values().map(status).collect());
    }

    fn has_instances(&self, state: &State) -> bool {
        let is_same = state.endpoints().version() == self.seen.endpoints().version();
        !is_same
            && state
                .endpoints()
                .sources()
                .any(|source| matches!(source, EndpointSource::Discovery { .. }))
    }

    /// Notes what services want from registries.
    fn note_services(&mut self, state: &State) {
        for (before, after) in state.changes_since(&self.seen) {
            let Some(resource) = after
                .or(before)
                .filter(|resource| resource.key.kind == Kind::Service)
            else {
                continue;
            };
            match after.and_then(|service| wanted(service)) {
                Some(wanted) => drop(self.wanted.insert(resource.key.name.clone(), wanted)),
                None => drop(self.wanted.remove(&resource.key.name)),
            }
        }
    }

    /// Starts, changes and ends sources.
    fn run_sources(&mut self, state: &State) {
        let is_present = |name: &Name, running: &Running| {
            let resource = state.get(&ResourceKey::new(Kind::Discovery, name.clone()));
            resource.is_some_and(|resource| resource.revision == running.revision)
        };
        self.sources
            .retain(|name, running| is_present(name, running));
        self.taken.clear();
        for (source, service) in self.wanted.values() {
            self.taken
                .entry(source.clone())
                .or_default()
                .insert(service.clone());
        }
        for resource in state.resources_after(Kind::Discovery, None) {
            let name = &resource.key.name;
            let services = self.taken.entry(name.clone()).or_default();
            services.extend(with_routes(resource, state));
            let services = services.clone();
            if let Some(running) = self.sources.get(name) {
                running.services.send_if_modified(|present| {
                    std::mem::replace(present, services.clone()) != services
                });
            } else if let Some(running) = start(resource, services, &self.target, &self.options) {
                self.sources.insert(name.clone(), running);
            }
        }
    }

    /// Removes the instances that no service takes any more.
    async fn remove_unused(&self, state: &State) {
        let is_used = |source: &EndpointSource| match source {
            EndpointSource::Registration { .. } => true,
            EndpointSource::Discovery {
                discovery,
                created_revision,
                service,
            } => {
                let present = state.get(&ResourceKey::new(Kind::Discovery, discovery.clone()));
                present.is_some_and(|present| present.created_revision == *created_revision)
                    && self
                        .taken
                        .get(discovery)
                        .is_some_and(|taken| taken.contains(service))
            }
        };
        let unused = state
            .endpoints()
            .sources()
            .filter(|source| !is_used(source))
            .cloned();
        let change = |source: EndpointSource| {
            let remove = state
                .endpoints()
                .of(&source)
                .map(|(id, _)| id.to_owned())
                .collect();
            EndpointChange {
                base: Some(state.endpoints().source_version(&source)),
                put: Vec::new(),
                remove,
                source,
            }
        };
        let changes: Vec<_> = unused.map(change).collect();
        if !changes.is_empty() {
            self.target.write(changes).await;
        }
    }
}

/// What a service wants: the registry, and its name there.
fn wanted(service: &Resource) -> Option<(Name, String)> {
    // Most services want nothing, and there may be a hundred thousand.
    memchr::memmem::find(&service.spec, b"\"discovery\"")?;
    let spec = parse_service(&serde_json::from_slice(&service.spec).ok()?)
        .ok()?
        .spec;
    let discovery = spec.discovery?;
    Some((
        discovery.source.clone(),
        discovery.service_name(&service.key.name).to_owned(),
    ))
}

/// The services that have routes because the registry lists them, and [`NAMES`] to know them.
fn with_routes(discovery: &Resource, state: &State) -> Vec<String> {
    let spec = serde_json::from_slice(&discovery.spec)
        .ok()
        .and_then(|document| parse_discovery(&document).ok());
    let Some(template) = spec.and_then(|parsed| parsed.spec.routes) else {
        return Vec::new();
    };
    let names = EndpointSource::names(discovery.key.name.clone(), discovery.created_revision);
    let listed = state
        .endpoints()
        .of(&names)
        .map(|(service, _)| service)
        .filter(|service| template.includes(service));
    listed.chain([NAMES]).map(str::to_owned).collect()
}

/// Starts a source; `None` if its document cannot be read here.
fn start(
    resource: &Resource,
    services: BTreeSet<String>,
    target: &Target,
    options: &Options,
) -> Option<Running> {
    let spec = parse_discovery(&serde_json::from_slice(&resource.spec).ok()?)
        .ok()?
        .spec;
    let name = resource.key.name.clone();
    let created_revision = resource.created_revision;
    let status = RegistryStatus {
        name: name.as_str().to_owned(),
        ..RegistryStatus::default()
    };
    let status = Arc::new(Mutex::new(status));
    let services = watch::Sender::new(services);
    let source = Source::new(
        name.clone(),
        created_revision,
        spec,
        target.clone(),
        options.clone(),
        services.subscribe(),
        Arc::clone(&status),
    );
    let task = tokio::spawn(source.run()).abort_handle();
    Some(Running {
        revision: resource.revision,
        services,
        status,
        task,
        name,
        metrics: options.metrics.clone(),
    })
}
