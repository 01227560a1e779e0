//! Counts an exchange for its caller, and refuses a caller that is blocked.

use raftgate_model::Name;
use raftgate_observe::RequestOutcome;
use raftgate_observe::callers::CallerCounts;
use raftgate_table::Snapshot;

use super::ExchangeRecord;
use crate::message::error::ProxyError;

impl ExchangeRecord {
    /// Fails if the client's address is blocked on `route`, or on all routes.
    #[inline]
    pub(crate) fn check_address(
        &mut self,
        table: &Snapshot,
        route: Option<&Name>,
    ) -> Result<(), ProxyError> {
        let Some(block) = table.blocks().of_address(self.client(), route) else {
            return Ok(());
        };
        block.note_hit();
        Err(self.refuse_blocked())
    }

    /// Returns the error for a blocked caller. Its request says nothing about a revision or a trial.
    #[cold]
    pub(crate) fn refuse_blocked(&mut self) -> ProxyError {
        self.leave_rule();
        ProxyError::blocked()
    }

    /// Records that a policy's section would have refused the request without `reportOnly`.
    pub(crate) fn note_unrefused(&self, table: &Snapshot, policy: &Name, section: &'static str) {
        let worker = self.connection.worker();
        worker.count_unrefused(
            table,
            (policy, section),
            self.client(),
            self.failure.consumer.as_ref(),
        );
    }

    pub(super) fn count_caller(&mut self, outcome: RequestOutcome, duration: f64) {
        let seconds = match self.upstream_seconds {
            Some(seconds) => seconds,
            None if self.attempts == 0 => 0.0,
            // The backend has worked on a request that got no response.
            None => (duration
                - self
                    .failure
                    .setbacks
                    .as_ref()
                    .map_or(0.0, |setbacks| setbacks.wait_seconds))
            .max(0.0),
        };
        let route = self.rule.as_ref().map(|rule| &rule.route);
        let service = self.service.as_ref().map(|service| &service.id.name);
        let consumer = self.failure.consumer.as_ref();
        let counts = CallerCounts::of(outcome, seconds);
        self.connection
            .worker()
            .count_caller([route, service], self.client(), consumer, counts);
    }
}
