//! Parses services and their endpoints.

pub(crate) mod health_check;
mod overload;
pub(crate) mod registration;
pub(crate) mod tls;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::balancing;
use super::options::{self, check_socket, socket_path};
use super::schemes::split_url;
use crate::intent::{self, Intent};
use crate::kinds::{discovery, policy};
use crate::schema::cursor::{Cursor, Object, Pointer};
use crate::schema::host;
use crate::schema::report::Report;
use crate::spec::ServiceTls;
use crate::spec::{Endpoint, LoadBalancing, Protocol, ServiceSpec};

pub(super) const PROTOCOLS: [Protocol; 4] = [
    Protocol::Http1,
    Protocol::H2c,
    Protocol::Https,
    Protocol::H2,
];

/// Parses a `Service` spec.
pub(crate) fn service(cursor: &Cursor<'_>, report: &mut Report) -> Option<ServiceSpec> {
    let spec = of_endpoints(cursor, report);
    options::parse(cursor, spec, report)
}

/// Parses the fields that describe the endpoints and the connections to them.
fn of_endpoints(cursor: &Cursor<'_>, report: &mut Report) -> Option<ServiceSpec> {
    let object = cursor.object(report)?;
    intent::check(&object, Intent::OF_SERVICES, report);
    let protocols = PROTOCOLS.into_iter().chain([Protocol::Tcp, Protocol::Udp]);
    let protocols = Vec::from_iter(protocols.map(|protocol| (protocol.as_str(), protocol)));
    let protocol = object.choice("protocol", &protocols, report);
    let endpoints = endpoints(&object, protocol, report);
    let tls = protocol.and_then(|protocol| tls_of(&object, protocol, &endpoints, report));
    let load_balancing = object
        .get("loadBalancing")
        .and_then(|field| balancing::parse(&field, endpoints.len(), report))
        .filter(|settings| {
            *settings != LoadBalancing::default() || balancing::prefers_zone(&object)
        });
    let connect_timeout = object.duration("connectTimeout", report);
    let health_check = object.optional("healthCheck", |field| {
        health_check::health_check(field, protocol, report).map(Arc::new)
    });
    let overload = overload::overload(&object, report);
    let discovery = object.optional("discovery", |field| {
        discovery::parse::of_service(field, report).map(Arc::new)
    });
    let policies = policy::parse::references(&object, report);
    Some(ServiceSpec {
        endpoints,
        protocol: protocol?,
        tls: tls?,
        connect_timeout: connect_timeout?,
        health_check: health_check?,
        discovery: discovery?,
        overload: overload?,
        policies,
        load_balancing: load_balancing.map(Arc::new),
        ..ServiceSpec::default()
    })
}

/// Parses a service's `tls`. Returns `Some(None)` if the protocol does not use TLS, and `None` if
/// the field is invalid.
fn tls_of(
    service: &Object<'_>,
    protocol: Protocol,
    endpoints: &[Endpoint],
    report: &mut Report,
) -> Option<Option<Arc<ServiceTls>>> {
    let Some(field) = service.get("tls") else {
        return Some(protocol.is_over_tls().then(Arc::default));
    };
    let tls = tls::tls(&field, report);
    if !protocol.is_over_tls() {
        let protocol_name = service.string("protocol", report)?;
        field.fail(
            report,
            format!(
                "applies only to `protocol` https or h2, but this service uses {protocol_name}, \
                 which is unencrypted"
            ),
        );
        return None;
    }
    let tls = tls?;
    tls::check_names(&field, &tls, endpoints, report);
    Some(Some(Arc::new(tls)))
}

fn endpoints(
    service: &Object<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Vec<Endpoint> {
    let mut seen: BTreeMap<String, Pointer> = BTreeMap::new();
    let mut endpoints = Vec::new();
    for cursor in service.list("endpoints", report) {
        let Some(object) = cursor.object(report) else {
            continue;
        };
        let weight = object.integer("weight", report);
        let priority = object.integer("priority", report);
        let Some(field) = object.require("address", report) else {
            continue;
        };
        let Some(address) = field.read(|text| address(text, protocol), report) else {
            continue;
        };
        if let Some(other) = seen.get(&address) {
            field.fail(
                report,
                format!(
                    "addresses must be unique within a service, but {other} already has this \
                     address"
                ),
            );
            continue;
        }
        seen.insert(address.clone(), field.path());
        endpoints.extend(weight.zip(priority).map(|(weight, priority)| Endpoint {
            address,
            weight,
            priority,
        }));
    }
    endpoints
}

/// Parses an endpoint's address, and explains a URL whose scheme contradicts `protocol`.
fn address(text: &str, protocol: Option<Protocol>) -> Result<String, String> {
    if let Some(path) = socket_path(text) {
        return check_socket(path).map(|()| text.to_owned());
    }
    match split_url(text).zip(protocol) {
        Some(((is_tls, _), protocol)) if is_tls != protocol.is_over_tls() => Err(format!(
            "the scheme contradicts `protocol` {}, which applies to all endpoints: change one of \
             them",
            protocol.as_str()
        )),
        _ => host::address(text),
    }
}
