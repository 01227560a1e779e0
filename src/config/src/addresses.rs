//! Checks the addresses that a node listens on, across all sections of its configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::io::Errno;

use super::{ConfigError, ListenerConfig, NodeConfig};

/// Returns false if the kernel has no IPv6 at all, so that not even `[::]` can be bound.
pub(super) fn has_ipv6() -> bool {
    let error = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).err();
    error.is_none_or(|error| Errno::from_io_error(&error) != Some(Errno::AFNOSUPPORT))
}

/// Replaces `[::]` with `0.0.0.0`, so that one file suits machines with and without IPv6.
pub(super) fn use_ipv4_wildcards(config: &mut NodeConfig) {
    let replaced = |ip: IpAddr| match ip == Ipv6Addr::UNSPECIFIED {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => ip,
    };
    let of_listeners = config
        .listeners
        .iter_mut()
        .map(|listener| &mut listener.address);
    for address in of_listeners.chain([&mut config.cluster.peer_address, &mut config.admin.address])
    {
        address.set_ip(replaced(address.ip()));
    }
    if let Some(resources) = &mut config.listener_resources {
        resources.address = replaced(resources.address);
    }
}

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
            "is not a loopback address, and the admin API would be unencrypted: set `admin.tls`, \
             or `insecure = true` to allow it"
        }
        Some(tls) if tls.client_ca.is_none() && admin.tokens.is_empty() => {
            "is not a loopback address, and the admin API would accept unauthenticated requests: \
             set `admin.tokens` or `admin.tls.client_ca`, or `insecure = true` to allow it"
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
        if let Some(other) = seen
            .get(&listener.address)
            .filter(|_| !listener.role.is_udp())
        {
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
    let is_one_protocol =
        listener.role.is_udp() == other.role.is_udp() || listener.role.http3 || other.role.http3;
    listener.address == other.address && listener.address.port() != 0 && is_one_protocol
}

fn check_shared_address(
    index: usize,
    listener: &ListenerConfig,
    other_index: usize,
    other: &ListenerConfig,
) -> Result<(), ConfigError> {
    let used = format!(
        "{} is already used by `listener[{other_index}].address`",
        listener.address
    );
    let (key, message) = match disagreement(listener, other) {
        None => return Ok(()),
        Some("hostname") => ("address", format!("{used} with the same `hostname`")),
        Some("protocol") if listener.role.is_udp() || other.role.is_udp() => (
            "address",
            format!("{used}, and a UDP listener can share it with neither another one nor `http3`"),
        ),
        Some("protocol") => (
            "address",
            format!("{used}, and a TCP listener cannot share it"),
        ),
        Some(TLS_OF_HTTP3) => (
            "tls",
            format!(
                "must be the same as in listener[{other_index}], because both use `http3` on the \
                 same address"
            ),
        ),
        Some(key) => (
            key,
            format!(
                "must be the same as in listener[{other_index}], because both use the same address"
            ),
        ),
    };
    Err(ConfigError::key(
        format!("listener[{index}].{key}"),
        message,
    ))
}

/// The result of [`disagreement`] for listeners with HTTP/3 whose handshakes differ. QUIC needs those
/// settings before it knows the server name.
pub const TLS_OF_HTTP3: &str = "tls of http3";

/// Returns a listener's TLS settings, except its certificates.
fn handshake(listener: &ListenerConfig) -> impl PartialEq {
    let role = &listener.role;
    (
        &listener.tls,
        &role.client_ca,
        &role.client_crl,
        role.admits_unverified,
    )
}

/// Returns the key because of which two listeners cannot share a socket. They must differ in
/// `hostname` or protocol, and agree on every setting that applies before the host is known.
pub fn disagreement(one: &ListenerConfig, other: &ListenerConfig) -> Option<&'static str> {
    let streams = [one.role.stream, other.role.stream];
    let of_connections = [
        (
            "protocol",
            !streams
                .into_iter()
                .flatten()
                .any(|mode| mode.route_kind().claims_listeners()),
        ),
        (
            "hostname",
            one.hostname != other.hostname || streams[0].is_some() != streams[1].is_some(),
        ),
        ("tls", one.tls.is_some() == other.tls.is_some()),
        ("proxy_protocol", one.proxy_protocol == other.proxy_protocol),
        (
            "proxy_protocol_from",
            one.proxy_protocol_from == other.proxy_protocol_from,
        ),
        (
            "connections_max",
            one.connections_max == other.connections_max,
        ),
        (
            "connections_per_address_max",
            one.connections_per_address_max == other.connections_per_address_max,
        ),
        (
            "header_read_timeout",
            one.header_read_timeout == other.header_read_timeout,
        ),
        ("drain_timeout", one.drain_timeout == other.drain_timeout),
    ];
    let of_requests = [
        (
            "trusted_proxies",
            one.trusted_proxies == other.trusted_proxies,
        ),
        (
            "ignore_client_sampling",
            one.role.ignores_sampling == other.role.ignores_sampling,
        ),
        ("http2", one.http2 == other.http2),
        ("http3", one.role.http3 == other.role.http3),
        (
            TLS_OF_HTTP3,
            !one.role.http3 || handshake(one) == handshake(other),
        ),
        (
            "header_bytes_max",
            one.header_bytes_max == other.header_bytes_max,
        ),
        ("body_rate_min", one.body_rate_min == other.body_rate_min),
        (
            "body_rate_window",
            one.body_rate_window == other.body_rate_window,
        ),
        ("idle_timeout", one.idle_timeout == other.idle_timeout),
        (
            "stream_idle_timeout",
            one.stream_idle_timeout == other.stream_idle_timeout,
        ),
    ];
    let of_requests = of_requests.into_iter().filter(|_| streams == [None, None]);
    let mut agreements = of_connections.into_iter().chain(of_requests);
    agreements.find_map(|(key, agrees)| (!agrees).then_some(key))
}
