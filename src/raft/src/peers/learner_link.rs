//! Limits the work that the leader does for one learner.
//!
//! openraft treats all members alike. These rules only delay or withhold messages, so the leader
//! never sees an acknowledgement that the learner did not send.

use std::time::Duration;

use openraft::raft::{AppendError, AppendResult};
use tokio::time::{Instant, sleep_until};

use crate::store::{LogId, TypeConfig};

/// The interval between heartbeats. A learner starts no election, and needs them only to learn of a
/// commit that it has missed.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between heartbeats that get no response.
const HEARTBEAT_RETRY: Duration = Duration::from_millis(500);
/// The minimum time between two appends to one learner, multiplied by the number of learners. Under
/// many writes, learners then get larger batches, and the leader sends 2,000 appends a second at most.
const APPEND_GAP_PER_LEARNER: Duration = Duration::from_micros(500);

/// The state of one stream of heartbeats or entries.
#[derive(Debug, Default)]
pub(super) struct LearnerLink {
    not_before: Option<Instant>,
    /// The last entry that the learner has acknowledged.
    matched: Option<LogId>,
}

impl LearnerLink {
    /// Returns true if a heartbeat is due, and then counts it as sent.
    pub(super) fn take_heartbeat(&mut self, now: Instant) -> bool {
        let is_due = self.not_before.is_none_or(|time| time <= now);
        if is_due {
            self.not_before = Some(now + HEARTBEAT_RETRY);
        }
        is_due
    }

    pub(super) fn note_heartbeat_response(&mut self, now: Instant) {
        // The jitter keeps the learners from waking up together.
        self.not_before = Some(now + HEARTBEAT_INTERVAL.mul_f64(1.0 - fastrand::f64() / 4.0));
    }

    /// Waits until the next append may be sent.
    pub(super) async fn pace(&mut self, learner_count: usize) {
        if let Some(time) = self.not_before.filter(|time| *time > Instant::now()) {
            sleep_until(time).await;
        }
        let count = u32::try_from(learner_count).unwrap_or(u32::MAX);
        self.not_before = Some(Instant::now() + APPEND_GAP_PER_LEARNER * count);
    }

    /// Records that the learner has all entries up to `last`.
    pub(super) fn note_matched(&mut self, last: Option<LogId>) {
        self.matched = self.matched.max(last);
    }

    /// Returns true if an ephemeral node may respond like this to the entries after `previous`. The
    /// other responses would depose the leader or stop its core, and the proxy certificate grants
    /// neither.
    pub(super) fn is_harmless(
        &self,
        response: &AppendResult<TypeConfig>,
        previous: Option<LogId>,
    ) -> bool {
        match response {
            Ok(_) => true,
            Err(AppendError::Conflict { .. }) => previous > self.matched,
            Err(AppendError::HigherVote(_)) => false,
        }
    }
}
