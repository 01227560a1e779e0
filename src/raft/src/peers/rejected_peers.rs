//! Counts and logs peer connections that are rejected because the cluster, node, protocol or
//! certificate is wrong.
//!
//! A misconfigured peer retries many times a second, so each reason is logged at most once a
//! minute.

use std::fmt::Display;
use std::time::Instant;

use raftgate_observe::{CounterVec, LogThrottle, Metrics};

/// A recorder for either incoming or outgoing rejected connections.
pub(crate) struct RejectedPeers {
    /// The direction, as the metric label `peer_in` or `peer_out`.
    place: &'static str,
    failures: CounterVec,
    throttle: LogThrottle<&'static str>,
}

impl RejectedPeers {
    pub(crate) fn new(place: &'static str, metrics: &Metrics) -> RejectedPeers {
        RejectedPeers {
            place,
            failures: metrics.node_tls_failures.clone(),
            throttle: LogThrottle::default(),
        }
    }

    /// Records a rejected connection to or from `address`. `reason` is a metric label, so it must
    /// come from a fixed set.
    pub(crate) fn record(&self, address: &dyn Display, reason: &'static str, why: &dyn Display) {
        self.failures.with_label_values(&[self.place, reason]).inc();
        let Some(count) = self.throttle.note(reason, Instant::now()) else {
            return tracing::debug!(%address, reason, place = self.place, "peer connection failed: {why}");
        };
        match self.place {
            "peer_in" => {
                tracing::warn!(%address, reason, count, "peer connection refused: {why}")
            }
            _ => tracing::warn!(%address, reason, count, "peer not reached: {why}"),
        }
    }
}
