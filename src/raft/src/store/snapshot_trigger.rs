//! Decides when to write a snapshot, and how much of the log may be purged.
//!
//! A snapshot is due when the log has grown by the size of the last snapshot, and by at least
//! [`LOG_BYTES_MIN`]. Snapshots therefore never write more bytes than the log does, regardless of
//! the state's size. The log may be purged only up to the snapshot *before* the newest, so that no
//! data is lost if the newest snapshot is damaged (see [`super::snapshot`]).

use std::sync::Arc;

use raftgate_observe::Metrics;
use tokio::sync::watch;

use super::snapshot::SnapshotDirectory;
use super::types::LogId;

/// The minimum log growth before a snapshot is taken, except in simulations.
pub(super) const LOG_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// The recommended actions for keeping the log short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Advice {
    /// Whether a snapshot should be taken. Remains true until one is complete.
    pub snapshot_due: bool,
    /// The last log ID that may be purged.
    pub purge_upto: Option<LogId>,
}

/// A tracker of the log's growth. Clones share the same state.
#[derive(Debug, Clone)]
pub struct SnapshotTrigger {
    state: Arc<watch::Sender<Sizes>>,
    metrics: Metrics,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sizes {
    /// The log's growth in bytes since the newest snapshot was started.
    log_bytes: u64,
    snapshot_bytes: u64,
    log_bytes_min: u64,
    purge_upto: Option<LogId>,
}

impl Sizes {
    fn advice(self) -> Advice {
        Advice {
            snapshot_due: self.log_bytes > self.snapshot_bytes.max(self.log_bytes_min),
            purge_upto: self.purge_upto,
        }
    }
}

impl SnapshotTrigger {
    /// Creates a trigger for a log that has grown by `log_bytes` since the newest snapshot. No
    /// snapshot is due until the growth exceeds `log_bytes_min`.
    pub(crate) fn new(
        log_bytes: u64,
        log_bytes_min: u64,
        snapshots: &SnapshotDirectory,
        metrics: Metrics,
    ) -> SnapshotTrigger {
        let sizes = Sizes {
            log_bytes_min,
            ..Sizes::default()
        };
        let trigger = SnapshotTrigger {
            state: Arc::new(watch::Sender::new(sizes)),
            metrics,
        };
        trigger.snapshot_complete(0, snapshots);
        trigger.add_log_bytes(log_bytes);
        trigger
    }

    /// Returns the current advice.
    pub fn advice(&self) -> Advice {
        self.state.borrow().advice()
    }

    /// Waits until the advice differs from `known`, and returns it.
    pub async fn changed(&self, known: Advice) -> Advice {
        let mut receiver = self.state.subscribe();
        match receiver.wait_for(|sizes| sizes.advice() != known).await {
            Ok(sizes) => sizes.advice(),
            // Unreachable, because `self` keeps the sender alive.
            Err(_) => known,
        }
    }

    /// Returns the log's growth in bytes since the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        self.state.borrow().log_bytes
    }

    /// Records that the log has grown by `count` bytes.
    pub(crate) fn add_log_bytes(&self, count: u64) {
        self.update(|sizes| sizes.log_bytes += count);
    }

    /// Records that a snapshot is durable. `covered_bytes` is the log's growth at the time that the
    /// snapshot was started.
    pub(crate) fn snapshot_complete(&self, covered_bytes: u64, snapshots: &SnapshotDirectory) {
        let snapshot_bytes = snapshots.newest().map_or(0, |newest| newest.byte_count());
        let purge_upto = snapshots
            .previous()
            .and_then(|previous| previous.meta().last_log_id);
        self.metrics
            .raft_snapshot_bytes
            .set(i64::try_from(snapshot_bytes).unwrap_or(i64::MAX));
        self.update(|sizes| {
            sizes.log_bytes = sizes.log_bytes.saturating_sub(covered_bytes);
            sizes.snapshot_bytes = snapshot_bytes;
            sizes.purge_upto = purge_upto;
        });
    }

    /// Updates the sizes, and wakes waiters only if the advice changes.
    fn update(&self, change: impl FnOnce(&mut Sizes)) {
        self.state.send_if_modified(|sizes| {
            let before = sizes.advice();
            change(sizes);
            self.metrics
                .log_bytes
                .set(i64::try_from(sizes.log_bytes).unwrap_or(i64::MAX));
            sizes.advice() != before
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::types::{LeaderId, SnapshotMeta};
    use raftgate_model::State;

    fn meta(index: u64) -> SnapshotMeta {
        let log_id = LogId::new(
            LeaderId {
                term: 1,
                node_id: 1,
            },
            index,
        );
        SnapshotMeta {
            last_log_id: Some(log_id),
            ..SnapshotMeta::default()
        }
    }

    #[test]
    fn a_snapshot_is_due_by_size_and_allows_purging_up_to_the_previous_one() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDirectory::open(directory.path())
            .unwrap()
            .ok()
            .unwrap()
            .directory;
        let trigger = SnapshotTrigger::new(0, LOG_BYTES_MIN, &snapshots, Metrics::new());
        trigger.add_log_bytes(LOG_BYTES_MIN);
        assert_eq!(trigger.advice(), Advice::default());
        trigger.add_log_bytes(1);
        assert!(trigger.advice().snapshot_due);

        let covered = trigger.log_bytes();
        snapshots.write(&meta(10), &State::default()).unwrap();
        trigger.add_log_bytes(5);
        trigger.snapshot_complete(covered, &snapshots);
        assert_eq!(
            trigger.log_bytes(),
            5,
            "entries appended during a snapshot count towards the next one"
        );
        assert_eq!(
            trigger.advice(),
            Advice::default(),
            "the only snapshot still needs the log before it"
        );

        snapshots.write(&meta(20), &State::default()).unwrap();
        trigger.snapshot_complete(5, &snapshots);
        assert_eq!(
            trigger.advice(),
            Advice {
                snapshot_due: false,
                purge_upto: meta(10).last_log_id
            }
        );
    }
}
