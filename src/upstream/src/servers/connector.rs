//! Connects to one of several equivalent servers, with failover.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use raftgate_config::OutboundProxy;
use raftgate_model::Revision;
use raftgate_model::spec::{RegistryServers, ServerAddress, ServiceTls, is_public_address};
use raftgate_table::{Live, ServiceId};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::client::TlsStream;

use crate::tls::{ServerProtocol, ServerTls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects to one of several servers, and stays with that server until it fails.
#[derive(Debug, Clone)]
pub struct Connector {
    servers: Arc<RegistryServers>,
    /// The index of the current server.
    current: Arc<AtomicUsize>,
    id: ServiceId,
    live: Arc<Live>,
    proxy: Option<OutboundProxy>,
    /// Whether only public addresses may be connected to.
    is_public: bool,
}

/// Everything that a connection depends on. Only requests with equal destinations share connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Destination {
    server: ServerAddress,
    tls: Arc<ServiceTls>,
    /// The version of the client certificate.
    certificate: Option<Revision>,
    proxy: Option<OutboundProxy>,
    is_public: bool,
}

/// A connection, with or without TLS.
#[derive(Debug)]
pub enum Connection {
    /// A plain TCP connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Connector {
    /// Creates a connector for `servers`. `id` identifies the resource that lists them, and `live`
    /// provides the client certificate if one is configured.
    pub fn new(servers: RegistryServers, id: ServiceId, live: Arc<Live>) -> Connector {
        Connector {
            servers: Arc::new(servers),
            current: Arc::default(),
            id,
            live,
            proxy: None,
            is_public: false,
        }
    }

    /// Makes all connections go through `proxy`, if there is one.
    #[must_use]
    pub fn through(self, proxy: Option<OutboundProxy>) -> Connector {
        Connector { proxy, ..self }
    }

    /// Refuses the addresses of private networks if `is_public` is set.
    #[must_use]
    pub(super) fn only_public(self, is_public: bool) -> Connector {
        Connector { is_public, ..self }
    }

    /// Returns the current server, for messages and the `Host` header.
    pub fn server(&self) -> &ServerAddress {
        &self.servers.addresses[self.current.load(Ordering::Relaxed) % self.servers.addresses.len()]
    }

    pub(super) fn destination(&self) -> Destination {
        let tls = &self.servers.tls;
        let version_of = |name| Some(self.live.load().certificate(name)?.revision);
        Destination {
            server: self.server().clone(),
            tls: Arc::clone(tls),
            certificate: tls.client_certificate.as_ref().and_then(version_of),
            proxy: self.proxy.clone(),
            is_public: self.is_public,
        }
    }

    /// Returns a connector that stays with the current server, for multi-step exchanges. Its
    /// failures do not affect `self`.
    pub fn pinned(&self) -> Connector {
        let mut servers = RegistryServers::clone(&self.servers);
        servers.addresses = vec![self.server().clone()];
        Connector::new(servers, self.id.clone(), Arc::clone(&self.live))
            .through(self.proxy.clone())
            .only_public(self.is_public)
    }

    /// Records that `server` failed. If it is the current server, the next connection goes to
    /// another one.
    pub fn avoid(&self, server: &ServerAddress) {
        let current = self.current.load(Ordering::Relaxed);
        if self.servers.addresses[current % self.servers.addresses.len()] == *server {
            let _ = self.current.compare_exchange(
                current,
                current + 1,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
        }
    }

    /// Connects to the current server, at its configured port plus `port_offset`.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or TLS fails. The next attempt then goes to another
    /// server.
    pub async fn connect(
        &self,
        port_offset: u16,
        protocol: ServerProtocol,
    ) -> io::Result<Connection> {
        let server = self.server().clone();
        let target = ServerAddress {
            port: server.port.saturating_add(port_offset),
            ..server.clone()
        };
        self.connect_to(&server, port_offset, protocol)
            .await
            .map_err(|error| {
                self.avoid(&server);
                io::Error::new(error.kind(), format!("{target}: {error}"))
            })
    }

    /// Connects to `server` instead of the current server, at its configured port plus
    /// `port_offset`.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or TLS fails.
    pub async fn connect_to(
        &self,
        server: &ServerAddress,
        port_offset: u16,
        protocol: ServerProtocol,
    ) -> io::Result<Connection> {
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, self.open(server, port_offset, protocol)).await;
        let hint = if server.is_tls {
            ", or this port does not use TLS"
        } else {
            ""
        };
        connected.unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no connection within 3s{hint}"),
            ))
        })
    }

    async fn open(
        &self,
        server: &ServerAddress,
        port_offset: u16,
        protocol: ServerProtocol,
    ) -> io::Result<Connection> {
        let port = server
            .port
            .checked_add(port_offset)
            .ok_or_else(|| io::Error::other("the port is too high"))?;
        let stream = match &self.proxy {
            Some(proxy) => {
                let target = ServerAddress {
                    port,
                    ..server.clone()
                };
                super::tunnel::open(proxy, &target.authority()).await?
            }
            None if self.is_public => {
                let addresses = lookup_host((server.host.as_str(), port)).await?;
                let public = Vec::from_iter(addresses.filter(|it| is_public_address(it.ip())));
                if public.is_empty() {
                    return Err(io::Error::other(
                        "a wildcard allows only public addresses; allow the host by its name",
                    ));
                }
                TcpStream::connect(&public[..]).await?
            }
            None => TcpStream::connect((server.host.as_str(), port)).await?,
        };
        stream.set_nodelay(true)?;
        if !server.is_tls {
            return Ok(Connection::Plain(stream));
        }
        let tls = &self.servers.tls;
        let table = self.live.load();
        let certificate = match &tls.client_certificate {
            None => None,
            Some(name) => {
                let missing = || {
                    io::Error::other(format!(
                        "the certificate {:?} named by /tls/clientCertificate is not available",
                        name.as_str()
                    ))
                };
                Some(table.certificate(name).cloned().ok_or_else(missing)?)
            }
        };
        let tls = ServerTls::new(self.id.clone(), protocol, Arc::clone(tls), certificate);
        Ok(Connection::Tls(Box::new(
            tls.handshake(&server.authority(), stream).await?,
        )))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Connection::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Connection::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_flush(context),
            Connection::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Connection::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
