//! Recognises the environment variables that Kubernetes sets in every container for the Services in
//! its namespace, and those that Docker sets for linked containers.
//!
//! A Service named `raftgate` or `raftgate-admin` produces variables that begin with `RAFTGATE_`,
//! just like configuration keys:
//!
//! ```text
//! RAFTGATE_SERVICE_HOST=10.0.0.11      RAFTGATE_PORT=tcp://10.0.0.11:9081
//! RAFTGATE_SERVICE_PORT=9081           RAFTGATE_PORT_9081_TCP=tcp://10.0.0.11:9081
//! RAFTGATE_SERVICE_PORT_ADMIN=9081     RAFTGATE_PORT_9081_TCP_PROTO=tcp
//! RAFTGATE_PORT_9081_TCP_PORT=9081     RAFTGATE_PORT_9081_TCP_ADDR=10.0.0.11
//! ```
//!
//! Docker's `--link` adds `RAFTGATE_NAME=/web/raftgate` and exposes the other container's variables
//! as `RAFTGATE_ENV_...`.
//!
//! A variable is ignored only if both its name and its value have one of these forms, so
//! `RAFTGATE_PORT=8081` is reported as a misspelt key. No real key has such a name. In particular,
//! variables for keys inside a section contain a double underscore, which a Service name cannot
//! produce.

use std::net::{IpAddr, SocketAddr};

/// The protocols that a Service's port can have.
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

/// Returns true if Kubernetes or Docker set this variable to describe another service or container.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let has_service_port = name
        .split_once("_SERVICE_PORT")
        .is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with('_'));
    let is_link = match name.rsplit_once('_') {
        Some((port, "PROTO")) if has_port_suffix(port) => {
            PROTOCOLS.contains(&value.to_ascii_uppercase().as_str())
        }
        Some((port, "PORT")) if has_port_suffix(port) => is_port(value),
        Some((port, "ADDR")) if has_port_suffix(port) => is_address(value),
        Some((_, "NAME")) if value.starts_with('/') => true,
        _ if name.contains("_ENV_") => true,
        _ if name.ends_with("_SERVICE_HOST") => is_address(value),
        // The port's name may follow. For a Service named `raftgate-service`, the value is a URL.
        _ if has_service_port => is_port(value) || is_url(value),
        _ => (name.ends_with("_PORT") || has_port_suffix(name)) && is_url(value),
    };
    is_link && !name.contains("__")
}

/// Returns true if `name` has a suffix like `_PORT_9081_TCP`.
fn has_port_suffix(name: &str) -> bool {
    let mut words = name.rsplitn(4, '_');
    let protocol = words.next();
    let number = words.next();
    let word = words.next();
    protocol.is_some_and(|protocol| PROTOCOLS.contains(&protocol))
        && number.is_some_and(is_port)
        && word == Some("PORT")
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok()
}

fn is_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

/// Returns true for a value like `tcp://10.0.0.11:9081`.
fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(protocol, address)| {
        PROTOCOLS.contains(&protocol.to_ascii_uppercase().as_str())
            && address.parse::<SocketAddr>().is_ok()
    })
}
