//! The compiled routing table of one revision.

mod lookup;
mod registries;
mod update;

use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use raftgate_identity::secrets::Keyring;
use raftgate_model::spec::{RouteSpec, Rule};
use raftgate_model::trial::TrialId;
use raftgate_model::{Digest, Kind, Name, Published, Resource, ResourceKey, Revision, State};

use self::registries::Registries;
use super::acme::Acme;
use super::attachments::Policies;
use super::certificate::Certificate;
use super::certificates::Certificates;
use super::compile::compile_all;
use super::conflicts::RouteConflicts;
use super::consumers::Consumers;

use super::blocks::Blocks;
use super::generated::may_differ;
use super::guards::Guards;
use super::index::Index;
use super::index::by_key::{Routes, Services};
use super::index::rule::{CompiledRule, Service};
use super::listeners::ListenerResources;
use super::logins::OpenLoginKey;
use super::monitored::MonitoredServices;
use super::purges::Purges;
use super::services::ServiceIndexes;
use super::shared_endpoints::SharedEndpoints;
use super::streams::Streams;
use super::teams::Teams;
use super::trial::TrialTable;
use super::unreadable::closed_listener;

use crate::decision::Detached;

/// The minimum number of changes that triggers a full rebuild. The changes must also affect at
/// least half of the resources, or an incremental update is faster.
const REBUILD_MIN: usize = 1_000;

/// The rules and services of one revision. A snapshot is immutable once shared, and cloning takes
/// O(1) time.
///
/// Invariant: a snapshot depends only on its source [`State`] and the node's keys. It behaves the
/// same whether it was built incrementally or from scratch.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The revision of the source state.
    pub revision: Revision,
    /// The digest of the source state.
    pub digest: Digest,
    /// The [`Endpoints::version`](raftgate_model::Endpoints::version) of the source state.
    pub endpoints_version: u64,
    /// Whether this node discovered the endpoints itself instead of using the replicated ones.
    pub has_local_endpoints: bool,
    /// The resources of the source state, whose documents are searched for references.
    pub(super) source: State,
    /// The matches of the active routes, by host and path.
    pub index: Index,
    /// The hosts and services that guards may cover.
    pub guards: Guards,

    /// The routes that have no listener left.
    pub detached: Detached,
    /// The routes by key, used to find a route's candidates when it is removed.
    pub routes: Routes,
    /// The conflict state, which determines the active routes.
    pub(super) conflicts: RouteConflicts,
    /// The services by name.
    pub services: Services,
    pub(super) service_indexes: ServiceIndexes,
    pub(super) shared_endpoints: SharedEndpoints,

    registries: Registries,
    pub(super) certificates: Certificates,
    pub(super) acme: Acme,
    pub(super) login_key: OpenLoginKey,
    pub(super) purges: Purges,
    pub(super) blocks: Arc<Blocks>,
    /// The policies, and the places to which they are attached.
    pub policies: Policies,
    consumers: Consumers,
    /// The `Listener` resources.
    pub listeners: ListenerResources,
    /// The routes of connections and datagrams.
    pub streams: Streams,
    /// The encryption keys used to decrypt secrets during compilation.
    pub(super) keyring: Arc<Keyring>,
    not_compiled: OrdMap<ResourceKey, Arc<str>>,
    /// The routes that are bound to specific listeners, by listener name.
    pub(super) bound: OrdMap<String, OrdSet<ResourceKey>>,
    /// The total number of regular expressions in all routes.
    pattern_count: usize,
    pub(super) teams: Arc<Teams>,
    is_upgraded: bool,
    published_at: OnceLock<SystemTime>,
    pub(super) trial_tables: Vec<TrialTable>,
    /// The trial whose table this is.
    pub(super) trial: Option<TrialId>,
}

/// The number of resources in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// The number of active routes, including those that respond with 500 because they do not
    /// compile.
    pub routes: usize,
    /// The number of services.
    pub services: usize,
    /// The number of certificates.
    pub certificates: usize,
    /// The number of resources that do not compile, plus routes that are inactive because of a
    /// conflict.
    pub not_compiled: usize,
}

impl Snapshot {
    /// Returns the empty revision 0 table, in which every request gets a 404. Tables derived from
    /// it cannot decrypt secrets.
    pub fn empty() -> Snapshot {
        Snapshot::with_keyring(Arc::default())
    }

