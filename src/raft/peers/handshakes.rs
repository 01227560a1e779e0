//! Peers over TLS: handshakes, in both directions.
//!
//! Whoever connects is unknown until its handshake is done. So handshakes run beside the loop that accepts, each for a bounded time, and a
//! bounded number of them ([`HandshakeLimit`]).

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
use super::transport::{CONNECT_TIMEOUT, Connection, Dialer};
use crate::observe::Metrics;
use crate::tls::{HandshakeError, HandshakeLimit, PeerTls};

/// How long the handshake with a peer may take, in either direction.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections that are known and not taken yet.
const KNOWN_MAX: usize = 16;
/// Between two tries to accept where the system has no more descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Connects to peers, and to nobody else.
pub(crate) fn dialer(identity: Arc<PeerTls>, metrics: &Metrics) -> Dialer {
    let strangers = Arc::new(RejectedPeers::new("peer_out", metrics));
    let connector = connector();
    Dialer::new(CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT, move |uri, node| {
        let mut connector = connector.clone();
        let strangers = Arc::clone(&strangers);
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
                strangers.record(&address, error.reason(), error);
            })?;
            Ok(Connection::new(stream))
        }
        .boxed()
    })
}

/// Connections from peers. The task behind them ends with the stream.
pub(crate) fn incoming(
    listener: TcpListener,
    identity: Arc<PeerTls>,
    strangers: RejectedPeers,
) -> BoxStream<'static, io::Result<Connection>> {
    let (known, connections) = mpsc::channel(KNOWN_MAX);
    let mut accepting = JoinSet::new();
    accepting.spawn(accept(listener, identity, Arc::new(strangers), known));
    // The set goes where the stream goes, and ends its task when it is dropped.
    ReceiverStream::new(connections)
        .map(move |connection| {
            let _owned = &accepting;
            Ok(connection)
        })
        .boxed()
}

/// Accepts until nobody takes the connections any more.
async fn accept(
    listener: TcpListener,
    identity: Arc<PeerTls>,
    strangers: Arc<RejectedPeers>,
    known: mpsc::Sender<Connection>,
) {
    let mut tasks = JoinSet::new();
    let mut handshakes = HandshakeLimit::default();
    loop {
        let accepted = tokio::select! {
            () = known.closed() => return,
            Some(_) = tasks.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "connection of a peer not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let identity = Arc::clone(&identity);
        let strangers = Arc::clone(&strangers);
        let known = known.clone();
        let place = handshakes.begin();
        tasks.spawn(async move {
            match place.hold(shake_hands(stream, &identity)).await {
                // A receiver that is gone is stopping.
                Ok(connection) => drop(known.send(connection).await),
                Err(error) => strangers.record(&address, error.reason(), &error),
            }
        });
    }
}

async fn shake_hands(stream: TcpStream, identity: &PeerTls) -> Result<Connection, HandshakeError> {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "small messages of a peer may wait");
    }
    let (stream, node) = identity.accept(stream, HANDSHAKE_TIMEOUT).await?;
    Ok(Connection::of(node, stream))
}
