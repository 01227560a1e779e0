//! Chooses the address at which every node reaches a container. An ambiguous address is an error.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ipnet::IpNet;
use itertools::Itertools as _;
use raftgate_model::NodeId;

use super::labels::of_compose;
use super::listed::{Attachment, Listed};

/// The reason why a container has no address.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreachable {
    #[error("it exposes no port; set raftgate.port")]
    NoPort,
    #[error("it exposes the ports {0}; choose one with raftgate.port")]
    Ports(String),
    #[error("it is in the networks {0}; choose one with raftgate.network")]
    Networks(String),
    #[error("it is not in the network {0:?}; correct raftgate.network")]
    WrongNetwork(String),
    #[error("the gateway is not in its network; add both to one network")]
    Isolated,
    #[error(
        "other nodes cannot reach it; publish its port on {0}, or list its network in \
         `sharedNetworks`"
    )]
    Unpublished(String),
    #[error(
        "this node cannot reach its network, as with a rootless engine or an overlay; publish its port, \
         or list the network in `sharedNetworks` if the node has a route to it"
    )]
    Distant,
    #[error(
        "it uses the host's network, but the gateway has no bridge to the host; give the gateway `network_mode: host`"
    )]
    NoBridge,
}

/// The labels that affect the address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Choice<'a> {
    pub(super) port: Option<u16>,
    pub(super) network: Option<&'a str>,
    /// Whether the labels declare a route. Without one, the Service that names the container can supply the port.
    pub(super) needs_port: bool,
}

/// A node and its engine.
#[derive(Debug)]
pub(super) struct Machine<'a> {
    pub(super) node: NodeId,
    /// The host at which other nodes reach this machine, or `None` in a cluster of one node.
    pub(super) host: Option<&'a str>,
    pub(super) shared_networks: &'a [String],
    pub(super) containers: &'a [Listed],
    /// The container in which the node runs.
    pub(super) own: Option<&'a Listed>,
    /// The host of `docker.socket`, unless that is a file.
    pub(super) engine_host: Option<&'a str>,
    pub(super) is_podman: bool,
    /// The test of whether a node outside a container is in the same network as an address.
    pub(super) is_on_link: fn(IpNet) -> bool,
}

/// Returns true if this process has an address in the same network. It sends nothing.
pub(super) fn is_on_link(address: IpNet) -> bool {
    let any = match address {
        IpNet::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpNet::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((address.addr(), 1))?;
        socket.local_addr()
    };
    address.addr().is_loopback() || source().is_ok_and(|source| address.contains(&source.ip()))
}

fn is_any(address: &str) -> bool {
    matches!(address, "" | "0.0.0.0" | "::")
}

fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
}

