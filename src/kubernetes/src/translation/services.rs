//! Builds the Service that gives a Gateway its address. It has no selector, because the pods are
//! in another namespace. Its slices copy their endpoints.

use std::collections::BTreeMap;

use raftgate_model::spec::GatewayMode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::reader::{Reader, digest};
use crate::endpoints::ServiceSpec;
use crate::server::{GATEWAY_GROUP, Id, Object, ObjectKind, SERVICE_LABEL};

/// The label of the objects that the controller writes. Its value identifies the installation.
pub(crate) const CLUSTER_LABEL: &str = "raftgate.internal/cluster";
const LABEL_CHARS_MAX: usize = 63;

/// The field `infrastructure` of a Gateway.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Infrastructure {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    pub(super) parameters_ref: Option<Value>,
}

/// Returns the Service of a Gateway.
pub(crate) fn service_id(gateway: &Id) -> Id {
    let name = &gateway.name;
    let is_plain = name.len() <= 48
        && name.starts_with(|it: char| it.is_ascii_lowercase())
        && !name.contains('.');
    let stem = match is_plain {
        true => name.clone(),
        false => format!(
            "g{}-{}",
            name.replace('.', "-").chars().take(30).collect::<String>(),
            digest(name)
        ),
    };
    Id::new(
        ObjectKind::Service,
        &gateway.namespace,
        &format!("{stem}-raftgate"),
    )
}

/// Returns the slice of a Gateway's Service for an address family.
pub(crate) fn slice_id(service: &Id, family: &str) -> Id {
    let name = format!("{}-{}", service.name, family.to_lowercase());
    Id::new(ObjectKind::EndpointSlice, &service.namespace, &name)
}

/// A port of a Gateway.
pub(super) struct Port {
    pub(super) number: u16,
    /// The port that the pods bind.
    pub(super) target: u16,
    pub(super) has_tcp: bool,
    pub(super) has_udp: bool,
}

impl Port {
    /// Returns the name and the protocol of each of its entries in the Service and the slices.
    fn entries(&self) -> impl Iterator<Item = (String, &'static str, &Port)> {
        let udp = self
            .has_udp
            .then(|| (format!("udp-{}", self.number), "UDP", self));
        self.has_tcp
            .then(|| (format!("port-{}", self.number), "TCP", self))
            .into_iter()
            .chain(udp)
    }
}

/// Returns the objects for a Gateway. `parameters` replace fields of the Service.
pub(super) fn of(
    reader: &Reader<'_>,
    gateway: &Object,
    infrastructure: &Infrastructure,
    addresses: &[String],
    ports: &[Port],
    parameters: &BTreeMap<String, Value>,
) -> Vec<(Id, Value)> {
    let settings = reader.settings;
    let GatewayMode::Service {
        service_type,
        traffic_policy,
        ref class,
        ..
    } = settings.gateway.mode
    else {
        return Vec::new();
    };
    if ports.is_empty() || gateway.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let service_type = parameters
        .get("type")
        .and_then(Value::as_str)
        .unwrap_or(service_type);
    let id = service_id(&gateway.id);
    let owner = json!({"apiVersion": format!("{GATEWAY_GROUP}/v1"), "kind": "Gateway",
        "name": gateway.id.name, "uid": gateway.metadata.uid, "controller": true});
    let metadata = |name: &str, labels: Value| {
        let mut metadata = json!({"name": name, "namespace": id.namespace, "ownerReferences": [owner],
            "labels": labels});
        metadata["labels"][CLUSTER_LABEL] = json!(*settings.cluster_label);
        if gateway.id.name.len() <= LABEL_CHARS_MAX {
            metadata["labels"][format!("{GATEWAY_GROUP}/gateway-name")] = json!(gateway.id.name);
        }
        metadata
    };
    let of_service = ports.iter().flat_map(Port::entries).map(|(name, protocol,
        port)| json!({"name": name, "protocol": protocol, "port": port.number, "targetPort": port.target}));
    let mut service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata(&id.name, json!(infrastructure.labels)),
        "spec": {"type": service_type, "ports": of_service.collect::<Value>()},
    });
    service["metadata"]["annotations"] = json!(infrastructure.annotations);
    if service_type != "ClusterIP" {
        service["spec"]["externalTrafficPolicy"] = traffic_policy.into();
    }
    if let Some(class) = class.as_ref().filter(|_| service_type == "LoadBalancer") {
        service["spec"]["loadBalancerClass"] = json!(class);
    }
    // Only the families of the pods' Service have endpoints to copy.
    let pods = settings.gateway.pods.as_ref();
    let pods = pods
        .and_then(|(namespace, name)| reader.get(&Id::new(ObjectKind::Service, namespace, name)));
    // The API server keeps a second family if the policy is only omitted.
    match pods.map_or(0, |pods| pods.spec::<ServiceSpec>().ip_families.len()) {
        0 => {}
        1 => service["spec"]["ipFamilyPolicy"] = "SingleStack".into(),
        _ => service["spec"]["ipFamilyPolicy"] = "PreferDualStack".into(),
    }
    if let ([address], "LoadBalancer") = (addresses, service_type) {
        service["spec"]["loadBalancerIP"] = json!(address);
    }
    for (name, value) in parameters {
        service["spec"][name] = value.clone();
    }
    let slice = |family: &str| {
        let own = slice_id(&id, family);
        let labels = json!({SERVICE_LABEL: id.name, "endpointslice.kubernetes.io/managed-by": "raftgate.internal"});
        let ports = ports.iter().flat_map(Port::entries)
            .map(|(name, protocol, port)| json!({"name": name, "protocol": protocol, "port": port.target}));
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": metadata(&own.name, labels),
            "addressType": family,
            "ports": ports.collect::<Value>(),
        });
        (own, slice)
    };
    vec![slice("IPv4"), slice("IPv6"), (id.clone(), service)]
}
