//! Receives and sends a listener's datagrams together with their local address.
//!
//! On a wildcard socket, the kernel would otherwise choose a response's source by the route to the client, and the
//! client would discard a response from another address than the one that it has used.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::quic::ports;

/// The two ends of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Ends {
    pub(super) client: SocketAddr,
    /// The address to which the client sends, if the socket has a wildcard address.
    pub(super) local: Option<IpAddr>,
}

/// The memory for the datagram that a worker is passing on.
#[derive(Debug)]
pub(super) struct Buffer {
    pub(super) bytes: Vec<u8>,
    control: Vec<u8>,
}

impl Default for Buffer {
    fn default() -> Buffer {
        Buffer {
            bytes: vec![0; 1 << 16],
            control: nix::cmsg_space!(in_pktinfo, in6_pktinfo, u32),
        }
    }
}

/// A datagram in a [`Buffer`].
pub(super) struct Received {
    pub(super) ends: Ends,
    pub(super) length: usize,
    /// The number of datagrams that the socket has ever dropped because its queue was full.
    pub(super) overflows: u32,
}

/// Adds sockets for `address` until each worker has one, and returns the address with its actual port.
pub(crate) fn bind(
    mut address: SocketAddr,
    is_ipv6_only: bool,
    workers: usize,
    sockets: &mut Vec<UdpSocket>,
) -> io::Result<SocketAddr> {
    loop {
        if let Some(first) = sockets.first() {
            address = first.local_addr()?;
        }
        if sockets.len() >= workers {
            return Ok(address);
        }
        let socket = ports::socket(address, is_ipv6_only, sockets.is_empty())?;
        setsockopt(&socket, sockopt::RxqOvfl, &1)?;
        if address.ip().is_unspecified() {
            // An IPv6 socket needs this too, because only it names a local address for a broadcast.
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
            if address.is_ipv6() {
                setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
            }
        }
        sockets.push(socket.into());
    }
}

/// Lets the runtime report a socket's datagrams. tokio's own `UdpSocket` would also wake the worker after each send.
#[expect(
    deprecated,
    reason = "it is unsound only for a type that does not own its descriptor"
)]
pub(super) fn register(socket: UdpSocket) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, Interest::READABLE)
}

pub(super) fn address_of(address: &SockaddrStorage) -> Option<SocketAddr> {
    match address.as_sockaddr_in() {
        Some(four) => Some((*four).into()),
        None => Some((*address.as_sockaddr_in6()?).into()),
    }
}

pub(super) fn receive(
    socket: &UdpSocket,
    Buffer { bytes, control }: &mut Buffer,
) -> io::Result<Received> {
    let mut slices = [IoSliceMut::new(bytes)];
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut slices,
        Some(control),
        MsgFlags::empty(),
    )?;
    let client = message.address.as_ref().and_then(address_of);
    let ends = Ends {
        client: client.ok_or(io::ErrorKind::InvalidData)?,
        local: None,
    };
    let mut received = Received {
        ends,
        length: message.bytes,
        overflows: 0,
    };
    for item in message.cmsgs()? {
        match item {
            ControlMessageOwned::Ipv4PacketInfo(info) => {
                received.ends.local =
                    Some(Ipv4Addr::from(u32::from_be(info.ipi_spec_dst.s_addr)).into());
            }
            ControlMessageOwned::Ipv6PacketInfo(info) => {
                let ip = Some(IpAddr::from(info.ipi6_addr.s6_addr)).filter(|ip| !ip.is_multicast());
                received.ends.local = received.ends.local.or(ip);
            }
            ControlMessageOwned::RxqOvfl(count) => received.overflows = count,
            _ => {}
        }
    }
    Ok(received)
}

pub(super) fn send(socket: &UdpSocket, bytes: &[u8], ends: Ends) -> io::Result<usize> {
    let send = |source: ControlMessage<'_>| {
        let client = SockaddrStorage::from(ends.client);
        Ok(sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(bytes)],
            &[source],
            MsgFlags::empty(),
            Some(&client),
        )?)
    };
    match ends.local {
        None => socket.send_to(bytes, ends.client),
        Some(IpAddr::V4(ip)) => send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: in_addr {
                s_addr: u32::from(ip).to_be(),
            },
            ipi_addr: in_addr { s_addr: 0 },
        })),
        Some(IpAddr::V6(ip)) => send(ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
            ipi6_ifindex: 0,
            ipi6_addr: in6_addr {
                s6_addr: ip.octets(),
            },
        })),
    }
}
