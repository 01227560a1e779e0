//! Chooses and checks the host at which the other nodes reach this one.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, ToSocketAddrs as _};

use anyhow::Context as _;

use crate::cluster::interfaces::{IPV6_ADDRESSES, Ipv6Entry};

/// Returns the addresses of a name or an IP address, or none if it does not resolve.
pub(super) fn resolve(host: &str) -> Vec<IpAddr> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.map(|address| address.ip()).collect()
}

/// Returns the wildcard address of the family in which a host with these `addresses` is reached.
pub(super) fn wildcard_for(addresses: &[IpAddr]) -> IpAddr {
    if !addresses.is_empty() && addresses.iter().all(IpAddr::is_ipv6) {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Returns true if this machine has one of the `addresses`.
pub(super) fn is_own(addresses: &[IpAddr]) -> bool {
    addresses
        .iter()
        .any(|&ip| TcpListener::bind((ip, 0)).is_ok())
}

/// Returns `source`, or a lasting address in its network if the kernel will replace it.
pub(super) fn lasting(source: IpAddr) -> anyhow::Result<IpAddr> {
    let table = fs::read_to_string(IPV6_ADDRESSES).unwrap_or_default();
    lasting_in(&Ipv6Entry::all(&table), source).with_context(|| {
        format!("{source} is a temporary address of this machine; name a lasting one with --host")
    })
}

fn lasting_in(entries: &[Ipv6Entry<'_>], source: IpAddr) -> Option<IpAddr> {
    let own = entries.iter().find(|entry| entry.network.addr() == source);
    let Some(temporary) = own.filter(|entry| entry.is_temporary()) else {
        return Some(source);
    };
    let mut usable = entries
        .iter()
        .filter(|entry| entry.is_preferred() && !entry.is_temporary());
    let lasting = usable.find(|entry| {
        entry.interface == temporary.interface && temporary.network.contains(&entry.network.addr())
    });
    Some(lasting?.network.addr().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_address_is_replaced_with_a_preferred_one_of_its_network() {
        let entries = Ipv6Entry::all(
            "fd000000000000000000000000000aaa 02 40 00 01 eth0
             fe800000000000000000000000000001 02 40 20 80 eth0
             fd000000000000000000000000000100 02 40 00 22 eth0
             fd000000000000000000000000000002 02 40 00 00 eth0
             fd010000000000000000000000000bbb 03 40 00 01 eth1",
        );
        for (source, expected) in [
            ("fd00::aaa", Some("fd00::2")),
            ("fd00::2", Some("fd00::2")),
            ("10.0.0.1", Some("10.0.0.1")),
            ("fd01::bbb", None),
        ] {
            let found = lasting_in(&entries, source.parse().unwrap());
            assert_eq!(found.map(|ip| ip.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn only_a_host_without_ipv4_gets_ipv6_listeners() {
        for (hosts, expected) in [
            ("", "0.0.0.0"),
            ("fd00::1", "::"),
            ("fd00::1 10.0.0.1", "0.0.0.0"),
        ] {
            let addresses = Vec::from_iter(hosts.split_whitespace().flat_map(resolve));
            assert_eq!(wildcard_for(&addresses).to_string(), expected);
        }
    }
}
