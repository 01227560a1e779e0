//! The state that all faults of a test share: the cluster, the stop signal, and notes for the
//! report.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::act::FaultError;
use super::kind::Fault;
use crate::workload::TestContext;

/// The context in which faults run. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct FaultContext {
    pub(crate) test: TestContext,
    notes: Arc<Mutex<Notes>>,
    crashes: Arc<AtomicUsize>,
}

/// Notes about the faults, for the final report.
#[derive(Debug, Clone, Default)]
pub(crate) struct Notes {
    /// The faults that could not be injected, with the reasons.
    pub(crate) not_injectable: Vec<(Fault, String)>,
    /// Descriptions of incorrect gateway behaviour.
    pub(crate) wrong: Vec<String>,
    /// Unexpected node exits, with their last log lines.
    pub(crate) ended: Vec<String>,
    /// Other observations, such as faults that had no effect.
    pub(crate) seen: Vec<String>,
}

impl FaultContext {
    /// Creates a context. The test context's stop signal stops the faults, but not the clients.
    pub(crate) fn new(test: TestContext) -> FaultContext {
        let crashes = Arc::new(AtomicUsize::new(test.seed as usize));
        FaultContext {
            test,
            notes: Arc::default(),
            crashes,
        }
    }

    /// Returns true if the fault phase has ended.
    pub(crate) fn is_over(&self) -> bool {
        *self.test.stop.borrow()
    }

    /// Waits until `at` has elapsed since the start of the test, or until the fault phase ends.
    pub(crate) async fn wait_until(&self, at: Duration) {
        self.sleep(at.saturating_sub(self.test.recorder.elapsed()))
            .await;
    }

    /// Waits for `length`, or until the fault phase ends.
    pub(super) async fn sleep(&self, length: Duration) {
        let mut stop = self.test.stop.clone();
        let _ = tokio::time::timeout(length, stop.wait_for(|stop| *stop)).await;
    }

    /// Returns the number of the next crash point. The counter's initial value is the seed.
    pub(crate) fn next_crash(&self) -> usize {
        self.crashes.fetch_add(1, Ordering::Relaxed)
    }

    /// Records a fault's error for the final report.
    pub(crate) fn note(&self, fault: Fault, error: &FaultError) {
        let mut notes = self.notes.lock().unwrap_or_else(PoisonError::into_inner);
        let text = format!("{}: {error}", fault.name());
        match error {
            FaultError::NotInjectable(reason) => {
                let refusal = (fault, reason.clone());
                if !notes.not_injectable.contains(&refusal) {
                    notes.not_injectable.push(refusal);
                }
            }
            FaultError::Product(_) => notes.wrong.push(text),
            FaultError::Ended(_) => notes.ended.push(text),
            FaultError::Missed(_) | FaultError::Harness(_) => notes.seen.push(text),
        }
    }

    /// Returns the notes recorded so far.
    pub(crate) fn notes(&self) -> Notes {
        self.notes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
