//! Variables that Kubernetes sets for the Services of a namespace, in every container that it starts there, and Docker for linked containers.
//!
//! A Service named `raftgate` or `raftgate-admin` gives variables that begin with `RAFTGATE_`, like keys of the configuration:
//!
//! ```text
//! RAFTGATE_SERVICE_HOST=10.0.0.11             RAFTGATE_PORT=tcp://10.0.0.11:9081
//! RAFTGATE_SERVICE_PORT=9081                  RAFTGATE_PORT_9081_TCP=tcp://10.0.0.11:9081
//! RAFTGATE_SERVICE_PORT_ADMIN=9081            RAFTGATE_PORT_9081_TCP_PROTO=tcp   ..._PORT=9081   ..._ADDR=10.0.0.11
//! ```
//!
//! Docker's `--link` adds `RAFTGATE_NAME=/web/raftgate` and `RAFTGATE_ENV_...`, the variables of the other container.
//!
//! A variable is one of these only if its name and its value both have such a form: `RAFTGATE_PORT=8081` is a misspelt key. No key has such a
//! name; those of sections have two underscores, which the name of a Service cannot give.

use std::net::{IpAddr, SocketAddr};

/// Protocols of a Service's ports.
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

/// Whether Kubernetes or Docker set this variable for another container.
pub(super) fn is_one(name: &str, value: &str) -> bool {
    let has_service_port = name
        .split_once("_SERVICE_PORT")
        .is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with('_'));
    let is_link = match name.rsplit_once('_') {
        Some((port, "PROTO")) if is_of_port(port) => {
            PROTOCOLS.contains(&value.to_ascii_uppercase().as_str())
        }
        Some((port, "PORT")) if is_of_port(port) => is_port(value),
        Some((port, "ADDR")) if is_of_port(port) => is_address(value),
        Some((_, "NAME")) if value.starts_with('/') => true,
        _ if name.contains("_ENV_") => true,
        _ if name.ends_with("_SERVICE_HOST") => is_address(value),
        // The port's name follows, if it has one. Of a Service named `raftgate-service` this is an address.
        _ if has_service_port => is_port(value) || is_url(value),
        _ => (name.ends_with("_PORT") || is_of_port(name)) && is_url(value),
    };
    is_link && !name.contains("__")
}

/// Whether a name ends as `_PORT_9081_TCP` does.
fn is_of_port(name: &str) -> bool {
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

/// `tcp://10.0.0.11:9081`
fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(protocol, address)| {
        PROTOCOLS.contains(&protocol.to_ascii_uppercase().as_str())
            && address.parse::<SocketAddr>().is_ok()
    })
}
