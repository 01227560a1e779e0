//! Writes the Services of Gateways, and copies the endpoints of the pods into their slices.

use std::sync::Arc;

use itertools::Itertools as _;
use serde_json::{Value, json};

use super::served::Pods;
use crate::endpoints::Slice;
use crate::server::{Call, Change, Id, Object, ObjectKind, Store};
use crate::translation::{CLUSTER_LABEL, Gateways, Settings, digest, service_id, slice_id};

/// The annotation that shows whether the planned object has changed, even by losing a field.
const DIGEST: &str = "raftgate.internal/digest";

pub(super) struct Infrastructure {
    label: Arc<str>,
    /// The Service of the pods.
    pods: Option<Id>,
}

/// Returns the Gateway that `service` is meant for.
fn gateway_of(service: &Id, gateways: &Gateways) -> Option<Id> {
    let owner =
        gateways.infrastructure.get(service)?["metadata"]["ownerReferences"][0]["name"].as_str()?;
    Some(Id::new(ObjectKind::Gateway, &service.namespace, owner))
}

/// Returns the objects that depend on a Gateway's Service or slice: the Gateway, its ListenerSets
/// and its slices.
pub(super) fn dependents(id: &Id, gateways: &Gateways) -> Vec<Id> {
    let Some(gateway) = gateway_of(id, gateways) else {
        return Vec::new();
    };
    let parents = gateways
        .parents
        .iter()
        .filter(|(_, it)| it.gateway == gateway);
    let slices = ["IPv4", "IPv6"].map(|it| slice_id(&service_id(&gateway), it));
    parents.map(|(id, _)| id.clone()).chain(slices).collect()
}

/// Returns true if `stored` has all fields of `planned`. The API server adds defaults.
fn contains(stored: &Value, planned: &Value) -> bool {
    match (stored, planned) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, it)| contains(&stored[name], it)),
        (Value::Array(stored), Value::Array(planned)) => {
            stored.len() == planned.len()
                && stored
                    .iter()
                    .zip(planned)
                    .all(|(one, other)| contains(one, other))
        }
        _ => stored == planned,
    }
}

impl Infrastructure {
    pub(super) fn new(settings: &Settings) -> Infrastructure {
        let pods = settings.gateway.pods.as_ref();
        Infrastructure {
            label: Arc::clone(&settings.cluster_label),
            pods: pods.map(|(namespace, name)| Id::new(ObjectKind::Service, namespace, name)),
        }
    }

    fn owns(&self, object: &Object) -> bool {
        object.label(CLUSTER_LABEL) == Some(&self.label)
    }

    pub(super) fn is_of_pods(&self, change: &Change) -> bool {
        self.pods
            .as_ref()
            .is_some_and(|it| change.services.contains(it))
    }

    fn pod_slices<'a>(&'a self, store: &'a Store) -> impl Iterator<Item = Slice> + 'a {
        self.pods
            .iter()
            .flat_map(|it| store.slices_of(it))
            .map(Object::spec)
    }

    pub(super) fn ready_pods(&self, store: &Store) -> Pods {
        let mut pods = Pods::new();
        for endpoint in self
            .pod_slices(store)
            .flat_map(|it| it.endpoints)
            .flatten()
            .filter(|it| it.is_ready())
        {
            let name = endpoint
                .pod()
                .map_or_else(|| endpoint.addresses.concat(), str::to_owned);
            pods.entry(name).or_default().extend(
                endpoint
                    .addresses
                    .iter()
                    .flat_map(|it| it.parse::<std::net::IpAddr>()),
            );
        }
        pods
    }

    /// Returns the stored and planned slices that copy the pods.
    pub(super) fn slices(&self, store: &Store, planned: Option<&Gateways>) -> Vec<Id> {
        let stored = store
            .all(ObjectKind::EndpointSlice, "")
            .filter(|it| self.owns(it))
            .map(|it| &it.id);
        stored
            .chain(planned.into_iter().flat_map(|it| it.infrastructure.keys()))
            .cloned()
            .collect()
    }