    /// Returns the empty revision 0 table. Tables derived from it decrypt secrets with `keyring`.
    pub fn with_keyring(keyring: Arc<Keyring>) -> Snapshot {
        Snapshot {
            revision: Revision::ZERO,
            digest: State::default().digest(),
            endpoints_version: 0,
            has_local_endpoints: false,
            source: State::default(),
            index: Index::default(),
            guards: Guards::new(std::iter::empty(), false),

            detached: Detached::default(),
            routes: Routes::default(),
            conflicts: RouteConflicts::default(),
            services: Services::default(),
            service_indexes: ServiceIndexes::default(),
            shared_endpoints: SharedEndpoints::default(),

            registries: Registries::default(),
            certificates: Certificates::default(),
            acme: Acme::default(),
            login_key: OpenLoginKey::default(),
            purges: Purges::default(),
            blocks: Arc::default(),
            policies: Policies::default(),
            consumers: Consumers::default(),
            listeners: ListenerResources::new(),
            streams: Streams::default(),
            keyring,
            not_compiled: OrdMap::new(),
            bound: OrdMap::new(),
            pattern_count: 0,
            teams: Arc::default(),
            is_upgraded: false,
            published_at: OnceLock::new(),
            trial_tables: Vec::new(),
            trial: None,
        }
    }

    /// Compiles `state` from scratch, without encryption keys.
    pub fn build(state: &State) -> Snapshot {
        Snapshot::empty().rebuilt(state)
    }

    /// Compiles `state` from scratch, using this snapshot's encryption keys.
    pub fn rebuilt(&self, state: &State) -> Snapshot {
        let mut snapshot = Snapshot::with_keyring(Arc::clone(&self.keyring));
        let resources: Vec<&Resource> = state.resources().map(AsRef::as_ref).collect();
        let compiled = compile_all(&resources, &self.keyring).into_iter();
        let routes = compiled
            .filter_map(|(resource, compilation)| snapshot.insert_compiled(resource, compilation))
            .collect();
        snapshot.fill(routes);
        snapshot.follow_generated(state);
        snapshot.follow_endpoints(None, state, std::iter::empty());
        snapshot.stamp(state, self)
    }

    /// Builds the snapshot for `new` from `self`, which must be the snapshot for `old`. Takes
    /// O(changes) time if one state was derived from the other.
    pub fn updated(&self, old: &State, new: &State) -> Snapshot {
        let changes: Vec<_> = new.changes_since(old).collect();
        if changes.len() >= REBUILD_MIN && changes.len() >= new.len() / 2 {
            return self.rebuilt(new);
        }
        let mut snapshot = self.clone();
        for (before, after) in &changes {
            match (before, after) {
                (Some(_), Some(resource)) => snapshot.replace(resource),
                (Some(resource), None) => snapshot.remove(&resource.key),
                (None, Some(resource)) => snapshot.add(resource),
                (None, None) => {}
            }
        }
        let has_changed_discovery = changes.iter().any(|(before, after)| {
            after
                .or(*before)
                .is_some_and(|changed| changed.key.kind == Kind::Discovery)
        });
        let generated = match may_differ(old, new, has_changed_discovery) {
            true => snapshot.follow_generated(new),
            false => Vec::new(),
        };
        // Skip this step if there are no dynamic endpoints to add to a changed service.
        if new.endpoints().version() > 0 || !snapshot.service_indexes.discovering.is_empty() {
            let changed = changes
                .iter()
                .filter_map(|(before, after)| after.or(*before))
                .chain(&generated);
            snapshot.follow_endpoints(Some(old), new, changed.map(AsRef::as_ref));
        }
        snapshot.stamp(new, self)
    }

    /// Returns this table, or one with the resources of `state` if that has another revision.
    pub fn of_revision(self: &Arc<Self>, state: &State) -> Arc<Snapshot> {
        if self.revision == state.revision() {
            return Arc::clone(self);
        }
        Arc::new(self.with_resources_of(state))
    }

    /// Returns this table with the resources of another state, to examine its guards.
    pub fn with_resources_of(&self, state: &State) -> Snapshot {
        let own = self
            .source
            .clone()
            .with_endpoints(state.endpoints().clone());
        self.updated(&own, state)
    }

