//! TLS handshakes for incoming and outgoing peer connections.
//!
//! A client is unauthenticated until its handshake completes. Handshakes therefore run outside the
//! accept loop, with a timeout and a concurrency limit ([`HandshakeLimit`]).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tower::Service as _;

use super::plaintext::connector;
use super::rejected_peers::RejectedPeers;
use super::transport::{CONNECT_TIMEOUT, Connection, Dialer, RESOLVE_TIMEOUT};
use crate::observe::Metrics;
use crate::tls::{HandshakeError, HandshakeLimit, PeerTls};

/// The handshake timeout for both incoming and outgoing peer connections.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of authenticated connections that can be queued for the server.
const AUTHENTICATED_QUEUE_MAX: usize = 16;
/// The delay after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns a dialer that connects only to authenticated peers.
pub(crate) fn dialer(identity: Arc<PeerTls>, metrics: &Metrics) -> Dialer {
    let rejected_peers = Arc::new(RejectedPeers::new("peer_out", metrics));
    let connector = connector();
    let timeout = RESOLVE_TIMEOUT + CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT;
    Dialer::new(timeout, move |uri, node| {
        let mut connector = connector.clone();
        let rejected_peers = Arc::clone(&rejected_peers);
        let identity = Arc::clone(&identity);
        async move {
            let stream = connector
                .call(uri.clone())
                .await
                .map_err(io::Error::other)?
                .into_inner();
            let host = uri.host().unwrap_or_default();
            let handshake = identity
                .connect(stream, host, node, HANDSHAKE_TIMEOUT)
                .await;
            let stream = handshake.inspect_err(|error| {
                let address = uri.authority().map(ToString::to_string).unwrap_or_default();
                rejected_peers.record(&address, error.reason(), error);
            })?;
            Ok(Connection::new(stream))
        }
        .boxed()
    })
}

/// Returns a stream of authenticated peer connections. Dropping the stream stops the accept task.
pub(crate) fn incoming(
    listener: TcpListener,
    identity: Arc<PeerTls>,
    rejected_peers: RejectedPeers,
) -> BoxStream<'static, io::Result<Connection>> {
    let (authenticated, connections) = mpsc::channel(AUTHENTICATED_QUEUE_MAX);
    let mut accepting = JoinSet::new();
    accepting.spawn(accept(
        listener,
        identity,
        Arc::new(rejected_peers),
        authenticated,
    ));
    // The stream owns the `JoinSet`, which aborts the task when it is dropped.
    ReceiverStream::new(connections)
        .map(move |connection| {
            let _owned = &accepting;
            Ok(connection)
        })
        .boxed()
}

/// Accepts connections until the receiver is dropped.
async fn accept(
    listener: TcpListener,
    identity: Arc<PeerTls>,
    rejected_peers: Arc<RejectedPeers>,
    authenticated: mpsc::Sender<Connection>,
) {
    let mut tasks = JoinSet::new();
    let mut handshakes = HandshakeLimit::default();
    loop {
        let accepted = tokio::select! {
            () = authenticated.closed() => return,
            Some(_) = tasks.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let identity = Arc::clone(&identity);
        let rejected_peers = Arc::clone(&rejected_peers);
        let authenticated = authenticated.clone();
        let slot = handshakes.begin();
        tasks.spawn(async move {
            match slot.hold(shake_hands(stream, &identity)).await {
                Ok(connection) => {
                    // Sending fails only if the node is stopping.
                    let _ = authenticated.send(connection).await;
                }
                Err(error) => rejected_peers.record(&address, error.reason(), &error),
            }
        });
    }
}

async fn shake_hands(stream: TcpStream, identity: &PeerTls) -> Result<Connection, HandshakeError> {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY; small messages to a peer may be delayed");
    }
    let (stream, node) = identity.accept(stream, HANDSHAKE_TIMEOUT).await?;
    Ok(Connection::of(node, stream))
}
