//! Connections to the other nodes.
//!
//! Each peer has two connections. One carries urgent messages (heartbeats, votes and status), and
//! the other carries entries and forwarded calls. Snapshots and other [`large`] messages get a third,
//! so that they cause no election on a slow link.
//!
//! Connections are established on first use and again after a failure. HTTP/2 pings detect a dead
//! connection long before TCP would, with a timeout that adapts to the link ([`watchdog`]). Idle
//! connections to and from learners send no pings, because there may be hundreds of them.

mod append_stream;
pub(super) mod exclusions;
pub(super) mod handshakes;
pub(super) mod identity;
pub(super) mod large;
pub(super) mod learner_link;
pub(super) mod network;
pub(super) mod plaintext;
pub(super) mod port;
pub(super) mod progress;
mod read_ahead;
pub(super) mod rejected_peers;
mod tcp;
pub(super) mod transport;
pub(super) mod versions;
pub(super) mod watchdog;
pub(super) mod wire;
pub(super) mod wire_outcome;

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgate_base::pb::peer::peer_client::PeerClient;
use raftgate_model::NodeId;
use thiserror::Error;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use self::identity::says_removed;
use self::transport::{Dialer, LiveConnections};
use self::watchdog::{PING_TIMEOUT_MAX, Watchdog};
use crate::election::timing::Timing;
use crate::store::delay::ROUND_TRIP_MAX;

/// The maximum size of a decoded peer message.
pub(super) const MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;

const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a ping on a link that is known to be fast.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// The factor for the interval on connections to and from learners.
const RELAXED_SLOWDOWN: u32 = 3;
const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The connections to one other node.
#[derive(Debug)]
pub(super) struct Peer {
    address: String,
    node: Option<NodeId>,
    dialer: Dialer,
    timing: Arc<Timing>,
    spare: large::Spare,
    is_relaxed: bool,
    /// The fixed timeout that hyper has for the pings.
    ping_timeout: Duration,
    control: PeerClient<Channel>,
    bulk: PeerClient<Channel>,
    /// The number of live connections of the `bulk` client.
    connections: LiveConnections,
}

impl Peer {
    fn new(
        address: &str,
        node: Option<NodeId>,
        is_relaxed: bool,
        peers: &Peers,
    ) -> Result<Peer, CallError> {
        let Peers { dialer, timing, .. } = peers;
        let is_distant =
            node.is_some_and(|id| timing.for_call_to(id, Duration::ZERO) > ROUND_TRIP_MAX);
        // A watchdog would end the idle connections of learners, which send no pings.
        let ping_timeout = if is_relaxed && !is_distant {
            ROUND_TRIP_MAX
        } else {
            PING_TIMEOUT_MAX
        };
        let endpoint = endpoint(address)?
            .http2_keep_alive_interval(PING_INTERVAL * slowdown(is_relaxed))
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(!is_relaxed);
        let pinged = if is_relaxed {
            dialer.clone()
        } else {
            let timing = Arc::clone(timing);
            let timeout = move || timing.for_ping(node.unwrap_or_default(), PING_TIMEOUT);
            dialer.watched(move || Watchdog::new(PING_INTERVAL, timeout.clone()))
        };
        let (control, _) = pinged.channel(endpoint.clone(), node);
        let (bulk, connections) = pinged.channel(endpoint, node);
        Ok(Peer {
            address: address.to_owned(),
            node,
            dialer: dialer.clone(),
            timing: Arc::clone(timing),
            spare: large::Spare::default(),
            is_relaxed,
            ping_timeout,
            control: client(control),
            bulk: client(bulk),
            connections,
        })
    }

    /// Returns true if the pings suit a member in this role, and the link to it.
    fn has_suitable_pings(&self, id: NodeId, is_relaxed: bool) -> bool {
        if !(is_relaxed && self.is_relaxed) {
            return is_relaxed == self.is_relaxed;
        }
        // Each change opens new connections, so the two thresholds are far apart.
        let allowance = self.timing.for_call_to(id, Duration::ZERO);
        if self.ping_timeout == PING_TIMEOUT_MAX {
            allowance > PING_TIMEOUT
        } else {
            allowance <= ROUND_TRIP_MAX
        }
    }

    /// Returns the client for small, urgent messages.
    pub(super) fn control(&self) -> PeerClient<Channel> {
        self.control.clone()
    }

    /// Returns the client for slow calls.
    pub(super) fn bulk(&self) -> PeerClient<Channel> {
        self.bulk.clone()
    }

    /// Returns true if [`Peer::bulk`] has a connection on which the peer has responded.
    pub(super) fn is_connected(&self) -> bool {
        self.connections.any()
    }
}

fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn slowdown(is_relaxed: bool) -> u32 {
    if is_relaxed { RELAXED_SLOWDOWN } else { 1 }
}

fn endpoint(address: &str) -> Result<Endpoint, CallError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| CallError::NotSent(format!("address \"{address}\": {error}")))?;
    Ok(endpoint
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
}

/// The connections to all peers, by node ID and address.
#[derive(Debug)]
pub(super) struct Peers {
    known: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    timing: Arc<Timing>,
    dialer: Dialer,
    /// The runtime that drives all connections, regardless of which runtime first requests them.
    runtime: Handle,
}

impl Peers {
    /// Creates an empty set of peers. `dialer` opens the connections on the caller's runtime.
    pub(super) fn new(dialer: Dialer, timing: Arc<Timing>) -> Peers {
        Peers {
            known: Mutex::default(),
            timing,
            dialer,
            runtime: Handle::current(),
        }
    }