    /// Returns the endpoints of the pods, or `None` if they have no slice of this family.
    fn endpoints(&self, store: &Store, family: &Value) -> Option<Value> {
        let slices: Vec<Slice> = self
            .pod_slices(store)
            .filter(|it| *family == it.address_type)
            .collect();
        let endpoints = slices
            .iter()
            .flat_map(|it| it.endpoints.iter().flatten())
            .sorted_by_key(|it| &it.addresses);
        let copies = endpoints.map(|it| {
            let mut copy = json!({"addresses": it.addresses, "conditions": it.conditions});
            for (field, value) in [("nodeName", &it.node_name), ("zone", &it.zone)] {
                if let Some(value) = value {
                    copy[field] = json!(value);
                }
            }
            // The load balancers of k3s, GKE and AWS skip an endpoint that does not name its pod.
            if it.target_ref.is_object() {
                copy["targetRef"] = it.target_ref.clone();
            }
            copy
        });
        Some(copies.collect()).filter(|_| !slices.is_empty())
    }

    /// Returns the write that an object needs. Without `planned`, only endpoints are written.
    pub(super) fn call(&self, id: &Id, store: &Store, planned: Option<&Gateways>) -> Option<Call> {
        let stored = store.get(id);
        let planned = planned.filter(|it| !it.frozen.contains(id));
        // Another installation leaves its objects behind if the Gateway moves to our class.
        let is_adoptable = |it: &Object| it.label(CLUSTER_LABEL).is_some();
        let is_planned = planned.is_some_and(|it| it.infrastructure.contains_key(id));
        if stored.is_some_and(|it| !(self.owns(it) || (is_planned && is_adoptable(it)))) {
            return None;
        }
        match planned.map(|it| (it, it.infrastructure.get(id))) {
            Some((_, None)) => {
                let stored = stored.filter(|it| it.metadata.deletion_timestamp.is_none())?;
                Some(Call::delete(store.path(id), &stored.metadata.uid))
            }
            Some((gateways, Some(object))) => {
                // A slice would add endpoints to another's Service of the same name.
                let service = store.get(&service_id(&gateway_of(id, gateways)?));
                service.is_none_or(is_adoptable).then(|| {
                    self.apply(id, store, object.clone())
                        .or_else(|| self.copy(stored?, store))
                })?
            }
            None => self.copy(stored?, store),
        }
    }

    fn apply(&self, id: &Id, store: &Store, mut object: Value) -> Option<Call> {
        let is_slice = id.kind == ObjectKind::EndpointSlice;
        let digest = digest(&object.to_string());
        let is_current = |stored: &Object| {
            let spec: Value = stored.spec();
            let has_fields = if is_slice {
                contains(&spec["ports"], &object["ports"])
            } else {
                contains(&spec, &object["spec"])
            };
            has_fields && stored.metadata.annotations.get(DIGEST) == Some(&digest)
        };
        if store.get(id).is_some_and(is_current) {
            return None;
        }
        if is_slice {
            object["endpoints"] = self.endpoints(store, &object["addressType"])?;
        }
        object["metadata"]["annotations"][DIGEST] = digest.into();
        Some(Call::apply(&store.path(id), &object))
    }

    fn copy(&self, slice: &Object, store: &Store) -> Option<Call> {
        if slice.id.kind != ObjectKind::EndpointSlice {
            return None;
        }
        let spec: Value = slice.spec();
        let Some(endpoints) = self.endpoints(store, &spec["addressType"]) else {
            // The pods have lost this family, and other pods could get their addresses.
            let has_other_family = self.pod_slices(store).next().is_some();
            return has_other_family
                .then(|| Call::delete(store.path(&slice.id), &slice.metadata.uid));
        };
        let is_same = spec["endpoints"] == endpoints
            || (spec["endpoints"].is_null() && endpoints == json!([]));
        let patch = json!({"metadata": {"resourceVersion": slice.metadata.resource_version}, "endpoints": endpoints});
        (!is_same).then(|| Call::merge(store.path(&slice.id), &patch))
    }
}
