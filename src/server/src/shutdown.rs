//! Stops a node gracefully.
//!
//! The node reports that it is not ready, rejects admin writes,
//! hands over leadership and waits for `shutdown_delay`. It then drains the proxy while continuing
//! to vote, and finally stops Raft and the store. An ephemeral node leaves the cluster before that.

use std::time::Duration;

use raftgate_admin::Phase;
use raftgate_base::task::End;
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
    pub(super) async fn stop(mut self) {
        info!(node = self.node.node_id(), "stopping");
        self.phase.send_replace(Phase::Draining);
        self.own_sockets.clear();
        if let Some(socket) = self.process.take().and_then(|process| process.socket) {
            socket.remove();
        }
        // Load balancers need a moment to see that the node is not ready.
        let drain_timeouts = self
            .config
            .listeners
            .iter()
            .map(|listener| listener.drain_timeout);
        let accept_until =
            Instant::now() + drain_timeouts.fold(self.config.shutdown_delay, Duration::min);
        let noticed_at = self.step_back().await;
        if let Some(proxy) = self.proxy.take() {
            tokio::time::sleep_until(accept_until.max(noticed_at)).await;
            proxy.drain().await;
        }
        // The old process of a restart may still send counts and logouts.
        self.predecessor = None;
        self.alone.cancelled().await;
        self.flush_writers().await;
        self.admin.stop().await;
        let node = self.node.node_id();
        self.leave_raft().await;
        self.tasks.stop(End::WithProcess).await;
        self.sinks.end(super::exporter::SHUTDOWN_WAIT).await;
        info!(node, "stopped");
    }

    /// Hands over any leadership. Returns the time by which the leader knows that this node leaves its trials,
    /// and will not take its silence for a crash.
    pub(super) async fn step_back(&self) -> Instant {
        if self.member.is_some() && self.node.voter_ids().len() > 1 {
            self.node
                .hand_over(Instant::now() + self.node.stretched(HAND_OVER_DEADLINE))
                .await;
        }
        Instant::now() + TRIAL_NOTICE * self.live.trials().is_requested().into()
    }

    /// Stops Raft and the threads that follow it, and closes the store.
    pub(super) async fn leave_raft(&mut self) {
        let Some(member) = self.member.take() else {
            return;
        };
        self.node.shutdown().await;
        self.tasks.stop(End::AfterRaft).await;
        if let Err(error) = task::spawn_blocking(move || drop(member)).await {
            error!(%error, "a thread did not shut down cleanly");
        }
    }
}
