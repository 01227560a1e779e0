//! The deadlines of a write that takes several steps.

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::call::Call;

/// The time limit for a whole upload.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(600);

/// The per-step and overall deadlines of an upload.
#[derive(Clone)]
pub(crate) struct StepDeadlines {
    pub(super) call: Call,
    timeout: Duration,
    end: Instant,
}

impl StepDeadlines {
    pub(crate) fn new(call: &Call) -> StepDeadlines {
        let now = Instant::now();
        StepDeadlines {
            call: call.clone(),
            timeout: call.deadline - now,
            end: now + UPLOAD_TIME_MAX,
        }
    }

    /// Starts a step. Returns the call with its deadline set to the step's timeout plus `longer`.
    pub(crate) fn step(&mut self, longer: Duration) -> &Call {
        self.call.deadline = (Instant::now() + self.timeout + longer).min(self.end);
        &self.call
    }
}
