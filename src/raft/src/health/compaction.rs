//! Keeps the log short. Builds a snapshot when the store recommends one, and purges the log up to
//! the previous snapshot.
//!
//! openraft's own policy is disabled ([`openraft::SnapshotPolicy::Never`]). It counts entries
//! instead of bytes, and it purges up to the newest snapshot, which would make the previous
//! snapshot useless as a fallback.
//!
//! After a change of the encryption key, the leader requests a [`Compaction`]. Each member then builds two
//! snapshots, so that nothing older remains, and reports how far it has compacted.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use raftgate_model::upkeep::Compaction;
use raftgate_model::{NodeId, Stored as _};

use crate::node::Node;
use crate::node_core::Raft;
use crate::shared::Shared;
use crate::store::{Advice, AppliedState};

/// The delay before a snapshot is requested again if none was built, for example because another
/// snapshot was in progress.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The time between two requests for a snapshot during a [`Compaction`].
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Builds snapshots and purges the log as the store recommends or the leader requests, until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, raft: Raft) {
    let trigger = &shared.snapshot_trigger;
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
    let both = async { tokio::join!(follow, follow_requests(&shared, &raft)) };
    shared.core.stopping.run_until_cancelled(both).await;
}

/// Builds snapshots until the previous one covers the requested index. The advice then purges the log.
async fn follow_requests(shared: &Shared, raft: &Raft) {
    let is_due = |applied: &AppliedState| {
        requested(applied).is_some_and(|request| {
            let previous = shared.snapshot_trigger.advice().purge_upto;
            let newest = raft.metrics().borrow_watched().snapshot;
            previous.is_none_or(|previous| previous.index < request.index)
                && compacted_index(shared, raft) < request.index
                && newest < applied.log_id
        })
    };
    let mut applied = shared.core.applied.clone();
    while applied.wait_for(is_due).await.is_ok() && raft.trigger().snapshot().await.is_ok() {
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

/// Returns the leader's request, unless it refers to the longer log that `recover` has replaced.
fn requested(applied: &AppliedState) -> Option<Compaction> {
    let request = Compaction::read(applied.state.status(), "")?;
    (request.index <= applied.log_id?.index).then_some(request)
}

/// Returns the index before which this node has neither a log entry nor a snapshot.
pub(super) fn compacted_index(shared: &Shared, raft: &Raft) -> u64 {
    let purged = raft.metrics().borrow_watched().purged;
    let purged = purged.map_or(0, |log_id| log_id.index);
    // Installing a snapshot purges the log, but keeps the previous snapshot.
    let previous = shared.snapshot_trigger.advice().purge_upto;
    previous.map_or(purged, |log_id| log_id.index.min(purged))
}

/// Returns the members that have not completed the compaction for `key`, or `None` if none was requested.
///
/// Silent ephemeral nodes are skipped, because they delete their data when they stop or start.
pub(crate) fn members_to_compact(shared: &Shared, key: &str) -> Option<Vec<NodeId>> {
    let core = &shared.core;
    let request = requested(&core.applied.borrow()).filter(|request| request.key == key)?;
    let mut members = core.other_members();
    members.retain(|&id| {
        let report = core.member_reports.report(id);
        report.is_none_or(|report| report.compacted_index() < request.index)
            && !(core.tiers.is_ephemeral(id) && core.is_silent(id))
    });
    if compacted_index(shared, &core.raft()?) < request.index {
        members.push(core.node_id());
    }
    members.sort_unstable();
    Some(members)
}

impl Node {
    /// Returns the members whose log or snapshots may have secrets under another encryption key than `key`.
    /// Returns `None` while the state itself may have some.
    pub fn members_to_compact(&self, key: &str) -> Option<Vec<NodeId>> {
        members_to_compact(&self.shared(), key)
    }

    /// Returns true if a reachable member has not completed the compaction for `key`.
    pub fn is_compacting(&self, key: &str) -> bool {
        let shared = self.shared();
        let mut members = members_to_compact(&shared, key).into_iter().flatten();
        members.any(|id| id == shared.core.node_id() || shared.core.is_reachable(id))
    }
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
