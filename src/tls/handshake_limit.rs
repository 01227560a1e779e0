//! Limits the number of pending TLS handshakes on a port.
//!
//! A new handshake beyond the limit evicts the oldest one. A legitimate peer completes its handshake within milliseconds, so
//! clients that connect and stay silent evict each other.

use std::collections::VecDeque;
use std::convert::Infallible;

use tokio::sync::oneshot;

use super::failure::HandshakeError;

/// Handshakes under way at one port at most.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// The handshakes of one port, the oldest first. One whose sender is dropped gives way.
#[derive(Debug, Default)]
pub struct HandshakeLimit(VecDeque<oneshot::Sender<Infallible>>);

/// Room for one handshake, until others need it.
#[derive(Debug)]
pub struct HandshakePermit(oneshot::Receiver<Infallible>);

impl HandshakeLimit {
    /// Makes room for one more.
    pub fn begin(&mut self) -> HandshakePermit {
        self.0.retain(|handshake| !handshake.is_closed());
        if self.0.len() >= HANDSHAKES_MAX {
            self.0.pop_front();
        }
        let (held, place) = oneshot::channel();
        self.0.push_back(held);
        HandshakePermit(place)
    }
}

impl HandshakePermit {
    /// Shakes hands, unless the place is needed before that is done.
    ///
    /// # Errors
    ///
    /// Those of `handshake`, or [`HandshakeError::Crowded`].
    pub async fn hold<T>(
        self,
        handshake: impl Future<Output = Result<T, HandshakeError>>,
    ) -> Result<T, HandshakeError> {
        tokio::select! {
            shaken = handshake => shaken,
            _ = self.0 => Err(HandshakeError::Crowded),
        }
    }
}
