//! Parses services and their endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cursor::{Cursor, Object, Pointer};
use super::report::Report;
use super::route::{WEIGHT_MAX, duration};
use super::{discovery, health_check, host, overload, policy, tls};
use crate::model::spec::duration::format_duration;
use crate::model::spec::service::{Endpoint, Protocol, ServiceSpec};
use crate::model::spec::tls::ServiceTls;

const ENDPOINTS_MAX: usize = 10_000;
/// The maximum endpoint priority, the same as in SRV records.
const PRIORITY_MAX: u32 = 65_535;

/// The maximum length of an address: a host name, a colon and a port.
pub(super) const ADDRESS_BYTES_MAX: usize = 259;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(600);

const PROTOCOLS: [Protocol; 4] = [
    Protocol::Http1,
    Protocol::H2c,
    Protocol::Https,
    Protocol::H2,
];

const BALANCERS_NOT_YET: [&str; 4] = ["LeastRequest", "Random", "ConsistentHash", "PeakEwma"];

/// Parses a `Service` spec.
pub(super) fn service(cursor: &Cursor<'_>, report: &mut Report) -> Option<ServiceSpec> {
    let served = [
        "endpoints",
        "protocol",
        "tls",
        "loadBalancing",
        "connectTimeout",
        "healthCheck",
        "limits",
        "breaker",
        "discovery",
        "policies",
    ];
    let object = cursor.object(&served, &[], report)?;
    let endpoints = endpoints(&object, report);
    let protocol = object
        .get("protocol")
        .map_or(Some(Protocol::default()), |field| {
            field.choice(
                &PROTOCOLS.map(|protocol| (protocol.as_str(), protocol)),
                &[],
                report,
            )
        });
    let tls = protocol.and_then(|protocol| tls_of(&object, protocol, &endpoints, report));
    if let Some(balancing) = object
        .get("loadBalancing")
        .and_then(|field| field.object(&["policy"], &["hashOn"], report))
        && let Some(policy) = balancing.get("policy")
    {
        policy.choice(&[("RoundRobin", ())], &BALANCERS_NOT_YET, report);
    }
    let connect_timeout = object
        .get("connectTimeout")
        .map_or(Some(CONNECT_TIMEOUT_DEFAULT), |field| {
            connect_timeout(&field, report)
        });
    let health_check = match object.get("healthCheck") {
        None => Some(None),
        Some(field) => {
            health_check::health_check(&field, protocol, report).map(|check| Some(Arc::new(check)))
        }
    };
    let overload = overload::overload(&object, report);
    let discovery = tls::optional(&object, "discovery", |field| {
        discovery::of_service(field, report).map(Arc::new)
    });
    let policies = policy::references(&object, report);
    Some(ServiceSpec {
        endpoints,
        protocol: protocol?,
        tls: tls?,
        connect_timeout: connect_timeout?,
        health_check: health_check?,
        discovery: discovery?,
        overload: overload?,
        policies,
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
        let protocol_name = protocol.as_str();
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

fn endpoints(service: &Object<'_>, report: &mut Report) -> Vec<Endpoint> {
    let mut seen: BTreeMap<String, Pointer> = BTreeMap::new();
    let mut endpoints = Vec::new();
    for cursor in service.list("endpoints", ENDPOINTS_MAX, report) {
        let Some(object) = cursor.object(&["address", "weight", "priority"], &["zone"], report)
        else {
            continue;
        };
        let weight = object
            .get("weight")
            .map_or(Some(1), |field| field.integer(0..=WEIGHT_MAX, report));
        let priority = object
            .get("priority")
            .map_or(Some(0), |field| field.integer(0..=PRIORITY_MAX, report));
        let Some(field) = object.require("address", report) else {
            continue;
        };
        let Some(address) = field.read(1..=ADDRESS_BYTES_MAX, host::address, report) else {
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

/// Parses `connectTimeout`. This timeout cannot be disabled, because a connection attempt would
/// then wait for the kernel's much longer timeout.
fn connect_timeout(cursor: &Cursor<'_>, report: &mut Report) -> Option<Duration> {
    let limit = duration(cursor, report)?;
    if limit.is_zero() || limit > CONNECT_TIMEOUT_MAX {
        cursor.fail(
            report,
            format!(
                "must be from 1ms to {}, found {}",
                format_duration(CONNECT_TIMEOUT_MAX),
                format_duration(limit)
            ),
        );
        return None;
    }
    Some(limit)
}
