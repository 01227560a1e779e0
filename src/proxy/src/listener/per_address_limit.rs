//! Limits the number of connections per client address (`connections_per_address_max`). All workers
//! of a listener share the counts, because the kernel distributes connections among them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The length of the IPv6 prefix that identifies a site. The site's owner can choose the remaining
/// bits freely.
const IPV6_SITE_BITS: u32 = 64;

/// A listener's connection count for each client address.
#[derive(Debug, Clone, Default)]
pub(crate) struct PerAddressLimit(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// A guard that counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    addresses: PerAddressLimit,
    site: IpAddr,
}

impl PerAddressLimit {
    /// Counts a connection from `address`, or returns `None` if that address already has
    /// `connections_max` connections.
    pub(crate) fn admit(&self, address: IpAddr, connections_max: usize) -> Option<Permit> {
        let site = site_of(address);
        let mut counts = self.0.lock();
        let count = counts.get(&site).copied().unwrap_or(0);
        if count >= connections_max {
            return None;
        }
        counts.insert(site, count + 1);
        Some(Permit {
            addresses: self.clone(),
            site,
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.addresses.0.lock();
        if let Entry::Occupied(mut entry) = counts.entry(self.site) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}

fn site_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            Ipv6Addr::from_bits(address.to_bits() >> IPV6_SITE_BITS << IPV6_SITE_BITS).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_site_has_its_own_count_and_nothing_is_left() {
        let addresses = PerAddressLimit::default();
        let mut held = Vec::new();
        for (address, expected) in [
            ("192.0.2.1", true),
            ("192.0.2.1", true),
            ("192.0.2.1", false),
            ("192.0.2.2", true),
            ("2001:db8::1", true),
            ("2001:db8::2", true),
            ("2001:db8::3", false),
            ("2001:db8:0:1::3", true),
        ] {
            let admission = addresses.admit(address.parse().unwrap(), 2);
            assert_eq!(admission.is_some(), expected, "{address}");
            held.extend(admission);
        }
        held.remove(0);
        held.extend(addresses.admit("192.0.2.1".parse().unwrap(), 2));
        assert!(addresses.admit("192.0.2.1".parse().unwrap(), 2).is_none());
        held.clear();
        assert!(addresses.0.lock().is_empty());
    }
}
