//! Keeps the log short. Builds a snapshot when the store recommends one, and purges the log up to
//! the previous snapshot.
//!
//! openraft's own policy is disabled ([`openraft::SnapshotPolicy::Never`]). It counts entries
//! instead of bytes, and it purges up to the newest snapshot, which would make the previous
//! snapshot useless as a fallback.

use std::sync::Arc;
use std::time::Duration;

use crate::node_core::Raft;
use crate::shared::Shared;
use crate::store::{Advice, SnapshotTrigger};

/// The delay before a snapshot is requested again if none was built, for example because another
/// snapshot was in progress.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Builds snapshots and purges the log as `trigger` recommends, until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, raft: Raft, trigger: SnapshotTrigger) {
    let follow = async {
        let mut advice = trigger.advice();
        loop {
            follow_advice(&raft, advice).await;
            let changed = trigger.changed(advice);
            advice = if advice.snapshot_due {
                tokio::time::timeout(RETRY_DELAY, changed)
                    .await
                    .unwrap_or(advice)
            } else {
                changed.await
            };
        }
    };
    shared.core.stopping.run_until_cancelled(follow).await;
}

async fn follow_advice(raft: &Raft, advice: Advice) {
    if advice.snapshot_due
        && let Err(error) = raft.trigger().snapshot().await
    {
        tracing::debug!(%error, "could not build a snapshot because Raft has stopped");
    }
    if let Some(upto) = advice.purge_upto
        && let Err(error) = raft.trigger().purge_log(upto.index).await
    {
        tracing::debug!(%error, "could not purge the log because Raft has stopped");
    }
}
