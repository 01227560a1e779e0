//! Runs one [`Source`] per registry while this node is the leader, or while the cluster has no
//! leader.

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

/// The interval at which the state and the leadership are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node waits for a leader before following the registries itself. The wait is long
/// because a partition often also cuts the node off from the registries, and because each
/// additional querying node increases their load.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long local endpoints stay in use after a leader is elected. The overlap gives the leader
/// time to query the registries.
const OVERLAP: Duration = Duration::from_secs(5);

/// This node's role in following the registries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// This node is the leader in this term, and follows the registries for the cluster.
    Leader(u64),
    /// There is no leader, so each node follows the registries for itself.
    Alone,
    /// This node does not follow the registries.
    Idle,
}

/// Follows the registries according to this node's role, until the future is dropped.
pub(super) async fn run(options: Options) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running: Option<Sources> = None;
    let mut role = Role::Idle;
    let mut leader_at = Instant::now();
    // The start time of the overlap and the endpoints version at that time. Set while local
    // endpoints are still in use after a leader has been elected.
    let mut overlap: Option<(Instant, u64)> = None;
    loop {
        ticks.tick().await;
        let node = &options.node;
        let live = &options.live;
        let next = match node.leading_term() {
            Some(term) => Role::Leader(term),
            None if node.has_leader() => Role::Idle,
            None if leader_at.elapsed() >= LEADERLESS_TIMEOUT => Role::Alone,
            None => Role::Idle,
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
                        "no leader for {}s; following the service registries from this node",
                        LEADERLESS_TIMEOUT.as_secs()
                    );
                    live.set_local_endpoints(Some(node.state().endpoints().clone()));
                    Some(Target::Local {
                        node: node.clone(),
                        live: Arc::clone(live),
                    })
                }
                Role::Idle => None,
            };
            // Replacing the sources aborts the tasks of the previous role.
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

/// The sources that run for as long as this node keeps its current role.
struct Sources {
    target: Target,
    options: Options,
    /// The state from which the sources were last updated.
    last_state: State,
    /// The registry of each service, and the service's name in that registry.
    wanted: BTreeMap<Name, (Name, String)>,
    /// The services followed in each registry, including those with a generated route.
    followed: BTreeMap<Name, BTreeSet<String>>,
    sources: BTreeMap<Name, Running>,
}

/// A handle to a running source. Dropping it aborts the task.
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
        let last_state = State::default();
        let wanted = BTreeMap::new();
        let followed = BTreeMap::new();
        let sources = BTreeMap::new();
        Sources {
            target,
            options,
            last_state,
            wanted,
            followed,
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
            // No registry is in use, so the services need not be scanned.
            return;
        }
        let is_changed = state.revision() != self.last_state.revision();
        if is_changed {
            self.note_services(&state);
        }
        // The names of services with generated routes are stored as endpoints.
        if is_changed || state.endpoints().version() != self.last_state.endpoints().version() {
            self.run_sources(&state);
            self.remove_unused(&state).await;
        }
        self.last_state = state;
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
        let is_same = state.endpoints().version() == self.last_state.endpoints().version();
        !is_same
            && state
                .endpoints()
                .sources()
                .any(|source| matches!(source, EndpointSource::Discovery { .. }))
    }

    /// Updates the registry references of the services that changed.
    fn note_services(&mut self, state: &State) {
        for (before, after) in state.changes_since(&self.last_state) {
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

    /// Starts, updates and stops sources to match `state`.
    fn run_sources(&mut self, state: &State) {
        let is_present = |name: &Name, running: &Running| {
            let resource = state.get(&ResourceKey::new(Kind::Discovery, name.clone()));
            resource.is_some_and(|resource| resource.revision == running.revision)
        };
        self.sources
            .retain(|name, running| is_present(name, running));
        self.followed.clear();
        for (source, service) in self.wanted.values() {
            self.followed
                .entry(source.clone())
                .or_default()
                .insert(service.clone());
        }
        for resource in state.resources_after(Kind::Discovery, None) {
            let name = &resource.key.name;
            let services = self.followed.entry(name.clone()).or_default();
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

    /// Removes the instances that no service uses any more.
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
                        .followed
                        .get(discovery)
                        .is_some_and(|followed| followed.contains(service))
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

/// Returns the registry that a service uses, and the service's name in that registry.
fn wanted(service: &Resource) -> Option<(Name, String)> {
    // Skip parsing if possible: most services use no registry, and there may be 100,000.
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

/// Returns the listed services that get a generated route, plus [`NAMES`] so that the list stays up
/// to date.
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

/// Starts a source, or returns `None` if this node cannot parse its document.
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
