//! Recognises an endpoint that is one of the gateway's own UDP listeners. A datagram has no header that could count its
//! hops, so it would circle permanently.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;

use super::Port;
use super::socket::address_of;
use crate::worker::Worker;

/// The time for which the machine's addresses are kept. A floating address can arrive at any time.
const LIFETIME: Duration = Duration::from_secs(1);

/// The addresses of this machine.
#[derive(Debug, Default)]
pub(super) struct Interfaces {
    addresses: Vec<IpAddr>,
    read_at: Option<Instant>,
}

impl Interfaces {
    fn contains(&mut self, ip: IpAddr, now: Instant) -> bool {
        if self.read_at.is_none_or(|at| now >= at + LIFETIME) {
            self.read_at = Some(now);
            if let Ok(all) = getifaddrs() {
                self.addresses = all
                    .filter_map(|own| Some(address_of(&own.address?)?.ip()))
                    .collect();
            }
        }
        ip.is_loopback() || ip.is_unspecified() || self.addresses.contains(&ip)
    }
}

/// Returns true if a datagram for `peer` arrives at a UDP listener of this node, or at that resource on another member.
pub(super) fn is_listener(worker: &Worker, peer: SocketAddr) -> bool {
    let ip = peer.ip().to_canonical();
    let is_reached = |port: &Port| {
        let own = port.address.ip();
        let is_wildcard = own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4());
        let is_resource = port
            .slot
            .listener()
            .roles
            .iter()
            .any(|listener| listener.role.port.is_some());
        let members = worker.live.member_addresses().load();
        own == ip
            || (ip.is_unspecified() && own.is_loopback())
            || (is_wildcard
                && worker
                    .udp
                    .interfaces
                    .borrow_mut()
                    .contains(ip, worker.now()))
            || (is_resource
                && members.contains_key(&ip)
                && (is_wildcard || members.get(&own) == Some(&true)))
    };
    let all = worker.udp.all.borrow();
    let mut ports = all.iter().filter_map(std::rc::Weak::upgrade);
    ports.any(|port| port.address.port() == peer.port() && is_reached(&port))
}
