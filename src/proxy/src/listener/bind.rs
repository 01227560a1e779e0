//! Creates a listener's sockets in two steps.
//!
//! [`bind`] reserves the port, so that a port that is already in use causes an error at startup.
//! [`BoundListener::listen`] is called once the node is ready to serve. Between the two steps the
//! kernel refuses connections, so a load balancer's port check sees that the node is not up.

use std::io;
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;

use raftgate_table::{Live, OpenListener};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use thiserror::Error;

use super::connection_count::ConnectionCounts;
use super::offer::Offer;
use super::per_address_limit::PerAddressLimit;
use super::{Accepting, Listener, ListenerOptions, Sockets};
use crate::stream::datagram;

/// The maximum number of connections waiting to be accepted on each socket.
const BACKLOG: i32 = 1024;

/// A listener whose port is reserved, with one socket per worker. Other listeners may share its
/// address.
#[derive(Debug)]
pub struct BoundListener {
    pub(crate) options: ListenerOptions,
    pub(crate) sharing: Vec<ListenerOptions>,
    pub(crate) roles: Arc<[OpenListener]>,
    pub(crate) address: SocketAddr,
    pub(super) addresses: PerAddressLimit,
    pub(crate) loads: ConnectionCounts,
    pub(crate) sockets: Vec<std::net::TcpListener>,
    /// The sockets of a UDP listener, which has no others.
    datagram_sockets: Vec<UdpSocket>,
    pub(crate) offer: Arc<Offer>,
}

impl BoundListener {
    /// Returns the bound address, including the port that was actually assigned.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Adds a listener with a different hostname to this address.
    ///
    /// The first listener's connection-level settings still apply. These are the header and
    /// connection limits, timeouts, trusted proxies, and whether TLS is used. Each listener has its
    /// own TLS settings.
    pub fn share(&mut self, options: ListenerOptions) {
        self.sharing.push(options);
    }

    /// Replaces the options, and the listeners that share the address.
    pub fn set(&mut self, options: ListenerOptions, sharing: Vec<ListenerOptions>) {
        self.options = options;
        self.sharing = sharing;
    }

    /// Sets the roles of all listeners on the address. An HTTP listener must come first, if there
    /// is one.
    pub fn set_roles(&mut self, roles: Arc<[OpenListener]>) {
        self.roles = roles;
    }

    /// Starts listening. The proxy does this when it starts to serve the listener, but calling this
    /// method earlier surfaces errors sooner.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel refuses to listen on a socket.
    pub fn listen(&self) -> Result<(), BindError> {
        let listening = self
            .sockets
            .iter()
            .map(SockRef::from)
            .try_for_each(|socket| {
                // Connections inherit this option. Without it, closed connections would prevent the
                // next process from binding the port for a minute.
                socket.set_reuse_address(true)?;
                socket.listen(BACKLOG)
            });
        listening.map_err(|source| BindError {
            name: self.options.name.clone(),
            address: self.address,
            source,
        })
    }

    /// Returns true if this is a UDP listener.
    pub fn is_udp(&self) -> bool {
        !self.datagram_sockets.is_empty()
    }

    /// Returns true if the sockets have an IPv6 address, and accept no IPv4 clients.
    pub(crate) fn is_ipv6_only(&self) -> bool {
        let is_only = |socket| SockRef::from(socket).only_v6().unwrap_or(false);
        self.sockets.first().is_some_and(is_only)
    }

    /// Builds the listener for `worker`, which must be done once per worker. The first worker also gets
    /// the inherited sockets that exceed the number of workers.
    pub(crate) fn part(
        &mut self,
        worker: usize,
        workers: usize,
        live: &Arc<Live>,
    ) -> Option<Accepting> {
        let start = |count: usize| Some(count.checked_sub(1)?.min(workers - 1 - worker));
        let sockets = match start(self.datagram_sockets.len()) {
            Some(start) => Sockets::Udp(self.datagram_sockets.split_off(start)),
            None => Sockets::Tcp(self.sockets.split_off(start(self.sockets.len())?)),
        };
        Some((Listener::new(self, worker, live), sockets))
    }
}

