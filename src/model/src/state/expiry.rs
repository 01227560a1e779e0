//! Advances the state's clock, and removes the idempotency keys and uploads that have expired.

use super::State;
use crate::Timestamp;
use crate::clock::{STEP_MAX, Tick};
use crate::limits::{CLOCK_STEP_MAX, IDEMPOTENCY_RETENTION, UPLOAD_RETENTION};

impl State {
    /// Returns the state's clock if it needs ticks.
    pub(crate) fn running_clock(&self) -> Option<Timestamp> {
        let has_entries = !self.idempotency.is_empty() || !self.staging.is_empty();
        (has_entries && self.has_ticks()).then_some(self.clock)
    }

    pub(super) fn tick(&mut self, Tick { from, elapsed }: Tick) {
        if from != self.clock {
            return;
        }
        self.clock = from.plus_millis(elapsed.min(STEP_MAX));
        // An entry may be one step younger than its time says. One from this step may be new, however
        // long the step was.
        let certain = from.plus_millis(elapsed).0.saturating_sub(STEP_MAX);
        let retention = IDEMPOTENCY_RETENTION.min(UPLOAD_RETENTION).as_millis() as u64;
        self.expire(Timestamp(certain).min(from.plus_millis(retention)));
    }

    /// Advances the clock as the logs from before ticks require. The first command sets
    /// it, and each later one adds at most [`CLOCK_STEP_MAX`].
    pub(super) fn follow_proposer(&mut self, proposed_at: Timestamp) {
        let bound = self.clock.plus_millis(CLOCK_STEP_MAX.as_millis() as u64);
        let proposed = if self.clock == Timestamp::default() {
            proposed_at
        } else {
            proposed_at.min(bound)
        };
        self.clock = self.clock.max(proposed);
        self.expire(self.clock);
    }

    fn expire(&mut self, time: Timestamp) {
        self.idempotency.expire(time);
        self.staging.expire(time);
    }
}
