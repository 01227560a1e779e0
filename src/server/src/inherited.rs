//! The listening sockets that a process has received from the one that it replaces.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use rustix::net::{SocketType, sockopt};

use super::addresses::Addresses;

/// The sockets that are not in use yet. There are none after an ordinary start.
#[derive(Debug, Default)]
pub(super) struct Inherited {
    sockets: BTreeMap<SocketAddr, Vec<TcpListener>>,
    udp: BTreeMap<SocketAddr, Vec<UdpSocket>>,
    addresses: Option<Addresses>,
}

impl Inherited {
    pub(super) fn new(
        descriptors: impl Iterator<Item = OwnedFd>,
        addresses: Addresses,
    ) -> io::Result<Inherited> {
        let mut all = Inherited {
            addresses: Some(addresses),
            ..Inherited::default()
        };
        for descriptor in descriptors {
            if sockopt::socket_type(&descriptor)? == SocketType::DGRAM {
                let socket = UdpSocket::from(descriptor);
                all.udp
                    .entry(socket.local_addr()?)
                    .or_default()
                    .push(socket);
            } else {
                let socket = TcpListener::from(descriptor);
                all.sockets
                    .entry(socket.local_addr()?)
                    .or_default()
                    .push(socket);
            }
        }
        Ok(all)
    }

    pub(super) fn has(&self, address: SocketAddr) -> bool {
        self.sockets.contains_key(&address)
    }

    /// Adds the fix to an error that the old process's socket on `port` causes.
    pub(super) fn explain(&self, port: u16, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::AddrInUse
            && self
                .sockets
                .keys()
                .chain(self.udp.keys())
                .any(|own| own.port() == port)
        {
            return io::Error::new(
                error.kind(),
                "the node has this port on another address; stop and start it to change that",
            );
        }
        error
    }

    /// Removes the sockets for `address`. Port 0 stands for the port of the `former` address.
    pub(super) fn take(
        &mut self,
        address: SocketAddr,
        former: impl FnOnce(&Addresses) -> Option<SocketAddr>,
    ) -> Option<Vec<TcpListener>> {
        self.sockets.remove(&self.actual(address, former)?)
    }

    /// Works like [`Inherited::take`] for a UDP listener.
    pub(super) fn take_udp(
        &mut self,
        address: SocketAddr,
        former: impl FnOnce(&Addresses) -> Option<SocketAddr>,
    ) -> Option<Vec<UdpSocket>> {
        self.udp.remove(&self.actual(address, former)?)
    }

    fn actual(
        &self,
        mut address: SocketAddr,
        former: impl FnOnce(&Addresses) -> Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        if address.port() == 0 {
            address.set_port(former(self.addresses.as_ref()?)?.port());
        }
        Some(address)
    }
}
