//! Derives the resources and endpoints from the reported containers. It has no clock and no network.
//!
//! Each Docker service gets a Service, and each pair of a host and a path gets a Route. A resource's name
//! depends on nothing else, so the stored resource shows which project has claimed it first.
//!
//! If only some of a service's containers name a host and a path, that route gets a Service of its own, which
//! selects their instances by a tag.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::docker::{Container, OWNER_KIND};
use raftgate_model::drain::Mark;
use raftgate_model::managed::{ManagedBy, digest, validated};
use raftgate_model::spec::{DockerSpec, Instance, canonical};
use raftgate_model::spelling::suggested_resource;
use raftgate_model::{Kind, Name, Resource, ResourceKey, State, Timestamp};
use serde_json::{Value, json};

use crate::discovery::instances::InstanceSet;

/// The desired state.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The specs. `None` stands for a resource that must be deleted.
    pub(super) resources: BTreeMap<ResourceKey, Option<Bytes>>,
    /// The resources whose service has no containers. They are deleted after a delay.
    pub(super) idle: BTreeSet<ResourceKey>,
    /// The instances of each Docker service.
    pub(super) instances: BTreeMap<String, InstanceSet>,
    pub(super) problems: Vec<String>,
}

impl Plan {
    fn report(&mut self, container: &Container, problem: &str) {
        self.problems.push(format!(
            "container {} on node {}: {problem}",
            container.name, container.node
        ));
    }
}

/// The containers of one service, oldest first.
struct Replicas<'a> {
    owner: ManagedBy,
    service: Name,
    containers: Vec<&'a Container>,
    is_faulty: bool,
}

/// The settings, and an index of the stored resources.
pub(super) struct Planner {
    discovery: Name,
    spec: DockerSpec,
    state: State,
    /// The derived resources, including those of a deleted `Discovery`.
    owners: BTreeMap<ResourceKey, ManagedBy>,
    /// The routes that name each allowed host.
    routes: BTreeMap<String, BTreeSet<ResourceKey>>,
}

fn claims_of(container: &Container) -> impl Iterator<Item = (&String, &String)> {
    container.hosts.iter().cartesian_product(&container.path)
}

/// Returns the tag of the instances that name a host and a path.
fn tag(host: &str, path: &str) -> String {
    digest(&[host, path].concat())
}

fn document(resource: &Resource) -> Value {
    serde_json::from_slice(&resource.spec).unwrap_or_default()
}

impl Planner {
    pub(super) fn new(discovery: Name, spec: DockerSpec) -> Planner {
        Planner {
            discovery,
            spec,
            state: State::default(),
            owners: BTreeMap::new(),
            routes: BTreeMap::new(),
        }
    }

    fn hosts_of(&self, resource: &Resource) -> Vec<String> {
        if !Kind::routes().contains(&resource.key.kind) {
            return Vec::new();
        }
        let hosts: Vec<String> =
            serde_json::from_value(document(resource)["hostnames"].take()).unwrap_or_default();
        hosts
            .into_iter()
            .filter(|host| self.spec.allows_host(host))
            .collect()
    }

    /// Updates the index, in a time that depends only on the changes.
    fn follow(&mut self, state: &State) {
        let old = std::mem::replace(&mut self.state, state.clone());
        for (before, after) in state.changes_since(&old) {
            if let Some(resource) = before {
                self.owners.remove(&resource.key);
                for host in self.hosts_of(resource) {
                    let routes = self.routes.entry(host.clone()).or_default();
                    routes.remove(&resource.key);
                    if routes.is_empty() {
                        self.routes.remove(&host);
                    }
                }
            }
            if let Some(resource) = after {
                let owner = ManagedBy::of(&resource.spec).filter(ManagedBy::is_of_docker);
                self.owners
                    .extend(owner.map(|owner| (resource.key.clone(), owner)));
                for host in self.hosts_of(resource) {
                    self.routes
                        .entry(host)
                        .or_default()
                        .insert(resource.key.clone());
                }
            }
        }
    }

