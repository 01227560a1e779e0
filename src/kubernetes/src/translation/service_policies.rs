//! Finds the settings of a Service's port that come from policies, for all kinds of routes.

use raftgate_model::hostname::without_dot;
use raftgate_model::managed::ObjectType;
use serde_json::{Map, Value, json};

use super::attachments::{self, Attachments, Use, note_missing_section, selected_sections};
use super::own_objects::{CYCLE, backend_fields};
use super::reader::{Checked, Fault, Reader};
use crate::endpoints::{Port, ServiceSpec};
use crate::server::{Object, ObjectKind};

/// The settings of one port.
pub(super) struct PortSettings {
    pub(super) port: Port,
    /// The fields of the port's BackendPolicy, `policies`, and the `endpoints` of an external host.
    pub(super) fields: Map<String, Value>,
    /// The first RequestPolicy that cannot be resolved, whose absence fails closed.
    pub(super) resolved: Checked,
    /// The use of the BackendPolicy.
    pub(super) usage: Option<Use>,
}

/// Returns the settings of the port with this name or number.
pub(super) fn of(reader: &Reader<'_>, service: &Object, wanted: &str) -> Checked<PortSettings> {
    let spec: ServiceSpec = service.spec();
    let not_found = |problem| Fault::new("BackendNotFound", format!("{}: {problem}", service.id));
    let mut fields = Map::new();
    let port = if spec.r#type == "ExternalName" {
        let host = without_dot(&spec.external_name);
        let rights = reader.rights(&service.id.namespace).map_err(str::to_owned);
        let refused = |problem| {
            Fault::new(
                "RefNotPermitted",
                format!("{} is an external host, so {problem}", service.id),
            )
        };
        rights
            .and_then(|it| it.check_backend(host))
            .map_err(refused)?;
        // Such a Service does not need to list its ports.
        let wanted = wanted.trim_end_matches(crate::endpoints::UDP_SUFFIX);
        let number = wanted.parse().ok();
        let listed = spec
            .ports
            .iter()
            .find(|it| it.name == wanted || it.port == number);
        let port = listed.cloned().unwrap_or_default();
        let number = port
            .port
            .or(number)
            .ok_or_else(|| not_found(format!("it has no port {wanted}")))?;
        fields.insert(
            "endpoints".to_owned(),
            json!([{"address": format!("{host}:{number}")}]),
        );
        port
    } else {
        spec.port(Some(wanted)).map_err(not_found)?.clone()
    };
    let sections = Vec::from_iter(spec.ports.iter().map(|it| it.name.as_str()));
    let attached = Attachments::of(reader, service, &sections);
    let (policies, fits) = attachments::apply(reader, attached.including(&port.name).iter());
    fields.extend((!policies.is_empty()).then(|| ("policies".to_owned(), json!(policies))));
    let usage = add_backend_policy(reader, service, &sections, &port.name, &mut fields)?;
    if spec.traffic_distribution.starts_with("Prefer") {
        let balancing = fields.entry("loadBalancing").or_insert(json!({}));
        if balancing["preferZone"].is_null() && balancing["hashOn"].is_null() {
            balancing["preferZone"] = true.into();
        }
    }
    Ok(PortSettings {
        port,
        fields,
        resolved: attached.resolved.and(fits),
        usage,
    })
}

/// Adds the fields of the most specific and oldest BackendPolicy that is valid, and returns its use.
fn add_backend_policy(
    reader: &Reader<'_>,
    service: &Object,
    sections: &[&str],
    port: &str,
    fields: &mut Map<String, Value>,
) -> Checked<Option<Use>> {
    let id = &service.id;
    let mut candidates = Vec::new();
    for policy in reader.policies_of(ObjectKind::BackendPolicy, id) {
        let selected = selected_sections(policy, id);
        let missing = selected
            .iter()
            .flatten()
            .filter(|it| !sections.contains(&it.as_str()));
        missing.for_each(|it| note_missing_section(reader, &policy.id, id, it));
        if selected
            .as_ref()
            .is_none_or(|it| it.iter().any(|it| it == port))
        {
            candidates.push((policy, selected.map(|_| port.to_owned())));
        }
    }
    candidates.sort_by_key(|(_, section)| section.is_none());
    let mut chosen: Option<Use> = None;
    for (policy, section) in candidates {
        let mut usage = Use {
            policy: policy.id.clone(),
            target: id.clone(),
            section,
            is_named: false,
            fault: None,
        };
        match &chosen {
            Some(first) if first.section == usage.section => {
                usage.fault = Some(Fault::new(
                    "Conflicted",
                    format!("the older {} has the same target", first.policy),
                ));
            }
            Some(_) => continue,
            None => match backend_fields(reader, policy, false) {
                Ok(own) => {
                    fields.extend(own.as_object().cloned().unwrap_or_default());
                    chosen = Some(usage.clone());
                }
                Err(fault) if fault.reason == CYCLE && reader.fallback_depth.get() > 0 => {
                    return Err(fault);
                }
                Err(fault) if may_encrypt(policy) => {
                    reader.note_use(usage);
                    return Err(Fault::new(
                        "InvalidBackendTLS",
                        format!("{}: {}", policy.id, fault.message),
                    ));
                }
                Err(_) => {}
            },
        }
        reader.note_use(usage);
    }
    Ok(chosen)
}

/// Returns true if a BackendPolicy has `tls`, `protocol` or `credentials`, or a field that may be a
/// misspelling of them.
fn may_encrypt(policy: &Object) -> bool {
    let spec: Map<String, Value> = policy.spec();
    let is_unknown = |name: &str| ObjectType::BackendPolicy.spec().field(name).is_none();
    spec.keys()
        .any(|name| ["tls", "protocol", "credentials"].contains(&name.as_str()) || is_unknown(name))
}
