//! The transports between peers: plain TCP, TLS, or a custom transport for simulations.

use std::future::Future;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _};
use http::Uri;
use hyper_util::rt::TokioIo;
use raftgate_identity::tls::PeerTls;
use raftgate_model::NodeId;
use raftgate_observe::Metrics;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::OwnedSemaphorePermit;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

use super::port::Applicants;
use super::read_ahead::ReadAhead;
use super::watchdog::Watchdog;
use super::{handshakes, plaintext, port};
use crate::store::delay::ROUND_TRIP_MAX;

/// The timeout for establishing a connection, excluding name resolution and the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = ROUND_TRIP_MAX;
/// The timeout for the first call on a connection, which follows the handshakes of TCP and TLS.
pub(crate) const FIRST_CALL_TIMEOUT: Duration = ROUND_TRIP_MAX.saturating_mul(4);
/// The timeout for resolving a peer's name. The system tries its second name server after 5 s.
pub(crate) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(6);

/// The transport for incoming and outgoing peer connections.
pub enum Transport {
    /// Plain TCP. Peers connect to this listener and are not authenticated.
    Tcp(TcpListener),
    /// TLS over TCP.
    Tls {
        /// The listener that peers connect to.
        listener: TcpListener,
        /// This node's TLS identity.
        identity: Arc<PeerTls>,
    },
    /// A transport supplied by the caller, such as a simulated network.
    Custom {
        /// The incoming connections from peers.
        incoming: BoxStream<'static, io::Result<Connection>>,
        /// The dialer for outgoing connections.
        dialer: Dialer,
    },
}

impl Transport {
    /// Creates a transport that accepts connections from `incoming` and opens them by calling
    /// `connect` with a host and port.
    pub fn custom<F>(
        incoming: impl Stream<Item = io::Result<Connection>> + Send + 'static,
        connect: impl Fn(String, u16) -> F + Send + Sync + 'static,
    ) -> Transport
    where
        F: Future<Output = io::Result<Connection>> + Send + 'static,
    {
        let connect = move |uri: Uri, _| {
            connect(
                uri.host().unwrap_or_default().to_owned(),
                uri.port_u16().unwrap_or_default(),
            )
            .boxed()
        };
        Transport::Custom {
            incoming: incoming.boxed(),
            dialer: Dialer::new(CONNECT_TIMEOUT, connect),
        }
    }

    pub(crate) fn dialer(&self, metrics: &Metrics) -> Dialer {
        match self {
            Transport::Tcp(_) => plaintext::dialer(metrics),
            Transport::Tls { identity, .. } => handshakes::dialer(Arc::clone(identity), metrics),
            Transport::Custom { dialer, .. } => dialer.clone(),
        }
    }

    pub(crate) fn tls(&self) -> Option<Arc<PeerTls>> {
        match self {
            Transport::Tls { identity, .. } => Some(Arc::clone(identity)),
            Transport::Tcp(_) | Transport::Custom { .. } => None,
        }
    }

    /// Returns the stream of incoming peer connections.
    pub(crate) fn incoming(
        self,
        metrics: &Metrics,
        applicants: Option<Applicants>,
    ) -> BoxStream<'static, io::Result<Connection>> {
        match self {
            Transport::Tcp(listener) => port::incoming(listener, None, metrics, applicants),
            Transport::Tls { listener, identity } => {
                port::incoming(listener, Some(identity), metrics, applicants)
            }
            Transport::Custom { incoming, .. } => incoming,
        }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Transport::Tcp(listener) => f.debug_tuple("Tcp").field(listener).finish(),
            Transport::Tls { listener, identity } => f
                .debug_struct("Tls")
                .field("listener", listener)
                .field("identity", identity)
                .finish(),
            Transport::Custom { .. } => f.debug_struct("Custom").finish_non_exhaustive(),
        }
    }
}

type Connect =
    dyn Fn(Uri, Option<NodeId>) -> BoxFuture<'static, io::Result<Connection>> + Send + Sync;

/// A connector that dials the host and port of a URI, and can require the peer to be a specific
/// node.
#[derive(Clone)]
pub struct Dialer {
    connect: Arc<Connect>,
    timeout: Duration,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").finish_non_exhaustive()
    }
}

impl Dialer {
    pub(crate) fn new(
        timeout: Duration,
        connect: impl Fn(Uri, Option<NodeId>) -> BoxFuture<'static, io::Result<Connection>>
        + Send
        + Sync
        + 'static,
    ) -> Dialer {
        Dialer {
            connect: Arc::new(connect),
            timeout,
        }
    }

    /// Returns a dialer whose connections begin `delay` later, as with a slow name server.
    #[cfg(test)]
    pub(crate) fn delayed(self, delay: Duration) -> Dialer {
        Dialer::new(self.timeout, move |uri, node| {
            let connection = (self.connect)(uri, node);
            tokio::time::sleep(delay).then(|()| connection).boxed()
        })
    }