    /// Returns the connections to node `id` at `address`. If the node has cached connections to a
    /// different address or with different pings, they are dropped.
    pub(super) fn get(
        &self,
        id: NodeId,
        address: &str,
        is_relaxed: bool,
    ) -> Result<Arc<Peer>, CallError> {
        let mut known = self.known.lock();
        if let Some(peer) = known
            .get(&id)
            .filter(|peer| peer.address == address && peer.has_suitable_pings(id, is_relaxed))
        {
            return Ok(Arc::clone(peer));
        }
        let _entered = self.runtime.enter();
        let peer = Arc::new(Peer::new(address, Some(id), is_relaxed, self)?);
        known.insert(id, Arc::clone(&peer));
        Ok(peer)
    }

    /// Drops the connections to nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known.lock();
        known.retain(|id, _| is_member(*id));
    }

    /// Creates uncached, lazy connections to `address`. If `node` is `None`, any node may respond.
    pub(super) fn at(&self, address: &str, node: Option<NodeId>) -> Result<Peer, CallError> {
        let _entered = self.runtime.enter();
        Peer::new(address, node, false, self)
    }
}

/// An error from a call to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum CallError {
    /// The request definitely never left this node.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The peer refused the request without acting on it.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer refused the request because this node was removed from the cluster.
    #[error("refused: {0}")]
    Removed(String),
    /// The peer did not respond in time.
    #[error("no response within {0:.1?}")]
    Timeout(Duration),
    /// The call failed after the request may have been sent.
    #[error("interrupted: {0}")]
    Broken(String),
    /// The peer does not know the call.
    #[error("its version is too old for this call")]
    Unimplemented,
}

/// Awaits a call with a timeout of `limit`, and classifies any failure.
pub(super) async fn call<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CallError> {
    if limit.is_zero() {
        return Err(CallError::NotSent("no time is left".to_owned()));
    }
    match tokio::time::timeout(limit, call).await {
        Err(_) => Err(CallError::Timeout(limit)),
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(classify(&status)),
    }
}

fn classify(status: &Status) -> CallError {
    let mut source = status.source();
    while let Some(error) = source {
        // hyper reports a request as canceled if the connection closed before the request was
        // dispatched.
        let is_canceled = error
            .downcast_ref::<hyper::Error>()
            .is_some_and(hyper::Error::is_canceled);
        if is_canceled || error.is::<tonic::ConnectError>() {
            return CallError::NotSent(format!("{error}"));
        }
        source = error.source();
    }
    // This status code comes only from raftgate's own checks, never from the transport.
    if status.code() == Code::FailedPrecondition {
        let reason = status.message().to_owned();
        return if says_removed(status) {
            CallError::Removed(reason)
        } else {
            CallError::Refused(reason)
        };
    }
    if status.code() == Code::Unimplemented {
        return CallError::Unimplemented;
    }
    CallError::Broken(format!("{:?}: {}", status.code(), status.message()))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::{plaintext, *};
    use crate::options::RaftSettings;
    use crate::store::DiskWatch;
    use raftgate_base::pb::peer::HelloRequest;
    use raftgate_observe::Metrics;

    fn peers() -> Peers {
        let timing = Timing::new(RaftSettings::default(), DiskWatch::default());
        Peers::new(plaintext::dialer(&Metrics::new()), Arc::new(timing))
    }

    #[tokio::test]
    async fn a_refused_connection_was_never_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let peer = peers().get(2, &address, false).unwrap();
        let mut client = peer.control();
        let result = call(
            Duration::from_secs(5),
            client.hello(HelloRequest::default()),
        )
        .await;
        assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    }

    #[tokio::test]
    async fn a_call_with_no_time_left_is_not_sent() {
        let result: Result<(), _> = call(Duration::ZERO, async { panic!("it was sent") }).await;
        assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    }

    #[tokio::test]
    async fn a_request_on_a_closed_connection_was_never_sent() {
        let (stream, _other) = tokio::io::duplex(1024);
        let executor = hyper_util::rt::TokioExecutor::new();
        let stream = hyper_util::rt::TokioIo::new(stream);
        let (mut sender, connection) = hyper::client::conn::http2::handshake(executor, stream)
            .await
            .unwrap();
        drop(connection);
        let error = sender
            .send_request(http::Request::new(String::new()))
            .await
            .unwrap_err();
        let error = classify(&Status::from_error(Box::new(error)));
        assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
    }

    #[tokio::test]
    async fn a_request_on_an_interrupted_connection_may_have_been_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // Read the preface and all frames up to the first DATA frame (RFC 9113 §3.4, 4.1).
                stream.read_exact(&mut [0; 24]).await.unwrap();
                let mut frame_header = [u8::MAX; 9];
                while frame_header[3] != 0 {
                    stream.read_exact(&mut frame_header).await.unwrap();
                    let length =
                        u32::from_be_bytes([0, frame_header[0], frame_header[1], frame_header[2]]);
                    stream
                        .read_exact(&mut vec![0; usize::try_from(length).unwrap()])
                        .await
                        .unwrap();
                }
            }
        });
        let peer = peers().get(2, &address, false).unwrap();
        let mut client = peer.control();
        let result = call(
            Duration::from_secs(5),
            client.hello(HelloRequest::default()),
        )
        .await;
        assert!(matches!(result, Err(CallError::Broken(_))), "{result:?}");
    }
}
