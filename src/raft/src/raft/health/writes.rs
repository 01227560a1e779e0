//! Notices that this node's writes fail or hang, whatever the cause.
//!
//! Clients may stop after one failure, so the node then continues with a command that changes
//! nothing. The problem therefore lasts exactly as long as writes do not work.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::troubles::{Trouble, TroubleKind};
use crate::raft::node::Node;
use crate::raft::shared::Shared;

/// The time without a successful write that is a problem.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// The time without a successful write after which the node tries one itself.
const PROBE_AFTER: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's writes since the last one that had an outcome.
#[derive(Debug, Default)]
pub(crate) struct WriteWatch(Mutex<Option<Unfinished>>);

#[derive(Debug, Clone)]
struct Unfinished {
    since: Instant,
    last_error: Option<String>,
}

impl WriteWatch {
    fn unfinished(&self) -> MutexGuard<'_, Option<Unfinished>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a write that is pending, or has failed with `error`, and counts from `since`.
    pub(crate) fn note_attempt(&self, since: Instant, error: Option<String>) {
        let mut unfinished = self.unfinished();
        let unfinished = unfinished.get_or_insert_with(|| Unfinished {
            since,
            last_error: None,
        });
        unfinished.last_error = error.or(unfinished.last_error.take());
    }

    pub(crate) fn note_outcome(&self) {
        *self.unfinished() = None;
    }

    fn age(&self) -> Duration {
        self.unfinished()
            .as_ref()
            .map_or(Duration::ZERO, |writes| writes.since.elapsed())
    }
}

/// Tries a write whenever the others have not succeeded, until the node stops.
pub(crate) async fn run(node: Node) {
    let shared = node.shared();
    let probes = async {
        loop {
            sleep(
                PROBE_AFTER
                    .saturating_sub(shared.writes.age())
                    .max(PROBE_INTERVAL),
            )
            .await;
            if shared.writes.age() < PROBE_AFTER || shared.leader_with_quorum().is_none() {
                continue;
            }
            // Probes must not pile up in a log that commits nothing.
            let last = shared.closer.last_log_id();
            let mut applied = shared.applied.clone();
            let settled = async {
                applied
                    .wait_for(|applied| applied.log_id >= last)
                    .await
                    .is_ok()
            };
            let timeout = shared.timing.for_commit(PROBE_TIMEOUT);
            if tokio::time::timeout(timeout, settled).await == Ok(true)
                && let Ok(state) = node.read(Instant::now() + timeout).await
            {
                // The proposal records its own result.
                let _ = shared
                    .propose_feature_level(state.feature_level(), Instant::now() + timeout)
                    .await;
            }
        }
    };
    shared.stopping.run_until_cancelled(probes).await;
}

impl Shared {
    pub(super) fn writes_trouble(&self) -> Option<Trouble> {
        let age = self.writes.age();
        // An ephemeral node may not propose the write that would end the problem.
        if age < FAILING_MAX || self.tiers.is_own_ephemeral {
            return None;
        }
        let error = self.writes.unfinished().clone()?.last_error;
        let detail = format!(
            "None has succeeded for {} seconds ({}). The node keeps proxying. Check the disks of the \
             voters, and the connections between their peer ports.",
            age.as_secs(),
            error.as_deref().unwrap_or("still pending")
        );
        Some(Trouble::new(
            TroubleKind::WritesFailing,
            self.node_id(),
            detail,
        ))
    }
}
