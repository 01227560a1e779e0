//! Opens a connection to an endpoint (name resolution, TCP, TLS, HTTP/2 handshake) and classifies
//! the failures.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use raftgate_base::descriptors;
use raftgate_base::stream::LocalStream;
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::client::TlsStream;

use super::Endpoint;
use super::counted_stream::{Counted, CountedStream};
use crate::addresses::Target;
use crate::error::{ExchangeError, SendFailure};
use crate::http1::{Http1, Wire};
use crate::http2::{self, HandshakeError};
use crate::monitor::host_name::HostName;
use crate::tls::{Secured, TlsError, TlsProblem};

impl Endpoint {
    pub(crate) async fn open_http1(&self, counted: Counted) -> Result<Box<Http1>, SendFailure> {
        let stream = self.connect().await?;
        let wire = match &self.tls {
            None => Wire::Clear(stream),
            Some(tls) => Wire::Secured(Box::new(self.secure(tls, stream).await?)),
        };
        Ok(Http1::new(wire, counted))
    }

    pub(crate) async fn begin_http2(&self, counted: Counted) -> Result<http2::Begun, SendFailure> {
        let stream = self.connect().await?;
        let stream: LocalStream = match &self.tls {
            None => Box::new(CountedStream {
                stream,
                _counted: counted,
            }),
            Some(tls) => Box::new(CountedStream {
                stream: self.secure(tls, stream).await?,
                _counted: counted,
            }),
        };
        let begun = http2::handshake(stream).await;
        begun.map_err(|error| match error {
            HandshakeError::Failed {
                source,
                read: Some(read),
            } => match TlsProblem::behind(&read) {
                Some(problem) => self.not_secured(problem, Some(read)),
                None => self.terminated(ExchangeError::Http2(source)),
            },
            HandshakeError::Failed { source, read: None } => {
                self.terminated(ExchangeError::Http2(source))
            }
            HandshakeError::Ended => self.not_connected(io::ErrorKind::UnexpectedEof.into()),
        })
    }

    async fn secure(
        &self,
        tls: &Secured,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, SendFailure> {
        tls.handshake(stream).await.map_err(|error| match error {
            TlsError::Tls(problem, source) => self.not_secured(problem, source),
            TlsError::Io(source) => self.not_connected(source),
        })
    }

    /// Opens a raw connection, with TLS if the service uses it, for callers that speak HTTP
    /// themselves.
    pub(crate) async fn open_stream(&self) -> Result<LocalStream, SendFailure> {
        let stream = self.connect_for_check().await?;
        Ok(match &self.tls {
            None => Box::new(stream),
            Some(tls) => Box::new(self.secure(tls, stream).await?),
        })
    }

    /// Opens a connection without TLS.
    pub(crate) async fn connect(&self) -> Result<TcpStream, SendFailure> {
        let stream = match &self.target {
            Target::Address(address) | Target::Resolved(address, _) => {
                self.connect_to(*address).await
            }
            Target::Name(name, port) => self.connect_by_name(name, *port).await?,
            Target::Socket(socket) => {
                let stream = socket.connect().await.and_then(|stream| {
                    if descriptors::is_kept(&stream) {
                        return TcpStream::from_std(self.out_of_reserve(&stream)?);
                    }
                    Ok(stream)
                });
                return stream.map_err(|source| self.not_connected(source));
            }
        };
        let stream = stream.map_err(|source| self.not_connected(source))?;
        stream
            .set_nodelay(true)
            .map_err(|source| self.not_connected(source))?;
        Ok(stream)
    }

    pub(crate) fn not_secured(
        &self,
        problem: TlsProblem,
        source: Option<io::Error>,
    ) -> SendFailure {
        SendFailure::Tls {
            address: self.label.clone(),
            problem,
            source,
        }
    }

    /// Moves a socket out of the reserved descriptors, by closing idle connections.
    fn out_of_reserve(&self, socket: &impl AsFd) -> io::Result<std::net::TcpStream> {
        descriptors::move_down(socket, descriptors::is_kept, || self.budget.close_oldest())
            .map(Into::into)
    }

    /// Connects to `address`. If the process is close to its open-file limit, an idle connection is
    /// closed first.
    async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let mut socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        if descriptors::is_kept(&socket) {
            socket = TcpSocket::from_std_stream(self.out_of_reserve(&socket)?);
        }
        let stream = socket.connect(address).await?;
        // A connection to an unused local port may be assigned the same port as its source port,
        // and so connect to itself (RFC 9293 §3.5).
        if stream.local_addr()? == address {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(stream)
    }

    async fn connect_by_name(
        &self,
        name: &HostName,
        port: u16,
    ) -> Result<io::Result<TcpStream>, SendFailure> {
        let unresolved = |source| SendFailure::Resolve {
            address: self.label.clone(),
            source,
        };
        let addresses = name.resolved().await.map_err(unresolved)?;
        let mut last = io::Error::new(io::ErrorKind::NotFound, "no address");
        // Try IPv6 first, as the operating system does (RFC 6724).
        for &address in addresses.iter().rev() {
            match self.connect_to((address, port).into()).await {
                Ok(stream) => return Ok(Ok(stream)),
                Err(error) => last = error,
            }
        }
        Ok(Err(last))
    }

    pub(crate) fn not_in_time(&self) -> SendFailure {
        let address = self.label.clone();
        match &self.target {
            Target::Name(name, _) if name.is_pending() => SendFailure::ResolveTimeout { address },
            _ if self.has_lost_name() => SendFailure::Resolve {
                address,
                source: io::ErrorKind::TimedOut.into(),
            },
            _ => SendFailure::ConnectTimeout { address },
        }
    }

    pub(crate) fn not_connected(&self, source: io::Error) -> SendFailure {
        let address = self.label.clone();
        match source.kind() {
            io::ErrorKind::QuotaExceeded => SendFailure::TooMany { address },
            _ if self.has_lost_name() => SendFailure::Resolve { address, source },
            io::ErrorKind::ConnectionRefused => SendFailure::Refused { address },
            _ => SendFailure::Connect { address, source },
        }
    }

    /// Returns the cause of a failed connection, which is the hostname if that has just vanished.
    pub(crate) async fn explained(&self, failure: SendFailure) -> SendFailure {
        let (Target::Resolved(_, name) | Target::Name(name, _)) = &self.target else {
            return failure;
        };
        let kind = match &failure {
            SendFailure::Refused { .. } => io::ErrorKind::ConnectionRefused,
            SendFailure::ConnectTimeout { .. } => io::ErrorKind::TimedOut,
            SendFailure::Connect { source, .. } => source.kind(),
            _ => return failure,
        };
        name.await_early_lookup().await;
        if name.is_missing.load(Ordering::Relaxed) {
            return self.not_connected(kind.into());
        }
        failure
    }

    /// Returns true if the endpoint's hostname no longer resolves. Also has the name looked up again,
    /// because a connection to its address has failed.
    fn has_lost_name(&self) -> bool {
        let (Target::Resolved(_, name) | Target::Name(name, _)) = &self.target else {
            return false;
        };
        name.failed_connections.notify_one();
        name.is_missing.load(Ordering::Relaxed)
    }
}