    /// Updates the generated routes and services to match `state`, and returns the new and changed
    /// ones.
    fn follow_generated(&mut self, state: &State) -> Vec<Arc<Resource>> {
        let old = self.registries.regenerate(state);
        let new = self.registries.generated.clone();
        let mut changed = Vec::new();
        for item in old.diff(&new) {
            match item {
                DiffItem::Add(_, resource) => {
                    self.add(resource);
                    changed.push(Arc::clone(resource));
                }
                DiffItem::Update {
                    new: (_, resource), ..
                } => {
                    self.replace(resource);
                    changed.push(Arc::clone(resource));
                }
                DiffItem::Remove(key, _) => self.remove(key),
            }
        }
        changed
    }

    /// Returns the stored and generated resources that differ from those of `old`.
    pub fn changes_since<'a>(&'a self, old: &'a Snapshot) -> impl Iterator<Item = &'a ResourceKey> {
        let stored = self.source.changes_since(&old.source);
        let generated = self.registries.changes_since(&old.registries);
        stored
            .filter_map(|(before, after)| Some(&after.or(before)?.key))
            .chain(generated)
    }

    /// Returns the names of the routes generated for `discovery`, each with an error if the route
    /// is unusable.
    pub fn generated_routes<'a>(
        &'a self,
        discovery: &'a Name,
    ) -> impl Iterator<Item = (&'a Name, Option<&'a str>)> {
        let (routes, rejected) = self.registries.routes_of(discovery);
        routes
            .map(|key| (&key.name, self.reason_not_compiled(key)))
            .chain(rejected)
    }

    /// Returns the rules of a route.
    pub fn rules_of(&self, key: &ResourceKey) -> Option<&[Arc<CompiledRule>]> {
        self.routes.get(key).map(|route| &*route.rules)
    }

    /// Returns a route with `hostnames` that `listener` serves, and that has a rule that `is_wanted`.
    pub fn route_with_hostnames(
        &self,
        listener: &str,
        is_wanted: impl Fn(&ResourceKey, &Rule) -> bool,
    ) -> Option<ResourceKey> {
        let found = self.routes.values().find(|route| {
            route.rules.iter().any(|rule| {
                rule.hostnames().next().is_some()
                    && rule.is_bound_to(listener)
                    && is_wanted(&route.key, &rule.rule)
            })
        });
        found.map(|route| route.key.clone())
    }

    /// Returns the service with the given name.
    pub fn service(&self, name: &Name) -> Option<&Arc<Service>> {
        self.services.get(name)
    }

    /// Returns all consumers.
    pub fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// Replaces a service with a new version.
    pub(super) fn set_service(&mut self, service: Arc<Service>) {
        self.service_indexes.monitored.set(&service);
        self.services.insert(service);
    }

    /// Returns the services whose endpoints are resolved or health-checked in the background.
    pub fn monitored_services(&self) -> &MonitoredServices {
        &self.service_indexes.monitored
    }

    /// Returns the services that have `slowStart`.
    pub fn slowly_starting_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.service_indexes
            .slowly_starting
            .iter()
            .filter_map(|name| self.service(name))
    }

    /// Returns true if the upgrade of the cluster was complete in the source state.
    pub fn is_upgraded(&self) -> bool {
        self.is_upgraded
    }

    /// Returns the revision that has last written a resource.
    pub fn revision_of(&self, key: &ResourceKey) -> Option<Revision> {
        self.source.get(key).map(|resource| resource.revision)
    }

    /// Returns all services in arbitrary order.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// Returns the client certificate that `service` presents to its endpoints, if it has one.
    /// Returns the certificate's name as the error if it is not available on this node.
    pub fn client_certificate<'a>(
        &'a self,
        service: &'a Service,
    ) -> Result<Option<&'a Arc<Certificate>>, &'a Name> {
        let Some(name) = service.spec.client_certificate() else {
            return Ok(None);
        };
        self.certificate(name).map(Some).ok_or(name)
    }

    /// Returns the names of the missing services that `spec` refers to, sorted and deduplicated.
    pub fn dangling(&self, spec: &RouteSpec) -> Vec<Name> {
        let missing = spec
            .references()
            .map(|reference| reference.service)
            .filter(|name| self.services.get(name).is_none());
        missing
            .collect::<std::collections::BTreeSet<_>>()
            .into_iter()
            .cloned()
            .collect()
    }

    /// Returns the resources that this node cannot compile, each with the reason.
    pub fn not_compiled(&self) -> impl Iterator<Item = (&ResourceKey, &str)> {
        self.not_compiled
            .iter()
            .map(|(key, reason)| (key, reason.as_ref()))
    }

    /// Returns the routes that are inactive on at least one listener because of a conflict, each
    /// with the reason. They become active when the conflict is resolved.
    pub fn waiting(&self) -> impl Iterator<Item = (ResourceKey, String)> {
        self.conflicts
            .waiting()
            .filter_map(|route| Some((route.key.clone(), self.conflicts.reason(route)?.text())))
    }

    /// Returns the resource's compilation error, if it has one.
    pub fn reason_not_compiled(&self, key: &ResourceKey) -> Option<&str> {
        self.not_compiled.get(key).map(AsRef::as_ref)
    }

    /// Returns the number of resources of each type.
    pub fn counts(&self) -> Counts {
        Counts {
            routes: self.routes.len() - self.conflicts.idle_count(),
            services: self.services.len(),
            certificates: self.certificate_count(),
            not_compiled: self.not_compiled.len() + self.conflicts.waiting_count(),
        }
    }

    /// Returns the number of stored resources that this snapshot accounts for, whether or not they
    /// compile.
    pub(super) fn resource_count(&self) -> usize {
        // A resource can be in the table although all or a part of it did not compile.
        let is_present = |key: &ResourceKey| {
            self.routes.get(key).is_some()
                || self.streams.all.contains_key(key)
                || self.detached.routes.contains_key(key)
                || (key.kind == Kind::Service && self.service(&key.name).is_some())
                || (key.kind == Kind::Listener
                    && self.listeners.contains_key(&closed_listener(&key.name)))
                || (key.kind == Kind::Consumer && self.consumers.get(&key.name).is_some())
                || (key.kind == Kind::Policy && self.policy(&key.name).is_some())
                || (key.kind == Kind::Certificate && self.acme.requests.contains_key(&key.name))
        };
        let unparsed = self.not_compiled.keys().filter(|key| !is_present(key));
        let routing = self.routes.len()
            + self.services.len()
            + self.certificate_count()
            + self.acme.issuers.len()
            + self.listeners.len()
            + self.streams.all.len()
            + self.detached.routes.len()
            + self.registries.discoveries.len();
        let count = routing + self.policies.len() + self.consumers.len() + unparsed.count();
        // Generated resources were counted above, but are not part of the state.
        count - self.registries.generated.len()
    }

    /// Returns the total number of regular expressions in all routes.
    pub fn pattern_count(&self) -> usize {
        self.pattern_count
    }

    /// Returns the number of regular expressions in a route, or 0 if the route does not exist.
    pub fn pattern_count_of(&self, key: &ResourceKey) -> usize {
        self.routes
            .get(key)
            .map_or(0, |route| route.pattern_count())
    }

    /// Returns the time when the snapshot was first published, or `None` if it has not been
    /// published.
    pub fn published_at(&self) -> Option<SystemTime> {
        self.published_at.get().copied()
    }

    /// Returns the revision, digest and replicated endpoints version.
    pub fn identity(&self) -> Published {
        let endpoints_version = if self.has_local_endpoints {
            0
        } else {
            self.endpoints_version
        };
        Published {
            revision: self.revision,
            digest: self.digest,
            endpoints_version,
            status_version: self.status().version(),
        }
    }

    pub(super) fn note_published(&self) {
        self.published_at.get_or_init(SystemTime::now);
    }

    /// Returns the HTTP routes that name a listener.
    pub fn bound_to(&self, listener: &str) -> impl Iterator<Item = &ResourceKey> + use<'_> {
        self.bound.get(listener).into_iter().flatten()
    }

    /// Returns the routes that are bound to a listener not in `known`, each with the
    /// listener's name.
    ///
    /// Such routes are never rejected, because another node may have that listener. The cost is
    /// linear in the number of listener names and results.
    pub fn bound_elsewhere<'a>(
        &'a self,
        known: &'a [&str],
    ) -> impl Iterator<Item = (&'a ResourceKey, &'a str)> {
        let missing = self
            .bound
            .iter()
            .filter(|(listener, _)| !known.contains(&listener.as_str()));
        missing.flat_map(|(listener, routes)| {
            routes.iter().map(move |route| (route, listener.as_str()))
        })
    }
}
