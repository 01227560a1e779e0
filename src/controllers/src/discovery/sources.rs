//! Runs one [`FollowedRegistry`] per registry, and removes the instances that no service uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgate_model::spec::{parse_service, route_template_of};
use raftgate_model::{
    EndpointChange, EndpointSource, Kind, Name, Resource, ResourceKey, Revision, State,
};
use raftgate_observe::Metrics;
use raftgate_raft::RegistryStatus;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::MissedTickBehavior;

use super::registries::{NAMES, Settings};
use super::source::{FollowedRegistry, remove_metrics};
use super::target::Target;
use super::{Extension, Following, Options, docker};

/// The interval at which the state is checked and the status is reported.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The sources that run for as long as this node keeps its current role.
pub(super) struct Sources {
    target: Target,
    options: Options,
    extension: Option<Extension>,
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
    /// The services to follow, or `None` for an [`Extension`].
    services: Option<watch::Sender<BTreeSet<String>>>,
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
    pub(super) fn new(target: Target, options: Options, extension: Option<Extension>) -> Sources {
        let last_state = State::default();
        let wanted = BTreeMap::new();
        let followed = BTreeMap::new();
        let sources = BTreeMap::new();
        Sources {
            target,
            options,
            extension,
            last_state,
            wanted,
            followed,
            sources,
        }
    }

    /// Follows the registries until the future is dropped, which aborts the sources' tasks.
    pub(super) async fn run(mut self) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut states = self.target.states();
        loop {
            ticks.tick().await;
            states.mark_unchanged();
            self.follow().await;
            // Without a source, there is no status to report.
            if self.sources.is_empty() && states.changed().await.is_err() {
                return std::future::pending().await;
            }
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
        let status = |running: &Running| running.status.lock().clone();
        self.target
            .report(self.sources.values().map(status).collect());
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
                Some(wanted) => self.wanted.insert(resource.key.name.clone(), wanted),
                None => self.wanted.remove(&resource.key.name),
            };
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
                if let Some(sender) = &running.services {
                    sender.send_if_modified(|present| {
                        std::mem::replace(present, services.clone()) != services
                    });
                }
            } else if let Some(running) = self.start(resource, services) {
                self.sources.insert(name.clone(), running);
            }
        }
    }

    /// Starts a source, or returns `None` if this node cannot parse its document.
    fn start(&self, resource: &Resource, services: BTreeSet<String>) -> Option<Running> {
        let name = resource.key.name.clone();
        let status = Arc::new(Mutex::new(RegistryStatus {
            name: name.as_str().to_owned(),
            ..RegistryStatus::default()
        }));
        let following = Following {
            resource: resource.clone(),
            target: self.target.clone(),
            options: self.options.clone(),
            status: Arc::clone(&status),
        };
        let (services, task) = match Settings::read(&serde_json::from_slice(&resource.spec).ok()?) {
            Some(settings) => {
                let services = watch::Sender::new(services);
                let source = FollowedRegistry::new(
                    name.clone(),
                    resource.created_revision,
                    settings,
                    self.target.clone(),
                    self.options.clone(),
                    services.subscribe(),
                    Arc::clone(&status),
                );
                (Some(services), tokio::spawn(source.run()))
            }
            None if let Some(spec) = docker::spec_of(resource) => {
                let services = watch::Sender::new(services);
                let work = docker::follow(following, spec, services.subscribe());
                (Some(services), tokio::task::spawn_local(work))
            }
            None => (
                None,
                tokio::task::spawn_local((self.extension?.follow)(following)?),
            ),
        };
        Some(Running {
            revision: resource.revision,
            services,
            status,
            task: task.abort_handle(),
            name,
            metrics: self.options.metrics.clone(),
        })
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
                    && (self
                        .sources
                        .get(discovery)
                        .is_some_and(|it| it.services.is_none())
                        || self
                            .followed
                            .get(discovery)
                            .is_some_and(|followed| followed.contains(service)))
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
pub(super) fn wanted(service: &Resource) -> Option<(Name, String)> {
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
    let Some(template) = route_template_of(&discovery.spec) else {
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
