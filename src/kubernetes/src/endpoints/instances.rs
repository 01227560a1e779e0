//! Finds the instances of one port of a Service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use itertools::Itertools as _;
use raftgate_model::spec::{Instance, InstanceStatus, KubernetesSpec, Via};
use serde::Deserialize;
use serde_json::Value;

use crate::server::{Id, Object, ObjectKind, Store};

/// The end of a port's name or number that selects a UDP port.
pub(crate) const UDP_SUFFIX: &str = ":udp";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceSpec {
    pub(crate) r#type: String,
    pub(crate) ports: Vec<Port>,
    pub(crate) external_name: String,
    pub(crate) ip_families: Vec<String>,
    external_traffic_policy: String,
    pub(crate) traffic_distribution: String,
    #[serde(rename = "clusterIPs")]
    pub(crate) cluster_ips: Vec<String>,
}

/// A port of a Service or of a slice.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) port: Option<u16>,
    protocol: Option<String>,
    node_port: Option<u16>,
    pub(crate) app_protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Slice {
    pub(crate) address_type: String,
    pub(crate) endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Endpoint {
    pub(crate) addresses: Vec<String>,
    pub(crate) conditions: BTreeMap<String, bool>,
    pub(crate) node_name: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) target_ref: Value,
}

/// The instances, and the reason why some or all are missing.
#[derive(Default)]
pub(super) struct Found {
    pub(super) instances: Vec<Instance>,
    pub(super) problem: Option<String>,
}

impl ServiceSpec {
    /// Returns the TCP port with this name or number, or the only one. With the suffix `:udp`, it is a UDP port.
    pub(crate) fn port(&self, wanted: Option<&str>) -> Result<&Port, String> {
        if self.r#type == "ExternalName" {
            return Err("the Service has the type ExternalName, which is not supported".to_owned());
        }
        let of_udp = wanted.and_then(|wanted| wanted.strip_suffix(UDP_SUFFIX));
        let protocol = if of_udp.is_some() { "UDP" } else { "TCP" };
        let wanted = of_udp.or(wanted);
        let ports = self
            .ports
            .iter()
            .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == protocol);
        let Some(wanted) = wanted else {
            return ports.exactly_one().map_err(|_| {
                "the Service does not have exactly one TCP port; write NAMESPACE/NAME:PORT"
                    .to_owned()
            });
        };
        let found = ports
            .clone()
            .find(|it| it.name == wanted || it.port.is_some_and(|it| wanted.parse() == Ok(it)));
        let valid = || ports.filter_map(|it| it.port).join(", ");
        found.ok_or_else(|| {
            format!(
                "the Service has no {protocol} port {wanted}; valid values are {}",
                valid()
            )
        })
    }
}

impl Endpoint {
    pub(crate) fn is_ready(&self) -> bool {
        self.conditions.get("ready") != Some(&false)
    }

    fn is_draining(&self) -> bool {
        ["serving", "terminating"]
            .iter()
            .all(|it| self.conditions.get(*it) == Some(&true))
    }

    pub(crate) fn pod(&self) -> Option<&str> {
        self.target_ref["name"].as_str()
    }
}

/// Splits `NAMESPACE/NAME:PORT`, whose port is optional.
pub(super) fn parse_name(name: &str) -> Option<(Id, Option<&str>)> {
    let (namespace, rest) = name.split_once('/')?;
    let (name, port) = rest
        .split_once(':')
        .map_or((rest, None), |(name, port)| (name, Some(port)));
    Some((Id::new(ObjectKind::Service, namespace, name), port))
}

/// Returns the IP addresses or hostnames of a Service's load balancer.
fn balancer_addresses(service: &Object) -> Vec<String> {
    let status = service.status();
    let entries = status["loadBalancer"]["ingress"]
        .as_array()
        .into_iter()
        .flatten();
    entries
        .filter_map(|it| Some(it["ip"].as_str().or(it["hostname"].as_str())?.to_owned()))
        .collect()
}

/// Returns the addresses at which clients reach a Service.
pub(crate) fn service_addresses(service: &Object) -> Vec<String> {
    match service.spec::<ServiceSpec>() {
        spec if spec.r#type != "LoadBalancer" => spec.cluster_ips,
        _ => balancer_addresses(service),
    }
}

