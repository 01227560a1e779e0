//! Sets of IP networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// IP networks, as ranges in order. Whether an address is in one costs a binary search.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Networks {
    v4: Box<[(u32, u32)]>,
    v6: Box<[(u128, u128)]>,
}

impl Networks {
    /// The set of all `networks`.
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

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// Whether one of them has `address`. An IPv4 address in the form of IPv6 is an IPv4 address.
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

/// The ranges in order, without those that lie in another one. Networks overlap in no other way.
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

/// Reads `10.0.0.0/8`, `2001:db8::/32` or an address alone. Errors: a sentence that names the fault.
pub(super) fn parse_network(text: &str) -> Result<IpNet, String> {
    let shape = || {
        "must be a network or an IP address, such as \"10.0.0.0/8\" or \"2001:db8::1\"".to_owned()
    };
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(IpNet::from(address.to_canonical()));
    }
    let network = text.parse::<IpNet>().map_err(|_| shape())?;
    let whole = network.trunc();
    if whole != network {
        return Err(format!(
            "{network} has bits after its prefix: write {whole}"
        ));
    }
    Ok(canonical_network(whole))
}

/// `::ffff:10.0.0.0/104` is `10.0.0.0/8`.
pub fn canonical_network(network: IpNet) -> IpNet {
    let IpNet::V6(v6) = network else {
        return network;
    };
    let mapped = v6.addr().to_ipv4_mapped().filter(|_| v6.prefix_len() >= 96);
    let v4 = mapped
        .and_then(|address: Ipv4Addr| ipnet::Ipv4Net::new(address, v6.prefix_len() - 96).ok());
    v4.map_or(network, IpNet::V4)
}

/// The network that stands for one client: an IPv4 address, or the /64 that an IPv6 client chooses addresses from.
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
    fn an_address_is_in_a_network_or_not() {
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
    fn slips_are_named_with_what_was_meant() {
        for (text, part) in [
            ("10.0.0.1/8", "write 10.0.0.0/8"),
            ("2001:db8::1/32", "write 2001:db8::/32"),
            ("10.0.0.0/33", "must be a network"),
            ("office", "must be a network"),
            ("10.0.0.0-10.0.0.9", "must be a network"),
        ] {
            assert!(parse_network(text).unwrap_err().contains(part), "{text}");
        }
    }

    #[test]
    fn a_client_of_ipv6_is_its_subnet() {
        let one = client_network("2001:db8:1:2:3::4".parse().unwrap());
        assert_eq!(one, client_network("2001:db8:1:2:9::9".parse().unwrap()));
        assert_ne!(one, client_network("2001:db8:1:3::4".parse().unwrap()));
        assert_eq!(
            client_network("::ffff:10.0.0.1".parse().unwrap()).to_string(),
            "10.0.0.1"
        );
    }
}
