//! Counts and logs connections from peers that are rejected: wrong cluster, wrong node, wrong protocol or certificate.
//!
//! A misconfigured peer retries many times a second, so each reason is logged once a minute at most.

use std::fmt::Display;
use std::time::Instant;

use crate::observe::{CounterVec, LogThrottle, Metrics};

/// Those at one place.
pub(crate) struct RejectedPeers {
    /// `peer_in` or `peer_out`.
    place: &'static str,
    failures: CounterVec,
    told: LogThrottle<&'static str>,
}

impl RejectedPeers {
    pub(crate) fn new(place: &'static str, metrics: &Metrics) -> RejectedPeers {
        RejectedPeers {
            place,
            failures: metrics.node_tls_failures.clone(),
            told: LogThrottle::default(),
        }
    }

    /// One more, at `address`; `reason` is of a closed set.
    pub(crate) fn record(&self, address: &dyn Display, reason: &'static str, why: &dyn Display) {
        self.failures.with_label_values(&[self.place, reason]).inc();
        let Some(count) = self.told.note(reason, Instant::now()) else {
            return tracing::debug!(%address, reason, place = self.place, "connection between peers failed: {why}");
        };
        match self.place {
            "peer_in" => {
                tracing::warn!(%address, reason, count, "connection of a peer refused: {why}")
            }
            _ => tracing::warn!(%address, reason, count, "peer not reached: {why}"),
        }
    }
}
