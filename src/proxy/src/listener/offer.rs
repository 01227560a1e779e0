//! Offers HTTP/3 to the clients of an address with `Alt-Svc` (RFC 7838), and notices if no browser follows.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use http::header::HOST;
use http::{HeaderValue, Request};
use parking_lot::Mutex;
use raftgate_base::time;
use raftgate_model::header_value;

/// The number of browsers' connections without a QUIC handshake from which UDP counts as blocked.
const BROWSERS_MIN: u32 = 20;
/// The time for which one handshake shows that UDP is not blocked.
const PROOF_LIFETIME: Duration = Duration::from_secs(3600);

/// The state of an address's offer, which all workers share.
#[derive(Debug, Default)]
pub(crate) struct Offer {
    /// Whether the UDP port accepts connections.
    is_made: AtomicBool,
    /// The TCP connections of browsers that were offered HTTP/3 since the last QUIC handshake.
    browsers: AtomicU32,
    handshake_at: Mutex<Option<Instant>>,
}

impl Offer {
    pub(crate) fn set(&self, is_made: bool) {
        if self.is_made.swap(is_made, Relaxed) != is_made {
            self.browsers.store(0, Relaxed);
        }
    }

    /// Returns the port to offer in the response to `request`, if the UDP port is open.
    ///
    /// It is the port in the client's URL, because a container or a load balancer may map that to ours.
    /// `is_first` returns true only once for each TCP connection.
    #[cold]
    pub(crate) fn port_for<B>(
        &self,
        request: &Request<B>,
        is_first: impl FnOnce() -> bool,
    ) -> Option<u16> {
        if !self.is_made.load(Relaxed) {
            return None;
        }
        // Most other clients ignore the offer. Some libraries send `Sec-Fetch-Mode`, but not this header.
        if request.headers().contains_key("sec-fetch-site") && is_first() {
            self.browsers.fetch_add(1, Relaxed);
        }
        let host = || request.headers().get(HOST)?.to_str().ok();
        let authority = request
            .uri()
            .authority()
            .map(|it| it.as_str())
            .or_else(host)?;
        let port = authority
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        Some(port.unwrap_or(443))
    }

    pub(crate) fn note_handshake(&self) {
        self.browsers.store(0, Relaxed);
        *self.handshake_at.lock() = Some(time::now());
    }

    /// Returns true if many browsers were offered HTTP/3, but no client has used it lately.
    pub(crate) fn is_unused(&self) -> bool {
        let handshake_at = *self.handshake_at.lock();
        self.browsers.load(Relaxed) >= BROWSERS_MIN
            && handshake_at.is_none_or(|it| time::since(it) > PROOF_LIFETIME)
    }
}

/// Returns the value of `Alt-Svc` for a port. Clients remember it for an hour.
pub(crate) fn alt_svc(port: u16) -> HeaderValue {
    let usual = HeaderValue::from_static("h3=\":443\"; ma=3600");
    match port {
        443 => usual,
        _ => header_value(format!("h3=\":{port}\"; ma=3600")).unwrap_or(usual),
    }
}
