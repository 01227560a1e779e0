//! The addresses at which peers and clients reach this node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use raftgate_config::{ClusterConfig, NodeConfig};
use raftgate_observe::LogThrottle;
use tokio::net::{UdpSocket, lookup_host};

use super::addresses::Addresses;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The addresses that this node sends to the other members.
#[derive(Debug)]
pub(super) struct Advertised {
    pub(super) peer: String,
    /// The address of the admin API, with `https://` if it uses TLS.
    pub(super) admin: String,
}

impl Advertised {
    /// Finds the addresses. An ephemeral node with a wildcard address waits until a name in
    /// `cluster.join` resolves.
    pub(super) async fn of(config: &NodeConfig, bound: &Addresses) -> Advertised {
        let ClusterConfig {
            advertise,
            initial_members,
            join,
            ephemeral,
            ..
        } = &config.cluster;
        let mut advertise = advertise.clone();
        if let Some(join) = join
            .as_ref()
            .filter(|_| *ephemeral && advertise.is_none() && bound.peer.ip().is_unspecified())
        {
            let ip = own_ip(join, bound.peer.is_ipv4()).await;
            advertise = Some(SocketAddr::new(ip, bound.peer.port()).to_string());
        }
        let known = advertise
            .as_ref()
            .or_else(|| initial_members.get(&config.node_id?));
        // Clients cannot connect to a wildcard address, so use the host at which peers reach the node.
        let own = bound.admin;
        let admin = match known.and_then(|address| address.rsplit_once(':')) {
            Some((host, _)) if own.ip().is_unspecified() => format!("{host}:{}", own.port()),
            None if own.ip().is_unspecified() => {
                SocketAddr::new(bound.peer.ip(), own.port()).to_string()
            }
            _ => own.to_string(),
        };
        let admin = config.admin.advertise.clone().unwrap_or(admin);
        let scheme = if config.admin.tls.is_some() {
            "https://"
        } else {
            ""
        };
        Advertised {
            peer: advertise.unwrap_or_else(|| bound.peer.to_string()),
            admin: format!("{scheme}{admin}"),
        }
    }
}

/// Returns the IP address from which this node reaches one of the addresses in `join`.
async fn own_ip(join: &str, is_ipv4_only: bool) -> IpAddr {
    let throttle = LogThrottle::default();
    loop {
        for address in join.split(',').map(str::trim) {
            match source_ip(address, is_ipv4_only).await {
                Ok(ip) => return ip,
                Err(error) if throttle.note(address, Instant::now()).is_some() => {
                    tracing::warn!(address, %error, "cannot find a route to this address in `cluster.join` yet");
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn source_ip(address: &str, is_ipv4_only: bool) -> io::Result<IpAddr> {
    let target = lookup_host(address)
        .await?
        .find(|it| it.is_ipv4() || !is_ipv4_only);
    let target = target.ok_or_else(|| io::Error::other("it has no IPv4 address"))?;
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket only selects the route, and sends nothing.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(target).await?;
    Ok(socket.local_addr()?.ip())
}
