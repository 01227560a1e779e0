//! Sets of IP networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// A set of IP networks, stored as sorted ranges so that a lookup is a binary search.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Networks {
    v4: Box<[(u32, u32)]>,
    v6: Box<[(u128, u128)]>,
}

impl Networks {
    /// Builds a set from `networks`.
    pub fn of(networks: impl IntoIterator<Item = IpNet>) -> Networks {
        let mut v4 = Vec::new();
        let mut v6 = Vec::new();
        for network in networks {
            match network {
                IpNet::V4(network) => {
                    v4.push((network.network().to_bits(), network.broadcast().to_bits()))
                }
                IpNet::V6(network) => {
                    v6.push((network.network().to_bits(), network.broadcast().to_bits()))
                }
            }
        }
        Networks {
            v4: merged(v4),
            v6: merged(v6),
        }
    }

    /// Returns true if the set has no networks.
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// Returns true if each network of `other` lies within one of this set.
    pub fn covers(&self, other: &Networks) -> bool {
        covers(&self.v4, &other.v4) && covers(&self.v6, &other.v6)
    }

    /// Returns the first address of each network, and the one after its last.
    pub fn edges(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self
            .v4
            .iter()
            .flat_map(|(first, last)| [*first, last.wrapping_add(1)]);
        let v6 = self
            .v6
            .iter()
            .flat_map(|(first, last)| [*first, last.wrapping_add(1)]);
        v4.map(|bits| IpAddr::V4(bits.into()))
            .chain(v6.map(|bits| IpAddr::V6(bits.into())))
    }

    /// Returns true if `text` is an address in one of the networks.
    #[cold]
    pub(crate) fn contains_text(&self, text: &[u8]) -> bool {
        let address = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
        address.is_some_and(|address| self.contains(address))
    }

    /// Returns true if any network contains `address`. IPv4-mapped IPv6 addresses count as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => has(&self.v4, address.to_bits()),
            IpAddr::V6(address) => has(&self.v6, address.to_bits()),
        }
    }
}

fn has<T: Ord + Copy>(ranges: &[(T, T)], address: T) -> bool {
    let after = ranges.partition_point(|(first, _)| *first <= address);
    after
        .checked_sub(1)
        .is_some_and(|index| address <= ranges[index].1)
}

fn covers<T: Ord + Copy>(ranges: &[(T, T)], others: &[(T, T)]) -> bool {
    others.iter().all(|(first, last)| {
        let after = ranges.partition_point(|(start, _)| start <= first);
        ranges[..after].last().is_some_and(|(_, end)| last <= end)
    })
}

/// Sorts the ranges and removes any range that is nested in another. Networks cannot overlap in any
/// other way.
fn merged<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Box<[(T, T)]> {
    ranges.sort_unstable_by(|(first, last), (other, end)| first.cmp(other).then(end.cmp(last)));
    let mut kept: Vec<(T, T)> = Vec::with_capacity(ranges.len());
    for range in ranges {
        if kept.last().is_none_or(|(_, last)| range.1 > *last) {
            kept.push(range);
        }
    }
    kept.into()
}

/// Parses a network such as `10.0.0.0/8` or `2001:db8::/32`, or a single address. The error is a
/// message for the user.
pub(crate) fn parse_network(text: &str) -> Result<IpNet, String> {
    let shape = || {
        "must be a network or an IP address, such as \"10.0.0.0/8\" or \"2001:db8::1\"".to_owned()
    };
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(IpNet::from(address.to_canonical()));
    }
    let network = text.parse::<IpNet>().map_err(|_| shape())?;
    let whole = network.trunc();
    if whole != network {
        return Err(format!("{network} has host bits set; use {whole} instead"));
    }
    Ok(canonical_network(whole))
}

/// Converts an IPv4-mapped network to IPv4: `::ffff:10.0.0.0/104` becomes `10.0.0.0/8`.
pub fn canonical_network(network: IpNet) -> IpNet {
    let IpNet::V6(v6) = network else {
        return network;
    };
    let mapped = v6.addr().to_ipv4_mapped().filter(|_| v6.prefix_len() >= 96);
    let v4 = mapped
        .and_then(|address: Ipv4Addr| ipnet::Ipv4Net::new(address, v6.prefix_len() - 96).ok());
    v4.map_or(network, IpNet::V4)
}

/// Returns the network that identifies one client: its IPv4 address, or the /64 from which an IPv6
/// client picks its addresses.
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_checks_every_network() {
        let texts = [
            "10.0.0.0/8",
            "10.1.0.0/16",
            "192.0.2.7",
            "2001:db8::/32",
            "::ffff:172.16.0.0/108",
            "::1",
        ];
        let networks = Networks::of(texts.map(|text| parse_network(text).unwrap()));
        for (address, expected) in [
            ("10.0.0.0", true),
            ("10.1.2.3", true),
            ("10.255.255.255", true),
            ("11.0.0.0", false),
            ("9.255.255.255", false),
            ("192.0.2.7", true),
            ("192.0.2.8", false),
            ("172.31.0.1", true),
            ("172.32.0.1", false),
            ("::ffff:10.1.2.3", true),
            ("2001:db8:ffff::1", true),
            ("2001:db9::", false),
            ("::1", true),
            ("::2", false),
        ] {
            assert_eq!(
                networks.contains(address.parse().unwrap()),
                expected,
                "{address}"
            );
        }
        assert!(
            Networks::default().is_empty() && !Networks::default().contains("::1".parse().unwrap())
        );
        assert!(
            Networks::of([parse_network("0.0.0.0/0").unwrap()])
                .contains("255.255.255.255".parse().unwrap())
        );
    }

    #[test]
    fn errors_suggest_the_correct_form() {
        for (text, part) in [
            ("10.0.0.1/8", "use 10.0.0.0/8"),
            ("2001:db8::1/32", "use 2001:db8::/32"),
            ("10.0.0.0/33", "must be a network"),
            ("office", "must be a network"),
            ("10.0.0.0-10.0.0.9", "must be a network"),
        ] {
            assert!(parse_network(text).unwrap_err().contains(part), "{text}");
        }
    }

    #[test]
    fn an_ipv6_client_is_identified_by_its_subnet() {
        let one = client_network("2001:db8:1:2:3::4".parse().unwrap());
        assert_eq!(one, client_network("2001:db8:1:2:9::9".parse().unwrap()));
        assert_ne!(one, client_network("2001:db8:1:3::4".parse().unwrap()));
        assert_eq!(
            client_network("::ffff:10.0.0.1".parse().unwrap()).to_string(),
            "10.0.0.1"
        );
    }
}
