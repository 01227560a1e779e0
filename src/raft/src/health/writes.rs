//! Notices that this node's writes fail or hang, whatever the cause.
//!
//! Clients may stop after one failure, so the node then continues with a command that changes
//! nothing. The problem therefore lasts exactly as long as writes do not work. A fault may spare
//! that command, for example by dropping only large packets, so other writes are also watched alone.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::troubles::{Trouble, TroubleKind};
use crate::ProposeError;
use crate::membership::levels;
use crate::node::Node;
use crate::node_core::Core;

/// The time without a successful write that is a problem.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// The time without a successful write after which the node tries one itself.
const PROBE_AFTER: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's writes that have had no outcome.
#[derive(Debug, Default)]
pub(crate) struct WriteWatch(Mutex<Streaks>);

#[derive(Debug, Default)]
struct Streaks {
    /// The writes since the last one with an outcome.
    all: Option<Unfinished>,
    /// The same for writes that were sent and are not probes, with the end of the last one.
    lost: Option<(Unfinished, Instant)>,
    /// The start of the first read that has failed since the last successful one. Many writes begin with a read.
    reads: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Unfinished {
    since: Instant,
    last_error: Option<String>,
}

impl WriteWatch {
    /// Records a write that is pending, or has failed with `error`, and counts from `since`.
    pub(crate) fn note_attempt(&self, since: Instant, error: Option<String>) {
        let mut streaks = self.0.lock();
        let unfinished = streaks.all.get_or_insert(Unfinished {
            since,
            last_error: None,
        });
        unfinished.last_error = error.or(unfinished.last_error.take());
    }

    /// Records the end of a write that began at `started`.
    pub(crate) fn note_end(&self, started: Instant, is_probe: bool, error: Option<&ProposeError>) {
        let Some(error) = error else {
            let mut streaks = self.0.lock();
            streaks.all = None;
            streaks.lost.take_if(|_| !is_probe);
            return;
        };
        let last_error = Some(error.to_string());
        self.note_attempt(Instant::now(), last_error.clone());
        if !is_probe && matches!(error, ProposeError::Unknown { .. }) {
            let lost = &mut self.0.lock().lost;
            let earlier = lost.take().filter(|(_, end)| started < *end + FAILING_MAX);
            let since = earlier.map_or(started, |(writes, _)| writes.since);
            *lost = Some((Unfinished { since, last_error }, Instant::now()));
        }
    }

    /// Records the end of a read that began at `started`.
    pub(crate) fn note_read(&self, started: Instant, has_succeeded: bool) {
        let reads = &mut self.0.lock().reads;
        *reads = reads.or(Some(started)).filter(|_| !has_succeeded);
    }

    fn age(&self) -> Duration {
        let streaks = self.0.lock();
        let starts = streaks
            .all
            .iter()
            .map(|writes| writes.since)
            .chain(streaks.reads);
        starts.min().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns the reads that have failed for too long.
    fn overdue_reads(&self, limit: Duration) -> Option<Unfinished> {
        let since = self
            .0
            .lock()
            .reads
            .filter(|since| since.elapsed() >= limit)?;
        let last_error = Some("a read has timed out".to_owned());
        Some(Unfinished { since, last_error })
    }

    /// Returns the writes that have been without an outcome for too long.
    fn overdue(&self, limit: Duration) -> Option<Unfinished> {
        let streaks = self.0.lock();
        let all = streaks
            .all
            .as_ref()
            .filter(|writes| writes.since.elapsed() >= limit);
        let lost = streaks.lost.as_ref().filter(|(writes, end)| {
            *end >= writes.since + FAILING_MAX && end.elapsed() < FAILING_MAX
        });
        all.or(lost.map(|(writes, _)| writes)).cloned()
    }
}

/// Tries a write whenever the others have not succeeded, until the node stops.
pub(crate) async fn run(node: Node) {
    let shared = node.shared();
    let core = &shared.core;
    let probes = async {
        loop {
            let probe_after = core.timing.for_problem(PROBE_AFTER);
            sleep(
                probe_after
                    .saturating_sub(shared.proposals.writes.age())
                    .max(PROBE_INTERVAL),
            )
            .await;
            if shared.proposals.writes.age() < probe_after || core.leader_with_quorum().is_none() {
                continue;
            }
            // Probes must not pile up in a log that commits nothing.
            let last = core.closer.last_log_id();
            let mut applied = core.applied.clone();
            let settled = async {
                applied
                    .wait_for(|applied| applied.log_id >= last)
                    .await
                    .is_ok()
            };
            let timeout = core.timing.for_commit(PROBE_TIMEOUT);
            if tokio::time::timeout(timeout, settled).await == Ok(true)
                && node.read(Instant::now() + timeout).await.is_ok()
                && shared.proposals.writes.age() >= probe_after
            {
                // The proposal records its own result.
                let _ = levels::probe(&shared, Instant::now() + timeout).await;
            }
        }
    };
    core.stopping.run_until_cancelled(probes).await;
}

impl WriteWatch {
    pub(super) fn writes_trouble(&self, core: &Core) -> Option<Trouble> {
        let limit = core.timing.for_problem(FAILING_MAX);
        // A missing leader is already a problem. When it returns, reads still fail until this node has caught up.
        let reads = || {
            self.overdue_reads(limit)
                .filter(|_| core.leader_with_quorum().is_some())
        };
        // An ephemeral node may not propose the write that would end the problem.
        let writes = self
            .overdue(limit)
            .or_else(reads)
            .filter(|_| !core.tiers.is_own_ephemeral)?;
        let detail = format!(
            "None has succeeded for {} seconds ({}). The node keeps proxying. Check the disks of \
             the voters, and the connections between their peer ports.",
            writes.since.elapsed().as_secs(),
            writes.last_error.as_deref().unwrap_or("still pending")
        );
        Some(Trouble::new(
            TroubleKind::WritesFailing,
            core.node_id(),
            detail,
        ))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_successful_probe_does_not_hide_the_loss_of_other_writes() {
        let watch = WriteWatch::default();
        let lose_write = async || {
            let started = Instant::now();
            watch.note_attempt(started, None);
            advance(PROBE_TIMEOUT).await;
            let reason = "no response".to_owned();
            watch.note_end(started, false, Some(&ProposeError::Unknown { reason }));
            watch.note_end(Instant::now(), true, None);
            watch.overdue(FAILING_MAX).is_some()
        };
        assert_eq!([lose_write().await, lose_write().await], [false, true]);
        advance(FAILING_MAX).await;
        assert!(watch.overdue(FAILING_MAX).is_none());
        assert_eq!([lose_write().await, lose_write().await], [false, true]);
        watch.note_end(Instant::now(), false, None);
        assert!(watch.overdue(FAILING_MAX).is_none());
    }
}
