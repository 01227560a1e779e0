//! The `Service` kind: a backend and its endpoints. Endpoints that register themselves send a
//! document that is declared here too.

pub(crate) mod balancing;
pub(crate) mod buffering;
pub(crate) mod credentials;
pub(crate) mod failover;
pub(super) mod fields;
pub(crate) mod health_check;
pub(crate) mod options;
pub(crate) mod overload;
pub(crate) mod parse;
pub(crate) mod registration;
pub(crate) mod schemes;
pub(crate) mod spec;
pub(crate) mod tls;

use std::sync::LazyLock;

use serde_json::Value;

use self::registration::Registration;
use self::spec::{Protocol, ServiceSpec};
use super::columns::{Column, names, or_dash};
use super::{Declaration, KindInfo, Role};
use crate::schema::report::{FieldError, Parsed};
use crate::schema::respell::respelled;
use crate::schema::{Type, cursor};

pub(super) static KIND: KindInfo = KindInfo {
    code: 2,
    name: "Service",
    plural: "services",
    aliases: &["svc"],
    doc: "A backend: its endpoints, and how the gateway connects to them and checks their health.",
    since: 0,
    if_deleted: Some(
        "their share of requests gets a 500 response, or UNAVAILABLE over gRPC, and nothing is \
         mirrored to it,",
    ),
    is_delegable: true,
    columns: &[
        Column::new("PROTOCOL", protocol),
        Column::new("ENDPOINTS", endpoints),
    ],
    validate: |spec| parse_service(spec).map(|parsed| parsed.warnings),
    role: Role::Backend,
    declaration: Declaration::new(fields::spec),
};

/// The type of an endpoint's registration request.
pub static REGISTRATION: LazyLock<Type> = LazyLock::new(fields::registration);

/// Parses a `Service` spec, or returns up to 64 errors.
pub fn parse_service(document: &Value) -> Result<Parsed<ServiceSpec>, Vec<FieldError>> {
    cursor::parse(KIND.spec(), &document.into(), parse::service)
}

/// Parses an endpoint's registration request, or returns up to 64 errors.
pub fn parse_registration(document: &Value) -> Result<Parsed<Registration>, Vec<FieldError>> {
    // A registration is stored in the form that `Registration::document` returns.
    let respelled = respelled(&REGISTRATION, document);
    cursor::parse(
        &REGISTRATION,
        &respelled.as_ref().unwrap_or(document).into(),
        parse::registration::registration,
    )
}

fn protocol(spec: &Value) -> String {
    let protocol = spec["protocol"].as_str().or(spec.get("files").map(|_| "-"));
    protocol.unwrap_or(Protocol::default().as_str()).to_owned()
}

fn endpoints(spec: &Value) -> String {
    if let Some(root) = spec["files"]["root"].as_str() {
        let path = spec["files"]["path"].as_str().unwrap_or_default();
        return format!("files in {root}/{}", path.trim_matches('/'));
    }
    let listed = names(&spec["endpoints"], "/address");
    let source = spec["discovery"]["source"].as_str();
    let registry = source.map(|source| format!("from {source}"));
    let both = listed.into_iter().chain(registry);
    or_dash(both.reduce(|listed, registry| format!("{listed} and {registry}")))
}
