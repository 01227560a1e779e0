//! A listener's sockets, before anybody accepts from them: reserved first ([`bind`]), so that a port in use is an error at the start, and
//! listening once there is something to serve ([`BoundListener::listen`]). In between the kernel refuses connections, and a load balancer
//! that checks the port sees that the node is not up.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use thiserror::Error;

use super::connection_count::ConnectionCounts;
use super::per_address_limit::PerAddressLimit;
use super::{Listener, ListenerOptions};
use crate::table::Live;

/// Connections that wait to be accepted, for each socket.
const BACKLOG: i32 = 1024;

/// A listener whose port is reserved: one socket for each worker. Others may share it.
#[derive(Debug)]
pub struct BoundListener {
    pub(in crate::proxy) options: ListenerOptions,
    pub(in crate::proxy) sharing: Vec<ListenerOptions>,
    pub(in crate::proxy) address: SocketAddr,
    pub(super) addresses: PerAddressLimit,
    pub(in crate::proxy) loads: ConnectionCounts,
    pub(in crate::proxy) sockets: Vec<std::net::TcpListener>,
}

impl BoundListener {
    /// Where it listens, the port resolved.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Adds a listener with another hostname to the address. What holds for a connection as a whole (limits of the head and of
    /// connections, timeouts, trusted proxies, whether TLS is spoken) stays that of the first; how TLS is spoken is each one's own.
    pub fn share(&mut self, options: ListenerOptions) {
        self.sharing.push(options);
    }

    /// Replaces its options, and the listeners that share its address.
    pub fn set(&mut self, options: ListenerOptions, sharing: Vec<ListenerOptions>) {
        self.options = options;
        self.sharing = sharing;
    }

    /// Lets clients connect. The proxy does this when it starts to serve the listener; calling it before then reports an error early.
    ///
    /// # Errors
    ///
    /// The kernel refuses.
    pub fn listen(&self) -> Result<(), BindError> {
        let listening = self
            .sockets
            .iter()
            .map(SockRef::from)
            .try_for_each(|socket| {
                // Connections inherit it. Without it, those that are closed would block the port for the next process for a minute.
                socket.set_reuse_address(true)?;
                socket.listen(BACKLOG)
            });
        listening.map_err(|source| BindError {
            name: self.options.name.clone(),
            address: self.address,
            source,
        })
    }

    /// What a worker gets of it: each once.
    pub(in crate::proxy) fn part(
        &mut self,
        worker: usize,
        live: &Arc<Live>,
    ) -> Option<(Listener, std::net::TcpListener)> {
        let socket = self.sockets.pop()?;
        Some((Listener::new(self, worker, live), socket))
    }
}

/// Why a listener cannot be bound.
#[derive(Debug, Error)]
#[error("listener {name:?}: cannot listen on {address}")]
pub struct BindError {
    /// The listener.
    pub name: String,
    /// Where it should listen.
    pub address: SocketAddr,
    /// What the system said.
    #[source]
    pub source: io::Error,
}

/// Reserves `address` for `workers` workers; port 0 takes any free one. Clients are refused until [`BoundListener::listen`].
///
/// # Errors
///
/// Another process has the address, even if it only reserved it, or this user may not use it.
pub fn bind(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
) -> Result<BoundListener, BindError> {
    bind_with(options, address, workers, socket)
}

/// As [`bind`], for an IPv6 address that leaves IPv4 clients to another listener.
///
/// # Errors
///
/// As of [`bind`].
pub fn bind_ipv6_only(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
) -> Result<BoundListener, BindError> {
    bind_with(options, address, workers, |address| {
        let socket = socket(address)?;
        socket.set_only_v6(true)?;
        Ok(socket)
    })
}

type NewSocket = fn(SocketAddr) -> io::Result<Socket>;

fn bind_with(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
    socket: NewSocket,
) -> Result<BoundListener, BindError> {
    match reserve(address, workers.max(1), socket) {
        Ok((address, sockets)) => {
            let addresses = PerAddressLimit::default();
            let loads = ConnectionCounts::new(workers);
            Ok(BoundListener {
                options,
                sharing: Vec::new(),
                address,
                addresses,
                loads,
                sockets,
            })
        }
        Err(source) => Err(BindError {
            name: options.name,
            address,
            source,
        }),
    }
}

