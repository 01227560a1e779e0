//! Reports a fatal storage error, after which this process no longer takes part in Raft.

use std::sync::Arc;

use raftgate_observe::Metrics;
use tokio::sync::watch;

/// A shared handle that publishes the first fatal storage error.
#[derive(Debug, Clone)]
pub struct Failure {
    reason: Arc<watch::Sender<Option<String>>>,
    metrics: Metrics,
}

impl Failure {
    pub(crate) fn new(metrics: Metrics) -> Failure {
        Failure {
            reason: Arc::new(watch::Sender::new(None)),
            metrics,
        }
    }

    /// Publishes `reason` unless a failure has already been reported. After this call, the log
    /// rejects all further work.
    pub fn set(&self, reason: &str) {
        self.metrics.storage_failed.set(1);
        self.reason.send_if_modified(|present| {
            let is_first = present.is_none();
            present.get_or_insert_with(|| reason.to_owned());
            is_first
        });
    }

    /// Returns the reason for the storage failure, if any.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.reason.subscribe()
    }
}