/// An error binding a listener to its address.
#[derive(Debug, Error)]
#[error("listener {name:?}: cannot listen on {address}")]
pub struct BindError {
    /// The name of the listener.
    pub name: String,
    /// The requested address.
    pub address: SocketAddr,
    /// The operating system's error.
    #[source]
    pub source: io::Error,
}

/// Reserves `address` for `workers` workers. Port 0 selects a free port. Connections are refused
/// until [`BoundListener::listen`] is called.
///
/// # Errors
///
/// Returns an error if another process is using or has reserved the address, or if permission is
/// denied.
pub fn bind(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
) -> Result<BoundListener, BindError> {
    bind_with(options, address, workers, socket)
}

/// Like [`bind`], but accepts only IPv6 clients, so that another listener can serve IPv4 clients.
///
/// # Errors
///
/// Returns the same errors as [`bind`].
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

/// Like [`bind`], but uses the listening sockets of another process. None of them is closed, because that
/// would reset the connections in its queue.
///
/// # Errors
///
/// Fails if there is no socket, or if descriptors have run out.
pub fn inherit(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
    mut sockets: Vec<std::net::TcpListener>,
) -> Result<BoundListener, BindError> {
    let share = || {
        let address = sockets
            .first()
            .ok_or(io::ErrorKind::NotFound)?
            .local_addr()?;
        for index in 0..workers.saturating_sub(sockets.len()) {
            sockets.push(sockets[index].try_clone()?);
        }
        Ok((address, sockets))
    };
    listener_of(options, address, workers, share())
}

/// Binds `address` for UDP. `inherited` are the sockets that another process has for it, whose queues are kept.
///
/// # Errors
///
/// Returns the same errors as [`bind`].
pub fn bind_udp(
    options: ListenerOptions,
    address: SocketAddr,
    is_ipv6_only: bool,
    workers: usize,
    mut inherited: Vec<UdpSocket>,
) -> Result<BoundListener, BindError> {
    let bound = datagram::socket::bind(address, is_ipv6_only, workers.max(1), &mut inherited);
    let listener = listener_of(
        options,
        address,
        workers,
        bound.map(|address| (address, Vec::new())),
    )?;
    Ok(BoundListener {
        datagram_sockets: inherited,
        ..listener
    })
}

type NewSocket = fn(SocketAddr) -> io::Result<Socket>;

fn bind_with(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
    socket: NewSocket,
) -> Result<BoundListener, BindError> {
    listener_of(
        options,
        address,
        workers,
        reserve(address, workers.max(1), socket),
    )
}

fn listener_of(
    options: ListenerOptions,
    address: SocketAddr,
    workers: usize,
    sockets: io::Result<(SocketAddr, Vec<std::net::TcpListener>)>,
) -> Result<BoundListener, BindError> {
    match sockets {
        Ok((address, sockets)) => {
            let addresses = PerAddressLimit::default();
            let loads = ConnectionCounts::new(workers);
            Ok(BoundListener {
                options,
                sharing: Vec::new(),
                roles: Arc::default(),
                address,
                addresses,
                loads,
                sockets,
                datagram_sockets: Vec::new(),
                offer: Arc::default(),
            })
        }
        Err(source) => Err(BindError {
            name: options.name,
            address,
            source,
        }),
    }
}

/// Binds one socket per worker, and reserves the port without listening on it.
///
/// Binding alone would not keep other processes out. With `SO_REUSEPORT`, a second node run by the
/// same user could take half of the connections. With `SO_REUSEADDR`, a second node could reserve
/// the same port, but without that option, the previous process's closed connections would block
/// the port.
///
/// The first socket therefore binds with `SO_REUSEADDR`, listens briefly, and clears the option
/// while it is listening. From then on, the kernel refuses to bind any socket without
/// `SO_REUSEPORT` to the address, including the first socket that this function creates in another
/// process. `shutdown` stops listening but keeps the port reserved.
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

/// Returns a free port, and a socket that holds it until another socket has bound it. This is
/// needed because `shutdown` releases a port that the kernel chose.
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
    fn a_port_is_reserved_exclusively_without_listening() {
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
            // The side that closes first keeps the connection in TIME_WAIT.
            drop(accepted);
        }
    }
}