    /// Returns a dialer that gives each connection a watchdog.
    pub(super) fn watched(
        &self,
        watchdog: impl Fn() -> Watchdog + Clone + Send + Sync + 'static,
    ) -> Dialer {
        let connect = Arc::clone(&self.connect);
        Dialer::new(self.timeout, move |uri, node| {
            let watchdog = watchdog.clone();
            let watch = move |connection: Connection| connection.watched(watchdog());
            connect(uri, node).map_ok(watch).boxed()
        })
    }

    /// Returns a channel to `node` that connects on first use, and a counter of its live
    /// connections.
    pub(crate) fn channel(
        &self,
        endpoint: Endpoint,
        node: Option<NodeId>,
    ) -> (Channel, LiveConnections) {
        let dialer = self.clone();
        let connections = LiveConnections::default();
        let counted = connections.clone();
        let channel = endpoint
            .connect_timeout(self.timeout)
            .connect_with_connector_lazy(tower::service_fn(move |address: Uri| {
                let connection = (dialer.connect)(address, node);
                let counted = counted.clone();
                async move {
                    let connection = connection.await?;
                    Ok::<_, io::Error>(TokioIo::new(ReadAhead::new(Connection {
                        live_guard: Some(LiveGuard {
                            counted,
                            has_begun: false,
                        }),
                        ..connection
                    })))
                }
            }));
        (channel, connections)
    }
}

/// The number of open connections in a channel on which the peer has sent data. An open connection
/// alone does not prove that the peer is alive, because the kernel accepts connections even for a
/// stuck process.
#[derive(Debug, Clone, Default)]
pub(crate) struct LiveConnections(Arc<AtomicUsize>);

impl LiveConnections {
    /// Returns true if there is at least one live connection.
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }
}

/// A guard that counts a connection as live from the peer's first byte until the guard is dropped.
#[derive(Debug)]
struct LiveGuard {
    counted: LiveConnections,
    has_begun: bool,
}

impl LiveGuard {
    fn begin(&mut self) {
        if !self.has_begun {
            self.has_begun = true;
            self.counted.0.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for LiveGuard {
    fn drop(&mut self) {
        if self.has_begun {
            self.counted.0.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A connection between peers.
pub struct Connection {
    stream: Box<dyn Duplex>,
    proved: Proved,
    /// The guard that counts this connection as live. Only outgoing connections have one.
    live_guard: Option<LiveGuard>,
    /// The place of an incoming connection within the port's limit.
    permit: Option<OwnedSemaphorePermit>,
    /// The check of the first incoming byte, until that has arrived.
    check: Option<Box<dyn FnOnce(u8) -> io::Result<()> + Send>>,
    /// The wait for the peer's certificate to become untrusted.
    distrusted: Option<MaybeDone<BoxFuture<'static, ()>>>,
    watchdog: Option<Watchdog>,
}

/// The authenticated node at the other end of a connection, or `None` if the transport does not
/// authenticate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Proved(pub(crate) Option<NodeId>);

impl Connection {
    /// Wraps a bidirectional byte stream as an unauthenticated connection.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Connection {
        Connection {
            stream: Box::new(stream),
            proved: Proved::default(),
            live_guard: None,
            permit: None,
            check: None,
            distrusted: None,
            watchdog: None,
        }
    }

    pub(super) fn holding(mut self, permit: OwnedSemaphorePermit) -> Connection {
        self.permit = Some(permit);
        self
    }

    pub(crate) fn watched(mut self, watchdog: Watchdog) -> Connection {
        self.watchdog = Some(watchdog);
        self
    }

    /// Makes all reads fail once `distrusted` completes.
    pub(super) fn until(
        mut self,
        distrusted: impl Future<Output = ()> + Send + 'static,
    ) -> Connection {
        self.distrusted = Some(maybe_done(distrusted.boxed()));
        self
    }

    /// Makes the first read fail if `check` refuses the first byte.
    pub(super) fn checking_first_byte(
        mut self,
        check: impl FnOnce(u8) -> io::Result<()> + Send + 'static,
    ) -> Connection {
        self.check = Some(Box::new(check));
        self
    }

    /// Wraps a stream whose peer has authenticated as `node`.
    pub(crate) fn of(
        node: NodeId,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Connection {
        Connection {
            proved: Proved(Some(node)),
            ..Connection::new(stream)
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Proved;

    fn connect_info(&self) -> Proved {
        self.proved
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self
            .distrusted
            .as_mut()
            .is_some_and(|distrusted| distrusted.poll_unpin(context).is_ready())
        {
            return Poll::Ready(Err(io::Error::other(
                "its certificate is no longer trusted",
            )));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Some(&first) = buffer.filled().get(before) {
            self.check.take().map_or(Ok(()), |check| check(first))?;
            if let Some(live_guard) = &mut self.live_guard {
                live_guard.begin();
            }
        }
        if let Some(watchdog) = &mut self.watchdog {
            if read.is_ready() {
                watchdog.note_read();
            } else if watchdog.has_expired(context) {
                let error = io::Error::new(io::ErrorKind::TimedOut, "no response to a ping");
                return Poll::Ready(Err(error));
            }
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
