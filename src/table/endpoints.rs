//! Services together with the endpoints that came by themselves: registered ones, and instances from registries.
//!
//! Of an address that several sources have, the service's spec decides, then its registrations, then the registry.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::index::rule::{Service, ServiceId};
use super::snapshot::Snapshot;
use crate::model::spec::{Endpoint, Instance, InstanceStatus, parse_registration};
use crate::model::{EndpointKey, EndpointSource, Kind, Name, Resource, ResourceKey, State};

/// Where the registrations with a service stand.
pub fn registrations_of(service: &ServiceId) -> EndpointSource {
    EndpointSource::Registration { service: service.name.clone(), created_revision: service.created_revision }
}

/// Where the instances of a service stand that a registry lists; `None` if it names no registry, or one that does not exist.
pub fn instances_of(service: &Service, state: &State) -> Option<EndpointSource> {
    let wanted = service.spec.discovery.as_ref()?;
    let discovery = state.get(&ResourceKey::new(Kind::Discovery, wanted.source.clone()))?;
    Some(EndpointSource::Discovery {
        discovery: wanted.source.clone(),
        created_revision: discovery.created_revision,
        service: wanted.service_name(&service.id.name).to_owned(),
    })
}

/// `service` as it is served at `state`: with the endpoints that came by themselves.
pub(super) fn with_endpoints(service: &Arc<Service>, state: &State) -> Arc<Service> {
    let registered = registered(service, state);
    let discovered = discovered(service, state);
    if registered.is_empty() && discovered.is_empty() {
        return match service.all_endpoints {
            None => Arc::clone(service),
            Some(_) => Arc::new(Service { all_endpoints: None, held: Box::default(), ..Service::clone(service) }),
        };
    }
    let mut endpoints = service.spec.endpoints.clone();
    let mut present: HashSet<String> = endpoints.iter().map(|endpoint| endpoint.address.clone()).collect();
    let new = registered.into_iter().filter(|(address, _)| present.insert(address.clone()));
    endpoints.extend(new.map(|(address, weight)| Endpoint { address, weight }));
    let mut held = Vec::new();
    for (address, Discovered { weight, is_listed }) in discovered.into_iter().filter(|(address, _)| !present.contains(address)) {
        if !is_listed {
            held.push(address.clone());
        }
        endpoints.push(Endpoint { address, weight });
    }
    Arc::new(Service { all_endpoints: Some(endpoints.into()), held: held.into(), ..Service::clone(service) })
}

/// Weights by address. One that registered several times drains only if all of them say so, and has the greatest weight of the others.
fn registered(service: &Service, state: &State) -> BTreeMap<String, u32> {
    let source = registrations_of(&service.id);
    let mut weights = BTreeMap::new();
    if state.endpoints().count_of(&source) == 0 {
        return weights;
    }
    let documents = state.endpoints().of(&source).filter_map(|(_, document)| serde_json::from_slice(document).ok());
    for registration in documents.filter_map(|document| parse_registration(&document).ok()).map(|parsed| parsed.spec) {
        let weight = if registration.is_draining { 0 } else { registration.weight };
        let present: &mut u32 = weights.entry(registration.address).or_default();
        *present = weight.max(*present);
    }
    weights
}

/// The instances at one address.
#[derive(Default)]
struct Discovered {
    weight: u32,
    /// False if the guard holds all of them.
    is_listed: bool,
}

/// The instances that the service selects, by address.
fn discovered(service: &Service, state: &State) -> BTreeMap<String, Discovered> {
    let mut weights = BTreeMap::new();
    let Some((wanted, source)) = service.spec.discovery.as_ref().zip(instances_of(service, state)) else { return weights };
    let is_grpc = service.spec.protocol.carries_grpc();
    let instances = state.endpoints().of(&source).filter_map(|(_, document)| Instance::read(document));
    for instance in instances.filter(|instance| instance.is_selected(wanted, is_grpc)) {
        let Some(address) = instance.address(wanted.port) else { continue };
        let weight = if instance.status == InstanceStatus::Ready { instance.weight } else { 0 };
        let present: &mut Discovered = weights.entry(address).or_default();
        present.weight = weight.max(present.weight);
        present.is_listed |= instance.held_until.is_none();
    }
    weights
}

