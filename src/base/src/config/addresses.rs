//! Checks the addresses that a node listens on, across all sections of its configuration.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{ConfigError, ListenerConfig, NodeConfig};

/// Rejects unencrypted peer traffic and an unencrypted or unauthenticated admin API. The check
/// applies only to non-loopback addresses and is skipped if `insecure` is set.
pub(super) fn check_exposure(config: &NodeConfig) -> Result<(), ConfigError> {
    if config.insecure {
        return Ok(());
    }
    let peer = config.cluster.peer_address;
    if !peer.ip().is_loopback() && config.cluster.tls.is_none() {
        let message = format!(
            "{peer} is not a loopback address, and traffic between nodes would be unencrypted: \
             set `cluster.tls` (`raftgate certs` creates the required files), or `insecure = \
             true` to allow it"
        );
        return Err(ConfigError::key("cluster.peer_address", message));
    }
    let admin = &config.admin;
    if admin.address.ip().is_loopback() {
        return Ok(());
    }
    let message = match &admin.tls {
        None => {
            "is not a loopback address, and the admin API would be unencrypted: set `admin.tls`, or `insecure = true` to allow it"
        }
        Some(tls) if tls.client_ca.is_none() && admin.tokens.is_empty() => {
            "is not a loopback address, and the admin API would accept unauthenticated requests: set `admin.tokens` or `admin.tls.client_ca`, or `insecure = true` to allow it"
        }
        Some(_) => return Ok(()),
    };
    Err(ConfigError::key(
        "admin.address",
        format!("{} {message}", admin.address),
    ))
}

/// Rejects addresses that are used more than once, except by listeners that can share a socket.
pub(super) fn check_address_conflicts(config: &NodeConfig) -> Result<(), ConfigError> {
    let mut seen: BTreeMap<SocketAddr, &str> = BTreeMap::new();
    let fixed = [
        ("cluster.peer_address", config.cluster.peer_address),
        ("admin.address", config.admin.address),
    ];
    for (key, address) in fixed.into_iter().filter(|(_, address)| address.port() != 0) {
        if let Some(other) = seen.insert(address, key) {
            return Err(ConfigError::key(
                key,
                format!("{address} is already used by `{other}`"),
            ));
        }
    }
    for (index, listener) in config.listeners.iter().enumerate() {
        if let Some(other) = seen.get(&listener.address) {
            let message = format!("{} is already used by `{other}`", listener.address);
            return Err(ConfigError::key(
                format!("listener[{index}].address"),
                message,
            ));
        }
        let mut earlier = config.listeners[..index]
            .iter()
            .enumerate()
            .filter(|(_, other)| shares_socket(listener, other));
        earlier.try_for_each(|(other_index, other)| {
            check_shared_address(index, listener, other_index, other)
        })?;
    }
    Ok(())
}

/// Returns true if two listeners share a socket.
fn shares_socket(listener: &ListenerConfig, other: &ListenerConfig) -> bool {
    listener.address == other.address && listener.address.port() != 0
}

/// Checks two listeners that share an address. They must have different hostnames and agree on
/// every setting that applies before the host is known.
fn check_shared_address(
    index: usize,
    listener: &ListenerConfig,
    other_index: usize,
    other: &ListenerConfig,
) -> Result<(), ConfigError> {
    if listener.hostname == other.hostname {
        let message = format!(
            "{} is already used by `listener[{other_index}].address` with the same `hostname`",
            listener.address
        );
        return Err(ConfigError::key(
            format!("listener[{index}].address"),
            message,
        ));
    }
    let agreements = [
        (
            "trusted_proxies",
            listener.trusted_proxies == other.trusted_proxies,
        ),
        ("tls", listener.tls.is_some() == other.tls.is_some()),
        ("http2", listener.http2 == other.http2),
        (
            "proxy_protocol",
            listener.proxy_protocol == other.proxy_protocol,
        ),
        (
            "connections_max",
            listener.connections_max == other.connections_max,
        ),
        (
            "connections_per_address_max",
            listener.connections_per_address_max == other.connections_per_address_max,
        ),
        (
            "header_bytes_max",
            listener.header_bytes_max == other.header_bytes_max,
        ),
        (
            "body_rate_min",
            listener.body_rate_min == other.body_rate_min,
        ),
        (
            "body_rate_window",
            listener.body_rate_window == other.body_rate_window,
        ),
        (
            "header_read_timeout",
            listener.header_read_timeout == other.header_read_timeout,
        ),
        ("idle_timeout", listener.idle_timeout == other.idle_timeout),
        (
            "stream_idle_timeout",
            listener.stream_idle_timeout == other.stream_idle_timeout,
        ),
        (
            "drain_timeout",
            listener.drain_timeout == other.drain_timeout,
        ),
    ];
    match agreements.into_iter().find(|(_, agrees)| !agrees) {
        None => Ok(()),
        Some((key, _)) => {
            let message = format!(
                "must be the same as in listener[{other_index}], because both use the same address"
            );
            Err(ConfigError::key(
                format!("listener[{index}].{key}"),
                message,
            ))
        }
    }
}
