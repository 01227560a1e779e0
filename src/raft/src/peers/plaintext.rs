//! Unencrypted TCP connections between nodes.
//!
//! A peer that uses TLS is recognised by the first byte that it sends. A TLS record starts with a
//! byte from 20 to 23, whereas HTTP/2 starts with a frame length below 2^20 or with the letter P.
//! Neither side can parse the other's data, so this module detects the mismatch and logs it as the
//! cause.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt as _;
use raftgate_observe::Metrics;
use tokio::net::TcpStream;

use super::rejected_peers::RejectedPeers;
use super::tcp;
use super::transport::{CONNECT_TIMEOUT, Connection, Dialer, RESOLVE_TIMEOUT};

/// The possible first bytes of a TLS record (RFC 8446 §5.1).
const TLS_RECORDS: std::ops::RangeInclusive<u8> = 20..=23;

/// Returns a dialer for unencrypted peer connections.
pub(crate) fn dialer(metrics: &Metrics) -> Dialer {
    let rejected_peers = Arc::new(RejectedPeers::new("peer_out", metrics));
    Dialer::new(RESOLVE_TIMEOUT + CONNECT_TIMEOUT, move |uri, _| {
        let rejected_peers = Arc::clone(&rejected_peers);
        async move {
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            let stream = tcp::connect(&uri).await?;
            Ok(checked(stream, address, rejected_peers))
        }
        .boxed()
    })
}

/// Wraps a stream, so that it fails if its first incoming byte indicates TLS.
pub(super) fn checked(
    stream: TcpStream,
    address: String,
    rejected_peers: Arc<RejectedPeers>,
) -> Connection {
    const TLS_MISMATCH: &str =
        "the peer uses TLS, but this node does not: set cluster.tls on all nodes, or on none";
    Connection::new(stream).checking_first_byte(move |first| {
        if TLS_RECORDS.contains(&first) {
            rejected_peers.record(&address, "tls", &TLS_MISMATCH);
            return Err(io::Error::new(io::ErrorKind::InvalidData, TLS_MISMATCH));
        }
        Ok(())
    })
}
