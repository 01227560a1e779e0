//! Reads the ConfigMap that shapes a Gateway's Service.

use std::collections::BTreeMap;

use raftgate_model::spec::GatewayMode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::objects::Reference;
use super::reader::{Checked, Fault, Reader};
use crate::server::{Id, ObjectKind, SERVICE_ENTRY};

/// The fields of the Service's spec that a ConfigMap may set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Parameters {
    r#type: Option<ServiceType>,
    load_balancer_class: Option<String>,
    load_balancer_source_ranges: Option<Vec<String>>,
    external_traffic_policy: Option<TrafficPolicy>,
    ip_families: Option<Vec<Family>>,
    ip_family_policy: Option<FamilyPolicy>,
}

#[derive(Debug, Serialize, Deserialize)]
enum ServiceType {
    LoadBalancer,
    NodePort,
    #[serde(rename = "ClusterIP")]
    ClusterIp,
}

#[derive(Debug, Serialize, Deserialize)]
enum TrafficPolicy {
    Local,
    Cluster,
}

#[derive(Debug, Serialize, Deserialize)]
enum Family {
    #[serde(rename = "IPv4")]
    Ipv4,
    #[serde(rename = "IPv6")]
    Ipv6,
}

#[derive(Debug, Serialize, Deserialize)]
enum FamilyPolicy {
    #[serde(rename = "SingleStack")]
    Single,
    #[serde(rename = "PreferDualStack")]
    PreferDual,
    #[serde(rename = "RequireDualStack")]
    RequireDual,
}

fn invalid(message: impl std::fmt::Display) -> Fault {
    Fault::new("InvalidParameters", message)
}

/// Returns the ConfigMap that a Gateway's `parametersRef` names. An error stops the Gateway.
pub(super) fn target(
    reader: &Reader<'_>,
    gateway: &Id,
    reference: Option<&Value>,
) -> Checked<Option<Id>> {
    let Some(reference) = reference.map(|it| Reference::deserialize(it).unwrap_or_default()) else {
        return Ok(None);
    };
    if !reference.is(ObjectKind::ConfigMap, ObjectKind::Service) {
        return Err(invalid(
            "`parametersRef` must have the group \"\" and the kind ConfigMap",
        ));
    }
    if matches!(reader.settings.gateway.mode, GatewayMode::Shared(_)) {
        return Err(invalid(
            "`parametersRef` shapes a Service, but the Gateways share the nodes' addresses; \
             remove it",
        ));
    }
    Ok(Some(Id::new(
        ObjectKind::ConfigMap,
        &gateway.namespace,
        &reference.name,
    )))
}

/// Returns the fields of the Service's spec that the ConfigMap sets.
pub(super) fn read(reader: &Reader<'_>, id: &Id) -> Checked<BTreeMap<String, Value>> {
    let fail = |problem: &dyn std::fmt::Display| {
        invalid(format!(
            "{id}: {problem}; the Gateway's Service is neither created nor changed"
        ))
    };
    let map = reader.get(id).ok_or_else(|| fail(&"it does not exist"))?;
    let mut entries: BTreeMap<String, String> = map.spec();
    let text = entries.remove(SERVICE_ENTRY).filter(|_| entries.is_empty());
    let text = text.ok_or_else(|| fail(&format!("its only entry must be `{SERVICE_ENTRY}`")))?;
    let parameters: Parameters =
        serde_norway::from_str(text.trim_start_matches('\u{feff}')).map_err(|it| fail(&it))?;
    let mut ranges = parameters.load_balancer_source_ranges.iter().flatten();
    if let Some(range) = ranges.find(|it| it.trim().parse::<ipnet::IpNet>().is_err()) {
        return Err(fail(&format!(
            "{range:?} is not a network such as 192.0.2.0/24"
        )));
    }
    let fields = serde_json::to_value(parameters).and_then(serde_json::from_value);
    let mut fields: BTreeMap<String, Value> = fields.map_err(|it| fail(&it))?;
    fields.retain(|_, value| !value.is_null());
    let GatewayMode::Service { service_type, .. } = reader.settings.gateway.mode else {
        return Ok(fields);
    };
    let own_type = fields
        .get("type")
        .and_then(Value::as_str)
        .unwrap_or(service_type);
    let is_misplaced = |name: &&String| match name.as_str() {
        "loadBalancerClass" | "loadBalancerSourceRanges" => own_type != "LoadBalancer",
        other => other == "externalTrafficPolicy" && own_type == "ClusterIP",
    };
    match fields.keys().find(is_misplaced) {
        Some(name) => Err(fail(&format!(
            "`{name}` has no effect for the `type` {own_type}"
        ))),
        None => Ok(fields),
    }
}
