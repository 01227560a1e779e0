//! Resolves the endpoints in a service's spec to addresses, and divides each endpoint's weight
//! among its addresses.
//!
//! An endpoint with a hostname becomes one endpoint per resolved address. These addresses share
//! the original weight equally.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use raftgate_model::spec;

use super::endpoint::socket::Socket;
use super::monitor::host_name::{HostName, HostNames};

/// The value to which the largest weight is scaled if the weights must be rounded.
const ROUNDED_MAX: f64 = 1_000_000_000.0;

/// Identifies an endpoint of a service by its address in the spec and, for a resolved hostname, by
/// one of its IP addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId {
    /// The address in the spec, as `host:port`.
    pub address: Box<str>,
    /// The IP address to which the hostname resolved.
    pub ip: Option<IpAddr>,
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            Some(ip) => write!(f, "{} ({ip})", self.address),
            None => f.write_str(&self.address),
        }
    }
}

/// The destination of an endpoint's connections.
#[derive(Debug, Clone)]
pub(super) enum Target {
    Address(SocketAddr),
    /// One of the last known addresses of a hostname.
    Resolved(SocketAddr, Arc<HostName>),
    /// A hostname and port, resolved for each connection. Used if the first lookup is pending or
    /// found nothing, or if the name resolves to both loopback addresses.
    Name(Arc<HostName>, u16),
    Socket(Socket),
}

/// An endpoint after name resolution, without any connections yet.
#[derive(Debug)]
pub(super) struct ResolvedEndpoint {
    pub(super) id: EndpointId,
    pub(super) target: Target,
    pub(super) weight: u32,
    pub(super) priority: u32,
}

