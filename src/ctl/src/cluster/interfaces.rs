//! Reads this machine's IPv6 addresses from the kernel's table.

use ipnet::Ipv6Net;

pub(crate) const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

// The flags of `linux/if_addr.h`.
const TEMPORARY: u32 = 0x01;
const NO_DAD: u32 = 0x02;
const DAD_FAILED: u32 = 0x08;
const DEPRECATED: u32 = 0x20;
const TENTATIVE: u32 = 0x40;

/// An address of this machine.
#[derive(Debug)]
pub(crate) struct Ipv6Entry<'a> {
    pub(crate) network: Ipv6Net,
    pub(crate) interface: &'a str,
    flags: u32,
}

impl<'a> Ipv6Entry<'a> {
    /// Parses the content of [`IPV6_ADDRESSES`].
    pub(crate) fn all(table: &'a str) -> Vec<Ipv6Entry<'a>> {
        table.lines().filter_map(Ipv6Entry::parse).collect()
    }

    fn parse(line: &'a str) -> Option<Ipv6Entry<'a>> {
        let [address, _, prefix, _, flags, interface] = Vec::from_iter(line.split_whitespace())[..]
        else {
            return None;
        };
        let address = u128::from_str_radix(address, 16).ok()?;
        Some(Ipv6Entry {
            network: Ipv6Net::new(address.into(), u8::from_str_radix(prefix, 16).ok()?).ok()?,
            interface,
            flags: u32::from_str_radix(flags, 16).ok()?,
        })
    }

    /// Returns true for a privacy address, which the kernel replaces about once a day.
    pub(crate) fn is_temporary(&self) -> bool {
        self.flags & TEMPORARY != 0
    }

    /// Returns true if the machine may send from this address to other networks.
    pub(crate) fn is_preferred(&self) -> bool {
        self.flags & (DAD_FAILED | DEPRECATED | TENTATIVE) == 0
            && !self.network.addr().is_unicast_link_local()
    }

    /// Returns true if the address was added without detecting duplicates, as keepalived does.
    pub(crate) fn skips_detection(&self) -> bool {
        self.flags & NO_DAD != 0
    }
}
