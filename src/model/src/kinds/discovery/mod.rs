//! The `Discovery` kind: a service registry. The `discovery` field of a service, which selects
//! instances from a registry, is declared here too.

pub(crate) mod docker;
pub(crate) mod eureka;
pub(super) mod fields;
pub(crate) mod ingress;
pub(crate) mod instance;
pub(crate) mod kubernetes;
pub(super) mod parse;
pub(crate) mod spec;

use serde_json::Value;

use self::docker::DockerSpec;

use self::kubernetes::KubernetesSpec;
use self::spec::{DiscoverySpec, RouteTemplate};
use super::columns::{Column, names, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::cursor;
use crate::schema::report::{FieldError, Parsed};

pub(super) static KIND: KindInfo = KindInfo {
    code: 5,
    name: "Discovery",
    plural: "discoveries",
    aliases: &["registry", "registries"],
    doc: "A service registry whose instances become the endpoints of services, and whose services \
          can get routes automatically.",
    since: 0,
    if_deleted: Some("they have no endpoints from it"),
    is_delegable: false,
    columns: &[
        Column::new("TYPE", |spec| {
            or_dash(spec["type"].as_str().map(str::to_owned))
        }),
        Column::new("ADDRESSES", |spec| {
            let connection = spec["connection"]
                .as_str()
                .map(|it| format!("[kubernetes.{it}]"));
            or_dash(
                names(&spec["addresses"], "")
                    .or_else(|| names(&spec["servers"], ""))
                    .or(connection),
            )
        }),
    ],
    validate: |spec| parse_discovery(spec).map(|parsed| parsed.warnings),
    role: Role::Setting,
    declaration: Declaration::new(fields::spec),
};

/// Parses a `Discovery` of type Kubernetes. Returns `None` for the other types.
pub fn parse_kubernetes(
    document: &Value,
) -> Option<Result<Parsed<KubernetesSpec>, Vec<FieldError>>> {
    (document["type"] == "Kubernetes")
        .then(|| cursor::parse(KIND.spec(), &document.into(), kubernetes::parse))
}

/// Parses a `Discovery` of type Docker. Returns `None` for the other types.
pub fn parse_docker(document: &Value) -> Option<Result<Parsed<DockerSpec>, Vec<FieldError>>> {
    (document["type"] == "Docker")
        .then(|| cursor::parse(KIND.spec(), &document.into(), docker::parse))
}

/// Returns the `routes` of a stored `Discovery` of any type.
pub fn route_template_of(spec: &[u8]) -> Option<RouteTemplate> {
    let document: Value = serde_json::from_slice(spec).ok()?;
    parse_discovery(&document).ok()?.spec.routes
}

/// Parses a `Discovery` spec, or returns up to 64 errors.
pub fn parse_discovery(document: &Value) -> Result<Parsed<DiscoverySpec>, Vec<FieldError>> {
    let mut parsed = cursor::parse(KIND.spec(), &document.into(), parse::discovery)?;
    if let Some(template) = &mut parsed.spec.routes
        && let Some(service) = document.pointer("/routes/service")
    {
        template.service = service.clone();
    }
    Ok(parsed)
}
