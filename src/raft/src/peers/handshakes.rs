//! TLS handshakes for outgoing peer connections.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use raftgate_identity::tls::PeerTls;
use raftgate_observe::Metrics;

use super::rejected_peers::RejectedPeers;
use super::tcp;
use super::transport::{CONNECT_TIMEOUT, Connection, Dialer, RESOLVE_TIMEOUT};
use crate::store::delay::ROUND_TRIP_MAX;

/// The handshake timeout for both incoming and outgoing peer connections. The client waits for a
/// second round trip, to learn whether its certificate was accepted.
pub(super) const HANDSHAKE_TIMEOUT: Duration = ROUND_TRIP_MAX.saturating_mul(2);

/// Returns a dialer that connects only to authenticated peers.
pub(crate) fn dialer(identity: Arc<PeerTls>, metrics: &Metrics) -> Dialer {
    let rejected_peers = Arc::new(RejectedPeers::new("peer_out", metrics));
    let timeout = RESOLVE_TIMEOUT + CONNECT_TIMEOUT + HANDSHAKE_TIMEOUT;
    Dialer::new(timeout, move |uri, node| {
        let rejected_peers = Arc::clone(&rejected_peers);
        let identity = Arc::clone(&identity);
        async move {
            let stream = tcp::connect(&uri).await?;
            let host = uri.host().unwrap_or_default();
            let handshake = identity
                .connect(stream, host, node, HANDSHAKE_TIMEOUT)
                .await;
            let stream = handshake.inspect_err(|error| {
                let address = uri.authority().map(ToString::to_string).unwrap_or_default();
                rejected_peers.record(&address, error.reason(), error);
            })?;
            let distrusted = identity.distrusted(stream.get_ref().1);
            Ok(Connection::new(stream).until(distrusted))
        }
        .boxed()
    })
}
