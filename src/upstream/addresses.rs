//! The addresses behind the endpoints of a service's spec, and how they share its weights.
//!
//! An endpoint that is given by a host name becomes one endpoint for each address of the name. Each of them has the same share of its weight.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::monitor::host_name::{HostName, HostNames};
use crate::model::spec;

/// Up to here weights that must be rounded keep their proportions.
const ROUNDED_MAX: f64 = 1_000_000_000.0;

/// Which endpoint of a service: its address in the spec and, if that is a host name with addresses, one of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointId {
    /// `host:port`.
    pub address: Box<str>,
    /// The address behind the name.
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

/// Where connections go.
#[derive(Debug, Clone)]
pub(super) enum Target {
    Address(SocketAddr),
    /// Wherever the name leads to: its first look-up has not ended or found nothing, or it is this machine's own.
    Name(Arc<HostName>, u16),
}

/// An endpoint at run time, before there are connections to it.
#[derive(Debug)]
pub(super) struct ResolvedEndpoint {
    pub(super) id: EndpointId,
    pub(super) target: Target,
    pub(super) weight: u32,
    pub(super) priority: u32,
}

/// Host and port of an address that is not an IP address.
pub(super) fn host_of(address: &str) -> Option<(&str, u16)> {
    if address.parse::<SocketAddr>().is_ok() {
        return None;
    }
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// The endpoints that `endpoints` are at present, with the names among them.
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
                let addresses = name.addresses().filter(|addresses| !is_own(addresses));
                used.push(Arc::clone(&name));
                match addresses {
                    Some(addresses) => addresses
                        .iter()
                        .map(|&ip| (id(Some(ip)), Target::Address(SocketAddr::new(ip, port))))
                        .collect(),
                    None => vec![(id(None), Target::Name(name, port))],
                }
            }
            // The spec's parser lets no such address pass.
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

/// Whether these are the two addresses of `localhost`: a server on this machine often listens on one of them alone, so they are one
/// endpoint, at which both are tried.
fn is_own(addresses: &[IpAddr]) -> bool {
    let own: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    addresses.len() == own.len() && own.iter().all(|address| addresses.contains(address))
}

/// The weight of each of `count` endpoints that share a weight, for a list of (weight, count). What they come to has the proportions of the
/// weights.
fn shared_weights(groups: &[(u32, usize)]) -> Vec<u32> {
    let mut used = groups
        .iter()
        .filter(|(weight, count)| *weight > 0 && *count > 0)
        .peekable();
    if used.peek().is_none() || groups.iter().all(|(_, count)| *count <= 1) {
        return groups.iter().map(|(weight, _)| *weight).collect();
    }
    // In whole numbers, if they are not too large for that.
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
            // Three addresses beside one: each has a third of its share.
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
    fn weights_that_have_no_small_common_measure_are_rounded() {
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
    fn hosts_of_addresses_that_are_names() {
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