pub(super) fn of(name: &str, store: &Store, settings: &KubernetesSpec) -> Found {
    let mut found = find(name, store, settings).unwrap_or_else(|problem| Found {
        problem: Some(problem),
        ..Found::default()
    });
    let is_allowed = |host: &str| match (
        host.parse::<IpAddr>().map(|it| it.to_canonical()),
        &settings.allowed_networks[..],
    ) {
        (Ok(IpAddr::V4(ip)), []) => {
            !ip.is_loopback() && !ip.is_link_local() && !ip.is_unspecified()
        }
        (Ok(IpAddr::V6(ip)), []) => {
            !ip.is_loopback() && !ip.is_unicast_link_local() && !ip.is_unspecified()
        }
        (Ok(ip), networks) => networks.iter().any(|it| it.contains(&ip)),
        (Err(_), networks) => networks.is_empty() && settings.via == Via::LoadBalancer,
    };
    for refused in found.instances.extract_if(.., |it| !is_allowed(&it.host)) {
        found.problem = Some(format!("{} is not in `allowedNetworks`", refused.host));
    }
    if found.instances.is_empty() {
        found
            .problem
            .get_or_insert_with(|| "the Service has no ready endpoint".to_owned());
    }
    found
}

fn find(name: &str, store: &Store, settings: &KubernetesSpec) -> Result<Found, String> {
    let (id, port) = parse_name(name).ok_or("the name must be NAMESPACE/NAME:PORT")?;
    if !settings.namespaces.is_empty() && !settings.namespaces.contains(&id.namespace) {
        return Err("the namespace is not in `namespaces`".to_owned());
    }
    let service = store.get(&id).ok_or("the Service does not exist")?;
    let spec: ServiceSpec = service.spec();
    let port = spec.port(port)?;
    let (mut found, hosts) = pods(&id, &spec, port, store);
    match settings.via {
        _ if found.instances.is_empty() => {}
        Via::Pod => {}
        Via::NodePort => {
            let port = port.node_port.ok_or("the Service has no node port")?;
            let nodes = store.all(ObjectKind::Node, "");
            let nodes = nodes.filter(|it| {
                spec.external_traffic_policy != "Local" || hosts.contains(&it.id.name)
            });
            found.instances = nodes
                .filter_map(node_address)
                .map(|it| Instance::new(it, Some(port)))
                .collect();
        }
        Via::LoadBalancer => {
            found.instances = balancer_addresses(service)
                .into_iter()
                .map(|it| Instance::new(it, port.port))
                .collect();
            found.problem = found
                .instances
                .is_empty()
                .then(|| "the Service has no load balancer".to_owned());
        }
    }
    Ok(found)
}

fn node_address(node: &Object) -> Option<String> {
    let status = Some(node.status()).filter(|it| it["ready"] == true)?;
    let internal = status["addresses"]
        .as_array()?
        .iter()
        .find(|it| it["type"] == "InternalIP")?;
    internal["address"].as_str().map(str::to_owned)
}

/// Merges the slices of a Service. Also returns the nodes of the pods that get requests.
fn pods(service: &Id, spec: &ServiceSpec, port: &Port, store: &Store) -> (Found, BTreeSet<String>) {
    let mut slices: Vec<Slice> = store.slices_of(service).map(Object::spec).collect();
    let has_names = slices
        .extract_if(.., |it| it.address_type == "FQDN")
        .count()
        > 0;
    // A pod with two addresses keeps that of the Service's first family.
    let family = spec.ip_families.first().map_or("IPv4", String::as_str);
    slices.sort_by_key(|it| it.address_type != family);
    let mut endpoints = Vec::new();
    for slice in &slices {
        let target = slice
            .ports
            .iter()
            .flatten()
            .find(|it| it.name == port.name)
            .and_then(|it| it.port);
        let usable = slice
            .endpoints
            .iter()
            .flatten()
            .filter(|it| it.is_ready() || it.is_draining());
        endpoints.extend(usable.filter_map(|it| Some((it.addresses.first()?, target?, it))));
    }
    // A new pod can have the address of one that is terminating.
    endpoints.sort_by_key(|(_, _, it)| !it.is_ready());
    let has_ready = endpoints.first().is_some_and(|(_, _, it)| it.is_ready());
    let distinct = endpoints
        .into_iter()
        .unique_by(|(address, port, it)| (it.pod().unwrap_or(address), *port));
    let mut found = Found {
        problem: has_names.then(|| "slices of type FQDN are not supported".to_owned()),
        ..Found::default()
    };
    let mut hosts = BTreeSet::new();
    for (address, port, endpoint) in distinct.unique_by(|(address, port, _)| (*address, *port)) {
        let is_used = endpoint.is_ready() || !has_ready;
        hosts.extend(endpoint.node_name.clone().filter(|_| is_used));
        found.instances.push(Instance {
            status: if is_used {
                InstanceStatus::Ready
            } else {
                InstanceStatus::Draining
            },
            metadata: endpoint
                .zone
                .iter()
                .map(|it| ("zone".to_owned(), it.clone()))
                .collect(),
            ..Instance::new(address, Some(port))
        });
    }
    (found, hosts)
}