    /// Returns a user's route that names a host.
    fn rival(&self, host: &str) -> Option<&ResourceKey> {
        self.routes
            .get(host)?
            .iter()
            .find(|key| !self.owners.contains_key(key))
    }

    /// Returns the key of a derived resource, or the reason why it cannot be used.
    fn key(&self, kind: Kind, name: &str) -> Result<ResourceKey, String> {
        let name =
            Name::new(&format!("{}_{name}", self.discovery)).map_err(|error| error.to_string())?;
        let key = ResourceKey::new(kind, name);
        if self.state.get(&key).is_some() && !self.owners.contains_key(&key) {
            return Err(format!("{key} already exists; rename or delete it"));
        }
        Ok(key)
    }

    pub(super) fn plan(&mut self, state: &State, containers: &[Container], now: Timestamp) -> Plan {
        self.follow(state);
        let mut plan = Plan::default();
        let services = self.services(containers, now, &mut plan);
        self.add_routes(&services, &mut plan);
        for (key, owner) in &self.owners {
            let Some(stored) = state.get(key).filter(|_| !plan.resources.contains_key(key)) else {
                continue;
            };
            let has_host = |host: &String| self.rival(host).is_none();
            let is_allowed =
                key.kind == Kind::Service || self.hosts_of(stored).iter().any(has_host);
            let replicas = services.get(owner.name.as_str());
            if is_allowed && replicas.is_none() {
                plan.idle.insert(key.clone());
                continue;
            }
            // The invalid label may be the one that has claimed this route, so the route must not be deleted.
            let has_wrong_host = |container: &&Container| {
                container
                    .hosts
                    .iter()
                    .any(|host| !self.spec.allows_host(host))
            };
            let is_kept = is_allowed
                && key.kind == Kind::Route
                && replicas.is_some_and(|replicas| {
                    replicas.owner == *owner
                        && (replicas.is_faulty || replicas.containers.iter().any(has_wrong_host))
                });
            // The containers of this host may have stopped, while those of another host still run.
            let is_of_part = replicas.is_some_and(|replicas| {
                let spec = document(stored);
                let backend = spec["rules"][0]["backendRefs"][0]["name"].as_str();
                key.kind == Kind::Service
                    || backend.is_some_and(|name| name != replicas.service.as_str())
            });
            let is_own = key
                .name
                .as_str()
                .starts_with(&format!("{}_", self.discovery));
            if is_allowed && is_own && is_of_part && !is_kept {
                plan.idle.insert(key.clone());
                continue;
            }
            plan.resources.insert(
                key.clone(),
                is_kept
                    .then(|| self.refusing(key, document(stored)))
                    .flatten(),
            );
        }
        plan
    }

