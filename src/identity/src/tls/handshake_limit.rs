//! Limits the number of pending TLS handshakes on a port.
//!
//! Once the limit is reached, each new handshake evicts the oldest one. A legitimate peer completes
//! its handshake within milliseconds, so in practice only clients that connect and stay silent are
//! evicted.

use std::collections::VecDeque;
use std::convert::Infallible;

use tokio::sync::oneshot;

use super::failure::HandshakeError;

/// The maximum number of pending handshakes per port.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// The pending handshakes of one port, oldest first. Dropping a sender evicts its handshake.
#[derive(Debug, Default)]
pub struct HandshakeLimit(VecDeque<oneshot::Sender<Infallible>>);

/// Permission to run one handshake until that handshake is evicted.
#[derive(Debug)]
pub struct HandshakePermit(oneshot::Receiver<Infallible>);

impl HandshakeLimit {
    /// Returns a permit for a new handshake, evicting the oldest one if the limit is reached.
    pub fn begin(&mut self) -> HandshakePermit {
        self.begin_within(HANDSHAKES_MAX)
    }

    /// Works like [`HandshakeLimit::begin`], with a lower limit.
    pub fn begin_within(&mut self, limit: usize) -> HandshakePermit {
        self.0.retain(|handshake| !handshake.is_closed());
        if self.0.len() >= limit.min(HANDSHAKES_MAX) {
            self.0.pop_front();
        }
        let (sender, receiver) = oneshot::channel();
        self.0.push_back(sender);
        HandshakePermit(receiver)
    }
}

impl HandshakePermit {
    /// Runs `handshake` until it completes or is evicted.
    ///
    /// # Errors
    ///
    /// Returns the error of `handshake`, or [`HandshakeError::Crowded`] after an eviction.
    pub async fn hold<T>(
        self,
        handshake: impl Future<Output = Result<T, HandshakeError>>,
    ) -> Result<T, HandshakeError> {
        tokio::select! {
            result = handshake => result,
            _ = self.0 => Err(HandshakeError::Crowded),
        }
    }
}