/// Splits `address` into hostname and port. Returns `None` for an IP address or a socket.
pub(super) fn host_of(address: &str) -> Option<(&str, u16)> {
    if address.parse::<SocketAddr>().is_ok() || spec::socket_path(address).is_some() {
        return None;
    }
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Resolves `endpoints` to their current addresses. Also returns the hostnames that they use.
pub(super) fn resolve(
    endpoints: &[spec::Endpoint],
    names: &HostNames,
) -> (Vec<ResolvedEndpoint>, Vec<Arc<HostName>>) {
    let mut used = Vec::new();
    let mut groups = Vec::with_capacity(endpoints.len());
    for endpoint in endpoints {
        let id = |ip| EndpointId {
            address: endpoint.address.as_str().into(),
            ip,
        };
        let targets = match (endpoint.address.parse(), host_of(&endpoint.address)) {
            (Ok(address), _) => vec![(id(None), Target::Address(address))],
            (Err(_), Some((host, port))) => {
                let name = names.name(host);
                let addresses = name
                    .addresses()
                    .filter(|addresses| !is_localhost(addresses));
                used.push(Arc::clone(&name));
                match addresses {
                    Some(addresses) => addresses
                        .iter()
                        .map(|&ip| {
                            (
                                id(Some(ip)),
                                Target::Resolved(SocketAddr::new(ip, port), Arc::clone(&name)),
                            )
                        })
                        .collect(),
                    None => vec![(id(None), Target::Name(name, port))],
                }
            }
            (Err(_), None) if let Some(path) = spec::socket_path(&endpoint.address) => {
                let socket = Socket {
                    path: path.into(),
                    allowed: names.sockets.subscribe(),
                };
                vec![(id(None), Target::Socket(socket))]
            }
            // The spec parser rejects such addresses.
            (Err(_), None) => Vec::new(),
        };
        groups.push((endpoint, targets));
    }
    let counts: Vec<_> = groups
        .iter()
        .map(|(endpoint, targets)| (endpoint.weight, targets.len()))
        .collect();
    let resolved = groups.into_iter().zip(shared_weights(&counts)).flat_map(
        |((endpoint, targets), weight)| {
            targets
                .into_iter()
                .map(move |(id, target)| ResolvedEndpoint {
                    id,
                    target,
                    weight,
                    priority: endpoint.priority,
                })
        },
    );
    (resolved.collect(), used)
}

/// Returns true if `addresses` are the IPv4 and IPv6 loopback addresses. A local server often
/// listens on only one of them, so they count as one endpoint and both are tried.
fn is_localhost(addresses: &[IpAddr]) -> bool {
    let own: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    addresses.len() == own.len() && own.iter().all(|address| addresses.contains(address))
}

/// Returns the weight per address for each `(weight, count)` group. The totals of the groups keep
/// the proportions of the original weights.
fn shared_weights(groups: &[(u32, usize)]) -> Vec<u32> {
    let mut used = groups
        .iter()
        .filter(|(weight, count)| *weight > 0 && *count > 0)
        .peekable();
    if used.peek().is_none() || groups.iter().all(|(_, count)| *count <= 1) {
        return groups.iter().map(|(weight, _)| *weight).collect();
    }
    // Use exact integers unless they overflow.
    let common = used.clone().try_fold(1_u64, |common, (_, count)| {
        let count = *count as u64;
        (common / gcd(common, count))
            .checked_mul(count)
            .filter(|common| *common <= u64::from(u32::MAX))
    });
    if let Some(common) = common {
        let exact =
            |weight: u32, count: usize| u64::from(weight) * (common / (count as u64).max(1));
        let divisor = used
            .clone()
            .map(|(weight, count)| exact(*weight, *count))
            .fold(0, gcd)
            .max(1);
        let weight = |&(weight, count): &(u32, usize)| match weight {
            0 => Ok(0),
            weight => u32::try_from(exact(weight, count) / divisor),
        };
        if let Ok(weights) = groups.iter().map(weight).collect() {
            return weights;
        }
    }
    let share = |(weight, count): &(u32, usize)| f64::from(*weight) / (*count).max(1) as f64;
    let largest = groups.iter().map(share).fold(0.0, f64::max);
    let rounded = |group: &(u32, usize)| match group.0 {
        0 => 0,
        _ => ((share(group) / largest * ROUNDED_MAX) as u32).max(1),
    };
    groups.iter().map(rounded).collect()
}

fn gcd(one: u64, other: u64) -> u64 {
    if other == 0 {
        one
    } else {
        gcd(other, one % other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_a_name_share_its_weight() {
        for (groups, expected) in [
            (vec![(1, 1), (5, 1), (0, 1)], vec![1, 5, 0]),
            // Each of the three addresses gets a third of the weight of the single-address
            // endpoint.
            (vec![(1, 3), (1, 1)], vec![1, 3]),
            (vec![(1, 60)], vec![1]),
            (vec![(2, 2), (0, 7), (1, 3)], vec![3, 0, 1]),
            (vec![(0, 3), (0, 1)], vec![0, 0]),
            (vec![], vec![]),
        ] {
            assert_eq!(shared_weights(&groups), expected, "{groups:?}");
        }
    }

    #[test]
    fn weights_without_a_small_common_multiple_are_rounded() {
        let groups = [(1_000_000, 1), (999_983, 251), (1, 241), (7, 239), (3, 233)];
        let weights = shared_weights(&groups);
        let share = |index: usize| {
            f64::from(weights[index]) * groups[index].1 as f64 / f64::from(groups[index].0)
        };
        assert!(weights.iter().all(|weight| *weight > 0), "{weights:?}");
        assert!(
            (0..4).all(|index| (share(index) / share(0) - 1.0).abs() < 0.3),
            "{weights:?}"
        );
    }

    #[test]
    fn host_of_splits_only_host_names() {
        assert_eq!(
            host_of("orders.internal:8080"),
            Some(("orders.internal", 8080))
        );
        assert_eq!(
            (
                host_of("10.0.0.1:80"),
                host_of("[::1]:80"),
                host_of("orders")
            ),
            (None, None, None)
        );
    }
}