    /// Adds the Services and their instances, and returns the containers of their owners.
    fn services<'a>(
        &self,
        containers: &'a [Container],
        now: Timestamp,
        plan: &mut Plan,
    ) -> BTreeMap<&'a str, Replicas<'a>> {
        let mut services = BTreeMap::new();
        for container in containers
            .iter()
            .sorted_by_key(|container| (container.created, &container.name))
        {
            let Container {
                service, project, ..
            } = container;
            let Ok(key) = self
                .key(Kind::Service, service)
                .inspect_err(|problem| plan.report(container, problem))
            else {
                continue;
            };
            let own = ManagedBy::new(&self.discovery, OWNER_KIND, project, service);
            let first = services
                .get(service.as_str())
                .map(|replicas: &Replicas<'_>| &replicas.owner);
            if let Some(owner) = self
                .owners
                .get(&key)
                .or(first)
                .filter(|owner| **owner != own)
            {
                plan.report(
                    container,
                    &taken(&format!("the service {service}"), owner, &key),
                );
                continue;
            }
            let replicas = services
                .entry(service.as_str())
                .or_insert_with(|| Replicas {
                    owner: own,
                    service: key.name.clone(),
                    containers: Vec::new(),
                    is_faulty: false,
                });
            // The newest container decides.
            let spec = self.service_spec(container, &replicas.owner);
            plan.resources.insert(key, canonical(&spec).ok());
            replicas.containers.push(container);
            let instances = plan.instances.entry(service.clone()).or_default();
            if let Some(fault) = container
                .fault
                .clone()
                .or_else(|| self.fault_of_policies(container))
            {
                replicas.is_faulty = true;
                plan.report(container, &fault);
            } else if let Some((host, port)) = &container.address {
                let instance = Instance::new(host, *port);
                // A mark on the whole service also keeps the container out of the Services of its hosts.
                let mark = Mark::covering(
                    self.state.status(),
                    replicas.service.as_str(),
                    &instance.id(),
                    now,
                );
                let tags = claims_of(container)
                    .filter(|_| mark.is_none())
                    .map(|(host, path)| tag(host, path));
                instances
                    .entry(instance.id())
                    .or_insert(instance)
                    .tags
                    .extend(tags);
            } else if let Some(obstacle) = &container.obstacle {
                plan.report(container, obstacle);
            }
        }
        // Unlike an invalid label, a missing address cannot hide a guard, so the other replicas still serve.
        for (name, replicas) in &mut services {
            replicas.is_faulty |= plan.instances.get(*name).is_some_and(BTreeMap::is_empty)
                && replicas
                    .containers
                    .iter()
                    .any(|container| container.obstacle.is_some());
        }
        services
    }

    fn service_spec(&self, container: &Container, owner: &ManagedBy) -> Value {
        let discovery = json!({"source": self.discovery, "service": container.service});
        let mut spec = json!({"discovery": discovery, "managedBy": owner});
        if let Some(wait) = &container.wait {
            spec["waitForEndpoint"] = json!(wait);
        }
        spec
    }

    fn fault_of_policies(&self, container: &Container) -> Option<String> {
        container.policies.iter().find_map(|name| {
            if self
                .spec
                .allowed_policies
                .as_ref()
                .is_some_and(|allowed| !allowed.contains(name))
            {
                return Some(format!(
                    "policy {name} is not allowed; add it to the Discovery's `allowedPolicies`"
                ));
            }
            let is_missing = self
                .state
                .get(&ResourceKey::new(Kind::Policy, name.clone()))
                .is_none();
            is_missing.then(|| {
                format!(
                    "policy {name} does not exist, so create it or correct the label{}",
                    suggested_resource(name, Kind::Policy, &self.state)
                )
            })
        })
    }

    /// Returns the key of the route that a container may claim for a host and a path.
    fn route_key(&self, host: &str, path: &str) -> Result<ResourceKey, String> {
        if !self.spec.allows_host(host) {
            return Err(format!(
                "{host} is not allowed; add it to the Discovery's `hostnames`"
            ));
        }
        if let Some(route) = self.rival(host) {
            return Err(format!(
                "{route} names {host}, and wins; remove the host from that route or from the label"
            ));
        }
        if path == "/" {
            return self.key(Kind::Route, host);
        }
        let words = path
            .to_lowercase()
            .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        self.key(
            Kind::Route,
            &format!("{host}{words:.32}-{}", tag(host, path)),
        )
    }

    fn add_routes(&self, services: &BTreeMap<&str, Replicas<'_>>, plan: &mut Plan) {
        let mut claims: BTreeMap<ResourceKey, Vec<_>> = BTreeMap::new();
        for replicas in services.values() {
            for container in &replicas.containers {
                for (host, path) in claims_of(container) {
                    match self.route_key(host, path) {
                        Ok(key) => claims
                            .entry(key)
                            .or_default()
                            .push((replicas, *container, host, path)),
                        Err(problem) => plan.report(container, &problem),
                    }
                }
            }
        }
        for (key, claims) in claims {
            let stored = self.owners.get(&key);
            // A project can pass its route on to another of its services.
            let eligible = claims.iter().filter(|(replicas, ..)| {
                stored.is_none_or(|stored| stored.namespace == replicas.owner.namespace)
            });
            let winner = eligible.min_by_key(|(replicas, container, ..)| {
                (
                    stored != Some(&replicas.owner),
                    replicas.is_faulty,
                    container.created,
                )
            });
            let Some(owner) = winner.map(|(replicas, ..)| &replicas.owner).or(stored) else {
                continue;
            };
            for (_, container, host, path) in claims
                .iter()
                .filter(|(replicas, ..)| replicas.owner != *owner)
            {
                plan.report(container, &taken(&format!("{host}{path}"), owner, &key));
            }
            let Some((replicas, container, host, path)) = winner else {
                continue;
            };
            let own = claims.iter().filter(|(other, ..)| other.owner == *owner);
            let naming = own.map(|(_, container, ..)| *container).collect_vec();
            // A route keeps its own Service, so that it neither loses its marks nor ends with its containers.
            let part = self.key(
                Kind::Service,
                &format!("{}-{}", owner.name, tag(host, path)),
            );
            let has_part = part.is_ok_and(|key| self.owners.get(&key) == Some(owner));
            let service = if naming.len() == replicas.containers.len() && !has_part {
                Ok(replicas.service.clone())
            } else {
                self.add_part(replicas, &tag(host, path), plan)
            };
            let route = route_spec(
                owner,
                &naming,
                service.as_ref().ok(),
                [host, path],
                container.strips_prefix,
            );
            if let Err(problem) = &service {
                plan.report(container, problem);
            }
            let valid = validated(Kind::Route, route.clone())
                .inspect_err(|error| plan.report(container, &error.to_string()));
            let spec = match valid {
                Ok(route) if !replicas.is_faulty => canonical(&route).ok(),
                _ => self.refusing(&key, route),
            };
            plan.resources.insert(key, spec);
        }
    }

    /// Adds a Service for the replicas that have a tag, and returns its name.
    fn add_part(
        &self,
        replicas: &Replicas<'_>,
        tag: &str,
        plan: &mut Plan,
    ) -> Result<Name, String> {
        let key = self.key(Kind::Service, &format!("{}-{tag}", replicas.owner.name))?;
        let whole = plan
            .resources
            .get(&ResourceKey::new(Kind::Service, replicas.service.clone()));
        let mut spec: Value = whole
            .and_then(|spec| serde_json::from_slice(spec.as_ref()?).ok())
            .unwrap_or_default();
        spec["discovery"]["tags"] = json!([tag]);
        let is_taken = self
            .owners
            .get(&key)
            .is_some_and(|owner| *owner != replicas.owner)
            || plan.resources.contains_key(&key);
        if is_taken {
            return Err(format!(
                "{key} belongs to another service; change that service's label"
            ));
        }
        plan.resources.insert(key.clone(), canonical(&spec).ok());
        Ok(key.name)
    }

    /// Returns a route without its backend, which responds with 500. The route keeps its stored policies, so
    /// that a policy which is missing after the repair is still reported as a loss.
    fn refusing(&self, key: &ResourceKey, route: Value) -> Option<Bytes> {
        let policies = self
            .state
            .get(key)
            .map_or(json!([]), |stored| document(stored)["policies"].take());
        let rule = json!({"matches": route["rules"][0]["matches"]});
        canonical(
            &json!({"hostnames": route["hostnames"], "managedBy": route["managedBy"],
            "policies": policies, "rules": [rule]}),
        )
        .ok()
    }
}

fn taken(claim: &str, owner: &ManagedBy, key: &ResourceKey) -> String {
    let command = format!(
        "raftgate delete {} {}",
        key.kind.as_str().to_lowercase(),
        key.name
    );
    format!("{claim} belongs to {owner}; change the label, or stop the owner and run `{command}`")
}

/// Returns the route to the `containers` that name a host and a path. Without a service, it responds with 500.
fn route_spec(
    owner: &ManagedBy,
    containers: &[&Container],
    service: Option<&Name>,
    [host, path]: [&str; 2],
    strips_prefix: bool,
) -> Value {
    let policies = containers
        .iter()
        .flat_map(|container| &container.policies)
        .unique()
        .collect_vec();
    let backends = Vec::from_iter(service.map(|name| json!({"name": name})));
    let mut rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": backends});
    if strips_prefix && path != "/" {
        let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"});
        rule["filters"] = json!([{"type": "URLRewrite", "urlRewrite": {"path": path}}]);
    }
    json!({"hostnames": [host], "managedBy": owner, "policies": policies, "rules": [rule]})
}
