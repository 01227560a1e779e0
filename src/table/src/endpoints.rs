//! Merges a service's static endpoints with its dynamic ones: registrations and instances from
//! registries.
//!
//! If several sources have the same address, the service's spec takes precedence, then its
//! registrations, then the registry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use raftgate_model::spec::{Endpoint, Instance, InstanceStatus, parse_registration};
use raftgate_model::{EndpointKey, EndpointSource, Kind, Name, Resource, ResourceKey, State};

use super::index::rule::{Service, ServiceId};
use super::snapshot::Snapshot;

/// Returns the source under which a service's registrations are stored.
pub fn registrations_of(service: &ServiceId) -> EndpointSource {
    EndpointSource::Registration {
        service: service.name.clone(),
        created_revision: service.created_revision,
    }
}

/// Returns the source under which a service's discovered instances are stored. Returns `None` if
/// the service names no registry, or the registry does not exist.
pub fn instances_of(service: &Service, state: &State) -> Option<EndpointSource> {
    let selector = service.spec.discovery.as_ref()?;
    let discovery = state.get(&ResourceKey::new(Kind::Discovery, selector.source.clone()))?;
    Some(EndpointSource::Discovery {
        discovery: selector.source.clone(),
        created_revision: discovery.created_revision,
        service: selector.service_name(&service.id.name).to_owned(),
    })
}

/// Returns a copy of `service` that includes its dynamic endpoints from `state`, and the zones of all
/// endpoints if it prefers one.
pub(super) fn with_endpoints(
    service: &Arc<Service>,

    state: &State,
) -> (Arc<Service>, Option<BTreeMap<String, String>>) {
    let mut registered = registered(service, state);
    if service.spec.refuses_registrations() {
        registered.clear();
    }
    let discovered = discovered(service, state);
    let zones = service.spec.zones.clone().map(|fixed| {
        let of_registry = discovered
            .iter()
            .map(|(address, instance)| (address, &instance.zone));
        let dynamic = of_registry.chain(
            registered
                .iter()
                .map(|(address, (_, zone))| (address, zone)),
        );
        dynamic
            .filter_map(|(address, zone)| Some((address.clone(), zone.clone()?)))
            .chain(fixed)
            .collect()
    });
    let mut served = Service {
        all_endpoints: None,
        held: Box::default(),
        awaits_registry: false,
        ..Service::clone(service)
    };
    if !registered.is_empty() || !discovered.is_empty() {
        let mut endpoints = service.spec.endpoints.clone();
        let mut present: HashSet<String> = endpoints
            .iter()
            .map(|endpoint| endpoint.address.clone())
            .collect();
        let new = registered
            .into_iter()
            .filter(|(address, _)| present.insert(address.clone()));
        endpoints.extend(new.map(|(address, (weight, _))| Endpoint {
            address,
            weight,
            priority: 0,
        }));
        let mut held = Vec::new();
        for (address, instance) in discovered
            .into_iter()
            .filter(|(address, _)| !present.contains(address))
        {
            if instance.is_held {
                held.push(address.clone());
            }
            endpoints.push(Endpoint {
                address,
                weight: instance.weight,
                priority: instance.priority,
            });
        }
        served.all_endpoints = Some(endpoints.into());
        served.held = held.into();
    }
    served.awaits_registry = served
        .endpoints()
        .iter()
        .all(|endpoint| endpoint.weight == 0)
        && instances_of(service, state)
            .is_some_and(|source| state.endpoints().count_of(&source) == 0);
    (Arc::new(served), zones)
}

/// Returns true if `source` has any entry other than the empty-list marker.
pub fn has_instances(source: &EndpointSource, state: &State) -> bool {
    state
        .endpoints()
        .of(source)
        .any(|(id, _)| id != Instance::EMPTY_LIST_ID)
}

/// Returns the weight and the zone of each registered address.
///
/// An address with several registrations gets the greatest weight among the registrations that are
/// not draining. The address drains only if all its registrations are draining.
fn registered(service: &Service, state: &State) -> BTreeMap<String, (u32, Option<String>)> {
    let mut id = service.id.clone();
    if service.id.trial().is_some()
        && let Some(resource) = state.get(&ResourceKey::new(Kind::Service, id.name.clone()))
    {
        id.created_revision = resource.created_revision;
    }
    let source = registrations_of(&id);
    let mut weights = BTreeMap::new();
    if state.endpoints().count_of(&source) == 0 {
        return weights;
    }
    let documents = state
        .endpoints()
        .of(&source)
        .filter_map(|(_, document)| serde_json::from_slice(document).ok());
    for (registration, document) in
        documents.filter_map(|document| Some((parse_registration(&document).ok()?.spec, document)))
    {
        let weight = if registration.is_draining {
            0
        } else {
            registration.weight
        };
        let (present, _) = weights
            .entry(registration.address)
            .or_insert((0, document["zone"].as_str().map(str::to_owned)));
        *present = weight.max(*present);
    }
    weights
}