/// Binds a socket for each worker, none of which listens.
///
/// That alone would not keep others out. With `SO_REUSEPORT` a second node of the same user could take half of the connections, and with
/// `SO_REUSEADDR` it could reserve the same port; without `SO_REUSEADDR`, connections that the last process closed would block the port.
/// Therefore the first socket binds with `SO_REUSEADDR`, listens for a moment, and clears the option meanwhile: from then on the kernel
/// refuses the address to every socket without `SO_REUSEPORT`, with which this function never begins. `shutdown` ends the listening and
/// keeps the port.
fn reserve(
    address: SocketAddr,
    workers: usize,
    socket: NewSocket,
) -> io::Result<(SocketAddr, Vec<std::net::TcpListener>)> {
    let (address, chosen) = match address.port() {
        0 => choose_port(address).map(|(address, socket)| (address, Some(socket)))?,
        _ => (address, None),
    };
    let first = socket(address)?;
    first.set_reuse_address(true)?;
    first.bind(&address.into())?;
    drop(chosen);
    first.listen(1)?;
    first.set_reuse_address(false)?;
    first.set_reuse_port(true)?;
    first.shutdown(Shutdown::Read)?;
    let shared = |_| -> io::Result<Socket> {
        let socket = socket(address)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        Ok(socket)
    };
    let rest = (1..workers).map(shared).collect::<io::Result<Vec<_>>>()?;
    Ok((
        address,
        std::iter::once(first).chain(rest).map(Into::into).collect(),
    ))
}

/// A free port, and a socket that keeps it until another one has bound it: `shutdown` would release a port that the kernel chose.
fn choose_port(address: SocketAddr) -> io::Result<(SocketAddr, std::net::TcpListener)> {
    let socket = socket(address)?;
    socket.bind(&address.into())?;
    socket.set_reuse_address(true)?;
    let socket = std::net::TcpListener::from(socket);
    Ok((socket.local_addr()?, socket))
}

fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    fn take(address: SocketAddr, workers: usize) -> Result<BoundListener, BindError> {
        bind(
            ListenerOptions {
                name: "public".into(),
                ..ListenerOptions::default()
            },
            address,
            workers,
        )
    }

    #[test]
    fn a_port_is_reserved_without_listening_and_nobody_else_gets_it() {
        for address in ["127.0.0.1:0", "[::1]:0", "0.0.0.0:0"]
            .map(|address| address.parse::<SocketAddr>().unwrap())
        {
            for workers in 1..=3 {
                let first = take(address, workers).unwrap();
                assert_eq!(first.sockets.len(), workers);
                let port = first.address().port();
                let loopback = if address.is_ipv6() {
                    "[::1]"
                } else {
                    "127.0.0.1"
                };
                let reached: SocketAddr = format!("{loopback}:{port}").parse().unwrap();
                let refuses_others = |when: &str| {
                    let second = take(first.address(), workers).unwrap_err();
                    assert_eq!(
                        second.source.kind(),
                        io::ErrorKind::AddrInUse,
                        "{when}, {address}, {workers} workers"
                    );
                    assert!(
                        second
                            .to_string()
                            .starts_with("listener \"public\": cannot listen on "),
                        "{second}"
                    );
                    assert!(
                        std::net::TcpListener::bind(reached).is_err(),
                        "{when}, {address}, {workers} workers"
                    );
                };
                refuses_others("reserved");
                let refused = TcpStream::connect(reached).unwrap_err();
                assert_eq!(
                    refused.kind(),
                    io::ErrorKind::ConnectionRefused,
                    "{address}"
                );
                first.listen().unwrap();
                refuses_others("listening");
                drop(TcpStream::connect(reached).unwrap());
            }
        }
    }

    #[test]
    fn connections_that_the_last_process_closed_do_not_block_the_port() {
        let mut address = "127.0.0.1:0".parse().unwrap();
        for workers in [2, 1, 2] {
            let bound = take(address, workers).unwrap();
            address = bound.address();
            bound.listen().unwrap();
            let _client = TcpStream::connect(address).unwrap();
            let accepted = bound
                .sockets
                .iter()
                .find_map(|socket| socket.accept().ok())
                .unwrap();
            // The side that closes first is the one that remembers the connection.
            drop(accepted);
        }
    }
}