/// Why a service that names a registry has no endpoint from there, if it has none.
pub fn missing_instances(service: &Service, state: &State) -> Option<String> {
    let wanted = service.spec.discovery.as_ref()?;
    let name = wanted.service_name(&service.id.name);
    let Some(source) = instances_of(service, state) else {
        return Some(format!("discovery {:?} does not exist", wanted.source.as_str()));
    };
    let instances: Vec<Instance> = state.endpoints().of(&source).filter_map(|(_, document)| Instance::read(document)).collect();
    if instances.is_empty() {
        return Some(format!("the registry lists no instance of {name:?}"));
    }
    let is_grpc = service.spec.protocol.carries_grpc();
    let mut selected = instances.iter().filter(|instance| instance.is_selected(wanted, is_grpc)).peekable();
    if selected.peek().is_none() {
        return Some(format!(
            "of {} instances of {name:?} none has the tags, metadata and protocol that are wanted",
            instances.len()
        ));
    }
    let has_address = selected.any(|instance| instance.address(wanted.port).is_some());
    (!has_address).then(|| format!("the instances of {name:?} have no port: set `port` in the service's `discovery`"))
}

/// The services that take instances from registries, by `Discovery` and name in the registry.
#[derive(Debug, Clone, Default)]
pub(super) struct DiscoveringServices(OrdMap<(Name, String), OrdSet<Name>>);

impl DiscoveringServices {
    fn key(service: &Service) -> Option<(Name, String)> {
        let wanted = service.spec.discovery.as_ref()?;
        Some((wanted.source.clone(), wanted.service_name(&service.id.name).to_owned()))
    }

    pub(super) fn add(&mut self, service: &Service) {
        if let Some(key) = DiscoveringServices::key(service) {
            self.0.entry(key).or_default().insert(service.id.name.clone());
        }
    }

    pub(super) fn remove(&mut self, service: &Service) {
        let Some(key) = DiscoveringServices::key(service) else { return };
        let Some(services) = self.0.get_mut(&key) else { return };
        services.remove(&service.id.name);
        if services.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Those that take anything from `discovery`.
    pub(super) fn of(&self, discovery: &Name) -> impl Iterator<Item = &Name> {
        let from = self.0.range((discovery.clone(), String::new())..);
        from.take_while(move |((source, _), _)| source == discovery).flat_map(|(_, services)| services)
    }

    /// Those that take the instances of `service` from `discovery`.
    fn of_service(&self, discovery: &Name, service: &str) -> impl Iterator<Item = &Name> {
        self.0.get(&(discovery.clone(), service.to_owned())).into_iter().flatten()
    }
}

impl Snapshot {
    /// The services that take instances from `discovery`.
    pub fn services_of<'a>(&'a self, discovery: &'a Name) -> impl Iterator<Item = &'a Arc<Service>> {
        self.discovering.of(discovery).filter_map(|name| self.service(name))
    }

    /// Gives the services their endpoints at `new`. `old` is the State that the others of this table were made of, and `changed` are the resources
    /// that changed since.
    pub(super) fn follow_endpoints<'a>(&mut self, old: Option<&State>, new: &State, changed: impl Iterator<Item = &'a Resource>) {
        self.endpoints_version = new.endpoints().version();
        let mut names = BTreeSet::new();
        for resource in changed {
            match resource.key.kind {
                Kind::Service => drop(names.insert(resource.key.name.clone())),
                Kind::Discovery => names.extend(self.discovering.of(&resource.key.name).cloned()),
                _ => {}
            }
        }
        let mut add = |(source, _): &EndpointKey| match source {
            EndpointSource::Registration { service, .. } => drop(names.insert(service.clone())),
            EndpointSource::Discovery { discovery, service, .. } => {
                names.extend(self.discovering.of_service(discovery, service).cloned());
            }
        };
        match old {
            Some(old) => new.endpoints().changes_since(old.endpoints()).for_each(|(key, _)| add(key)),
            None => new.endpoints().iter().for_each(|(key, _)| add(key)),
        }
        for name in names {
            let Some(present) = self.service(&name) else { continue };
            let served = with_endpoints(present, new);
            if served != *present {
                self.set_service(&name, served);
            }
        }
    }
}