/// The endpoint that an instance provides.
struct Discovered {
    weight: u32,
    priority: u32,
    is_held: bool,
    zone: Option<String>,
}

/// Returns the instances that the service selects, by address.
///
/// If several instances share an address, an instance that the registry still lists is preferred
/// over one that is merely being retained. Remaining ties go to the instance that would get the
/// most requests.
fn discovered(service: &Service, state: &State) -> BTreeMap<String, Discovered> {
    let Some((selector, source)) = service
        .spec
        .discovery
        .as_ref()
        .zip(instances_of(service, state))
    else {
        return BTreeMap::new();
    };
    let protocol = service.spec.protocol;
    let instances = state
        .endpoints()
        .of(&source)
        .filter_map(|(_, document)| Instance::read(document));
    let selected = instances.filter(|instance| instance.serves(selector, protocol));
    let selected: Vec<(String, Instance)> = selected
        .filter_map(|instance| Some((instance.address(selector.port)?, instance)))
        .collect();
    let is_ready =
        |instance: &Instance| instance.status == InstanceStatus::Ready && instance.weight > 0;
    // A flapping instance is better than having no instance or using one that is no longer listed.
    let has_stable = selected
        .iter()
        .any(|(_, one)| is_ready(one) && !one.is_flapping && one.held_until.is_none());
    let endpoints = selected.into_iter().map(|(address, instance)| {
        let gets_requests = is_ready(&instance) && !(instance.is_flapping && has_stable);
        let endpoint = Discovered {
            weight: if gets_requests { instance.weight } else { 0 },
            priority: if instance.is_reserve() {
                Endpoint::RESERVE
            } else if instance.status == InstanceStatus::Unready {
                instance.priority | Endpoint::UNREADY
            } else {
                instance.priority
            },
            is_held: instance.held_until.is_some(),
            zone: instance.metadata.get("zone").cloned(),
        };
        (address, endpoint)
    });
    let mut endpoints: Vec<(String, Discovered)> = endpoints.collect();
    // The map keeps the last entry for each address.
    endpoints.sort_by_key(|(_, one)| {
        (
            !one.is_held,
            one.weight > 0,
            Reverse(one.priority),
            one.weight,
        )
    });
    endpoints.into_iter().collect()
}

/// Explains why a service gets no endpoints from its registry. Returns `None` if the service does
/// get endpoints or does not use a registry.
pub fn missing_instances(service: &Service, state: &State) -> Option<String> {
    let selector = service.spec.discovery.as_ref()?;
    let name = selector.service_name(&service.id.name);
    let Some(source) = instances_of(service, state) else {
        return Some(format!(
            "discovery {:?} does not exist",
            selector.source.as_str()
        ));
    };
    let instances: Vec<Instance> = state
        .endpoints()
        .of(&source)
        .filter_map(|(_, document)| Instance::read(document))
        .collect();
    if instances.is_empty() {
        return Some(format!("the registry lists no instance of {name:?}"));
    }
    let protocol = service.spec.protocol;
    let mut selected = instances
        .iter()
        .filter(|instance| instance.serves(selector, protocol))
        .peekable();
    if selected.peek().is_none() {
        return Some(format!(
            "none of the {} instances of {name:?} has the required tags, metadata and protocol",
            instances.len()
        ));
    }
    let has_address = selected.any(|instance| instance.address(selector.port).is_some());
    (!has_address).then(|| {
        format!("the instances of {name:?} have no port: set `port` in the service's `discovery`")
    })
}

/// The services that use a registry, indexed by `Discovery` name and by their name in that
/// registry.
#[derive(Debug, Clone, Default)]
pub(super) struct DiscoveringServices(OrdMap<(Name, String), OrdSet<Name>>);

impl DiscoveringServices {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn key(service: &Service) -> Option<(Name, String)> {
        let selector = service.spec.discovery.as_ref()?;
        Some((
            selector.source.clone(),
            selector.service_name(&service.id.name).to_owned(),
        ))
    }

    pub(super) fn add(&mut self, service: &Service) {
        if let Some(key) = DiscoveringServices::key(service) {
            self.0
                .entry(key)
                .or_default()
                .insert(service.id.name.clone());
        }
    }

    pub(super) fn remove(&mut self, service: &Service) {
        let Some(key) = DiscoveringServices::key(service) else {
            return;
        };
        let Some(services) = self.0.get_mut(&key) else {
            return;
        };
        services.remove(&service.id.name);
        if services.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Returns all services that use `discovery`.
    pub(super) fn of(&self, discovery: &Name) -> impl Iterator<Item = &Name> {
        let from = self.0.range((discovery.clone(), String::new())..);
        from.take_while(move |((source, _), _)| source == discovery)
            .flat_map(|(_, services)| services)
    }

    /// Returns the services that use the instances of `service` from `discovery`.
    fn of_service(&self, discovery: &Name, service: &str) -> impl Iterator<Item = &Name> {
        self.0
            .get(&(discovery.clone(), service.to_owned()))
            .into_iter()
            .flatten()
    }
}

impl Snapshot {
    /// Returns the services that get instances from `discovery`.
    pub fn services_of<'a>(
        &'a self,
        discovery: &'a Name,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        self.service_indexes
            .discovering
            .of(discovery)
            .filter_map(|name| self.service(name))
    }

