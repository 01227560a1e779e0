//! Stops a node gracefully.
//!
//! The node reports that it is not ready, rejects admin writes,
//! hands over leadership and waits for `shutdown_delay`. It then drains the proxy while continuing
//! to vote, and finally stops Raft and the store. An ephemeral node leaves the cluster before that.

use std::time::Duration;

use raftgate_admin::Phase;
use tokio::task;
use tokio::time::Instant;
use tracing::{error, info};

use super::Server;

/// The time that shutdown waits for a new leader, unless the machines are slow.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(1);

/// The time in which the leader queries a node that takes part in a trial.
const TRIAL_NOTICE: Duration = Duration::from_millis(1_500);

impl Server {
    /// Shuts the node down in the order described in the module documentation.
    pub(super) async fn stop(self) {
        info!(node = self.node.node_id(), "stopping");
        self.phase.send_replace(Phase::Draining);
        // Load balancers need a moment to see that the node is not ready.
        let drain_timeouts = self
            .config
            .listeners
            .iter()
            .map(|listener| listener.drain_timeout);
        let mut accept_until =
            Instant::now() + drain_timeouts.fold(self.config.shutdown_delay, Duration::min);
        self.node
            .hand_over(Instant::now() + self.node.stretched(HAND_OVER_DEADLINE))
            .await;
        if let Some(proxy) = self.proxy {
            // The leader must learn that this node drains, or it would take the silence for a crash.
            if self.live.trials().is_requested() {
                accept_until = accept_until.max(Instant::now() + TRIAL_NOTICE);
            }
            tokio::time::sleep_until(accept_until).await;
            proxy.drain().await;
        }
        drop(self.usage.0);
        if let Err(error) = self.usage.1.await {
            error!(%error, "the last usage was not reported");
        }
        self.admin.stop().await;
        let node = self.node.node_id();
        self.node.shutdown().await;
        // Dropping each of these blocks until its thread has ended.
        let threads = (
            self.publisher,
            self.scheduling_monitor,
            self.discovery,
            self.controllers,
        );
        let joined = task::spawn_blocking(move || drop(threads));
        if let Err(error) = joined.await {
            error!(%error, "a thread did not shut down cleanly");
        }
        self.sinks.end().await;
        info!(node, "stopped");
    }
}