impl<'a> Machine<'a> {
    /// Returns the container whose networks and ports `listed` uses.
    fn carrier_of(&self, listed: &'a Listed) -> &'a Listed {
        let find = |id| {
            self.containers
                .iter()
                .find(|other| other.id == id || other.name == id)
        };
        listed
            .network_mode
            .strip_prefix("container:")
            .and_then(find)
            .unwrap_or(listed)
    }

    /// Returns true if the engine has not yet attached a container to its network, or has just detached it.
    pub(super) fn is_detached(&self, listed: &'a Listed) -> bool {
        let carrier = self.carrier_of(listed);
        // These containers have no address of their own.
        let mode = carrier.network_mode.split(':').next().unwrap_or_default();
        let has_network = !matches!(mode, "host" | "none" | "pasta" | "slirp4netns");
        has_network && carrier.networks.is_empty()
    }

    pub(super) fn is_exposed(&self, listed: &'a Listed, choice: Choice<'_>) -> bool {
        let ports = self
            .carrier_of(listed)
            .ports
            .iter()
            .filter(|port| choice.port.is_none_or(|chosen| chosen == port.private));
        ports
            .flat_map(|port| &port.public)
            .any(|(address, _)| is_any(address))
    }

    pub(super) fn address_of(
        &self,
        listed: &'a Listed,
        choice: Choice<'_>,
    ) -> Result<(String, Option<u16>), Unreachable> {
        let exposed = listed
            .ports
            .iter()
            .map(|port| port.private)
            .dedup()
            .collect_vec();
        let port = match (choice.port, &exposed[..]) {
            (Some(port), _) | (None, &[port]) => Some(port),
            _ if !choice.needs_port => None,
            (None, []) => return Err(Unreachable::NoPort),
            (None, ports) => return Err(Unreachable::Ports(ports.iter().take(8).join(", "))),
        };
        let carrier = self.carrier_of(listed);
        let project = of_compose(listed, "project").unwrap_or_default();
        let is_named = |name: &str, label: &str| {
            name.eq_ignore_ascii_case(label)
                || name.eq_ignore_ascii_case(&format!("{project}_{label}"))
        };
        let networks = carrier
            .networks
            .iter()
            .filter(|(name, _)| choice.network.is_none_or(|label| is_named(name, label)))
            .collect_vec();
        let is_on_host = carrier.network_mode == "host";
        if let Some(label) = choice
            .network
            .filter(|label| networks.is_empty() && !(is_on_host && *label == "host"))
        {
            return Err(Unreachable::WrongNetwork(label.to_owned()));
        }
        let own = self
            .own
            .map(|own| self.carrier_of(own))
            .filter(|own| own.network_mode != "host");
        let is_known = |name| {
            self.shared_networks.contains(name)
                || (self.host.is_none() && own.is_some_and(|own| own.networks.contains_key(name)))
        };
        let at = |attachment: &Attachment| (attachment.address.addr().to_string(), port);
        if let Some((_, attachment)) = networks.iter().find(|(name, _)| is_known(*name)) {
            return Ok(at(attachment));
        }
        let engine_host = self
            .engine_host
            .filter(|_| self.own.is_none())
            .unwrap_or("127.0.0.1");
        match (self.host, own) {
            (Some(host), _) if is_on_host => Ok((host.to_owned(), port)),
            (Some(host), _) => published(carrier, port, host)
                .ok_or_else(|| Unreachable::Unpublished(host.to_owned())),
            (None, Some(own)) if is_on_host => Ok((self.host_seen_from(own)?, port)),
            (None, Some(own)) if own == carrier => Ok(("127.0.0.1".to_owned(), port)),
            (None, Some(_)) => Err(Unreachable::Isolated),
            (None, None) if is_on_host => Ok((engine_host.to_owned(), port)),
            (None, None) => {
                let near = networks
                    .iter()
                    .filter(|(_, attachment)| (self.is_on_link)(attachment.address));
                match &near.collect_vec()[..] {
                    [] => published(carrier, port, engine_host).ok_or(Unreachable::Distant),
                    [(_, attachment)] => Ok(at(attachment)),
                    several => Err(Unreachable::Networks(
                        several.iter().map(|(name, _)| name).join(", "),
                    )),
                }
            }
        }
    }

    /// Returns the address at which the gateway's container reaches its machine.
    fn host_seen_from(&self, own: &Listed) -> Result<String, Unreachable> {
        // The bridge of a rootless Podman is not on the machine itself.
        if self.is_podman {
            return Ok("host.containers.internal".to_owned());
        }
        // The gateway of a macvlan is the LAN's router. Docker takes the addresses of bridges from 172.16.0.0/12 first.
        let gateways = own
            .networks
            .iter()
            .filter_map(|(name, attachment)| Some((name, attachment.gateway?)));
        let is_of_pool = |gateway| matches!(gateway, IpAddr::V4(own) if own.is_private() && own.octets()[0] == 172);
        let best =
            gateways.min_by_key(|(name, gateway)| (*name != "bridge", !is_of_pool(*gateway)));
        Ok(best.ok_or(Unreachable::NoBridge)?.1.to_string())
    }
}

/// Returns the host of the engine's machine, unless `host` is this machine or one of its containers, such as a
/// socket proxy.
pub(super) fn other_machine<'h>(host: &'h str, containers: &[Listed]) -> Option<&'h str> {
    let is_near = |address: IpAddr| {
        let mut attachments = containers
            .iter()
            .flat_map(|listed| listed.networks.values());
        attachments.any(|own| own.address.addr() == address) || is_on_link(address.into())
    };
    (!is_loopback(host) && !host.parse().is_ok_and(is_near)).then_some(host)
}

/// Returns the address on `host` that leads to a container's port, or to any of its ports if `private` is `None`.
fn published(listed: &Listed, private: Option<u16>, host: &str) -> Option<(String, Option<u16>)> {
    let ports = listed
        .ports
        .iter()
        .filter(|port| private.is_none_or(|private| private == port.private));
    // IPv4 and IPv6 can have different published ports.
    let any = if host.contains(':') { "::" } else { "0.0.0.0" };
    let usable = ports
        .flat_map(|port| &port.public)
        .filter_map(|(address, port)| {
            if address == any || address.is_empty() {
                return Some((host, *port));
            }
            (!is_any(address) && (is_loopback(host) || !is_loopback(address)))
                .then_some((address.as_str(), *port))
        });
    let (address, port) = usable.min_by_key(|(address, _)| *address != host)?;
    Some((address.to_owned(), private.and(Some(port))))
}