    /// Updates the services' endpoints to match `new`. `old` is the state that the current
    /// endpoints came from, and `changed` lists the resources that have changed since then.
    pub(super) fn follow_endpoints<'a>(
        &mut self,
        old: Option<&State>,
        new: &State,
        changed: impl Iterator<Item = &'a Resource>,
    ) {
        self.endpoints_version = new.endpoints().version();
        let mut names = BTreeSet::new();
        for resource in changed {
            let ResourceKey { kind, name } = &resource.key;
            if *kind == Kind::Service {
                names.insert(name.clone());
            } else if *kind == Kind::Discovery {
                names.extend(self.service_indexes.discovering.of(name).cloned());
            }
        }
        let mut add = |(source, _): &EndpointKey| match source {
            EndpointSource::Registration { service, .. } => {
                names.insert(service.clone());
            }
            EndpointSource::Discovery {
                discovery, service, ..
            } => {
                names.extend(
                    self.service_indexes
                        .discovering
                        .of_service(discovery, service)
                        .cloned(),
                );
            }
        };
        match old {
            Some(old) => new
                .endpoints()
                .changes_since(old.endpoints())
                .for_each(|(key, _)| add(key)),
            None => {
                new.endpoints().iter().for_each(|(key, _)| add(key));
                names.extend(
                    self.service_indexes
                        .discovering
                        .0
                        .values()
                        .flatten()
                        .cloned(),
                );
            }
        }
        for name in names {
            let Some(present) = self.service(&name) else {
                continue;
            };
            let (served, zones) = with_endpoints(present, new);
            if served != *present {
                self.set_service(served);
            }
            self.service_indexes
                .zones
                .extend(zones.map(|zones| (name, Arc::new(zones))));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::documents::{apply, put};
    use raftgate_model::{
        Command, CommandBody, EndpointChange, EndpointChanges, Revision, Timestamp,
    };

    /// Returns a service that selects the tag `a` from these stored documents.
    fn served(documents: &[Value]) -> Arc<Service> {
        let mut state = State::default();
        let discovery = put(Kind::Discovery, "c", &json!({"type": "DNS"}));
        apply(
            &mut state,
            vec![
                discovery,
                put(
                    Kind::Service,
                    "s",
                    &json!({"discovery": {"source": "c", "tags": ["a"]}}),
                ),
            ],
        );
        let source = EndpointSource::Discovery {
            discovery: Name::new("c").unwrap(),
            created_revision: Revision(1),
            service: "s".into(),
        };
        let put = documents
            .iter()
            .enumerate()
            .map(|(id, document)| (id.to_string(), document.to_string().into()))
            .collect();
        let changes = vec![EndpointChange {
            source,
            base: None,
            put,
            remove: Vec::new(),
        }];
        let body = CommandBody::ChangeEndpoints(EndpointChanges {
            term: None,
            changes,
        });
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "test".to_owned(),
            body,
        });
        Arc::clone(
            Snapshot::build(&state)
                .service(&Name::new("s").unwrap())
                .unwrap(),
        )
    }

    #[test]
    fn a_flapping_instance_stays_if_the_service_has_no_other_listed_one() {
        let flapping = json!({"host": "h", "port": 1, "tags": ["a"], "flapping": true});
        for (other, weight) in [
            (json!({"host": "h", "port": 2, "tags": ["a"]}), 0),
            (json!({"host": "h", "port": 2, "tags": ["b"]}), 1),
            (
                json!({"host": "h", "port": 2, "tags": ["a"], "heldUntil": 1}),
                1,
            ),
            (
                json!({"host": "h", "port": 2, "tags": ["a"], "status": "Unready"}),
                1,
            ),
        ] {
            assert_eq!(
                served(&[flapping.clone(), other.clone()]).endpoints()[0].weight,
                weight,
                "{other}"
            );
        }
    }

    #[test]
    fn entries_at_one_address_are_selected_before_they_are_merged() {
        let unready = json!({"host": "h", "port": 1, "tags": ["a"], "status": "Unready"});
        assert_eq!(
            served(&[unready, json!({"host": "h", "port": 1, "tags": ["b"]})]).endpoints()[0]
                .weight,
            0
        );
    }

    #[test]
    fn an_empty_list_ends_the_wait_for_the_registry() {
        assert!(served(&[]).awaits_registry);
        assert!(!served(&[json!({})]).awaits_registry);
    }
}
