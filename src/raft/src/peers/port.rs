//! Accepts the connections of the peer port, within limits that leave descriptors for the log.
//!
//! A connection is pending until it has completed its handshake or, without TLS, has sent a byte. A
//! new connection evicts the oldest pending one, so silent clients cannot lock out a peer.
//!
//! Without TLS, a port on loopback admits only the node's own user and root.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use raftgate_base::descriptors;
use raftgate_identity::tls::{Accepted, HandshakeError, HandshakeLimit, PeerTls};
use raftgate_observe::{Counter, Metrics};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{JoinSet, yield_now};
use tokio_stream::wrappers::ReceiverStream;

use super::handshakes::HANDSHAKE_TIMEOUT;
use super::plaintext;
use super::rejected_peers::RejectedPeers;
use super::transport::Connection;
use crate::local_user;

/// The maximum number of established connections that can be queued for the server.
const QUEUE_MAX: usize = 16;
/// The delay after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The queue of connections that want to enrol.
pub(crate) type Applicants = mpsc::Sender<Accepted>;

struct Port {
    applicants: Option<Applicants>,
    tls: Option<Arc<PeerTls>>,
    /// Whether the port is on loopback.
    is_local: bool,
    rejected_peers: Arc<RejectedPeers>,
    refused: Counter,
    /// The permits for connections with an ordinary descriptor.
    ordinary: Arc<Semaphore>,
    /// The permits for connections with a reserved descriptor. The admin API may use half of the
    /// reserve, and this port a quarter.
    reserved: Arc<Semaphore>,
    established: mpsc::Sender<Connection>,
}

/// Returns a stream of established connections. Dropping the stream closes the port.
pub(super) fn incoming(
    listener: TcpListener,
    tls: Option<Arc<PeerTls>>,
    metrics: &Metrics,
    applicants: Option<Applicants>,
) -> BoxStream<'static, io::Result<Connection>> {
    let (established, connections) = mpsc::channel(QUEUE_MAX);
    let port = Arc::new(Port {
        applicants,
        tls,
        is_local: local_user::is_local(&listener),
        rejected_peers: Arc::new(RejectedPeers::new("peer_in", metrics)),
        refused: metrics
            .connections_refused
            .with_label_values(&["peer_port"]),
        ordinary: Arc::new(Semaphore::new(descriptors::kept())),
        reserved: Arc::new(Semaphore::new(descriptors::kept() / 4)),
        established,
    });
    let mut accepting = JoinSet::new();
    accepting.spawn(port.accept_all(listener));
    // The stream owns the `JoinSet`, which aborts the task when it is dropped.
    ReceiverStream::new(connections)
        .map(move |connection| {
            let _owned = &accepting;
            Ok(connection)
        })
        .boxed()
}

impl Port {
    async fn accept_all(self: Arc<Self>, listener: TcpListener) {
        let mut tasks = JoinSet::new();
        let mut pending = HandshakeLimit::default();
        let pending_max = self.reserved.available_permits() / 2;
        loop {
            let accepted = tokio::select! {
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
            let Some(permit) = self.permit_for(&stream) else {
                self.refused.inc();
                continue;
            };
            let slot = pending.begin_within(pending_max);
            let port = Arc::clone(&self);
            tasks.spawn(async move {
                match slot.hold(port.establish(stream, address)).await {
                    // Sending fails only if the node is stopping.
                    Ok(Some(connection)) => {
                        drop(port.established.send(connection.holding(permit)).await)
                    }
                    Ok(None) => {}
                    Err(error) => {
                        port.refused
                            .inc_by(matches!(error, HandshakeError::Crowded).into());
                        port.rejected_peers.record(&address, error.reason(), &error);
                    }
                }
            });
            // An evicted connection closes only once its task runs.
            yield_now().await;
        }
    }

    fn permit_for(&self, stream: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let permits = if descriptors::is_kept(stream) {
            &self.reserved
        } else {
            &self.ordinary
        };
        Arc::clone(permits).try_acquire_owned().ok()
    }

    async fn establish(
        &self,
        stream: TcpStream,
        address: SocketAddr,
    ) -> Result<Option<Connection>, HandshakeError> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY; small messages to a peer may be delayed");
        }
        if let Some(tls) = &self.tls {
            let accepted = tls.accept_any(stream, HANDSHAKE_TIMEOUT).await?;
            let Some(node) = accepted.node else {
                let queued = self
                    .applicants
                    .as_ref()
                    .and_then(|queue| queue.try_send(accepted).ok());
                return queued.map(|()| None).ok_or(HandshakeError::Crowded);
            };
            let distrusted = tls.client_distrusted(accepted.stream.get_ref().1, node);
            return Ok(Some(
                Connection::of(node, accepted.stream).until(distrusted),
            ));
        }
        if !matches!(stream.peek(&mut [0]).await, Ok(1..)) {
            return Ok(None);
        }
        if self.is_local
            && let Err(stranger) = local_user::check(&stream).await
        {
            let why = format!(
                "without `cluster.tls`, a peer port on loopback admits only this node's user and \
                 root, but {stranger}; run all nodes as one user, or set `cluster.tls` on all"
            );
            self.rejected_peers.record(&address, "user", &why);
            return Ok(None);
        }
        Ok(Some(plaintext::checked(
            stream,
            address.to_string(),
            Arc::clone(&self.rejected_peers),
        )))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use raftgate_testing::wait::Deadline;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_loopback_port_without_tls_refuses_an_unknown_user() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let send = |bytes: &[u8]| {
            let mut client = std::net::TcpStream::connect(address).unwrap();
            client.write_all(bytes).unwrap();
            client
        };
        drop(send(b"closed"));
        let _open = send(b"open");
        let metrics = Metrics::new();
        let mut connections = incoming(listener, None, &metrics, None);

        let mut admitted = connections.next().await.unwrap().unwrap();
        assert_eq!(admitted.read_u8().await.unwrap(), b'o');
        let failures = &metrics.node_tls_failures;
        let deadline = Deadline::default();
        while failures.with_label_values(&["peer_in", "user"]).get() == 0 {
            deadline.pause("the closed socket was not refused").await;
        }
    }
}
