//! The queue between the proxy, which verifies providers' logouts, and the task that writes them.

use raftgate_model::login::ProviderLogout;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of logouts that wait on one node.
const QUEUE_MAX: usize = 1024;

/// A logout, and the sender that confirms its write.
pub type QueuedLogout = (ProviderLogout, oneshot::Sender<()>);

/// The sending end of the queue. The default has no receiver, so it refuses every logout.
#[derive(Debug, Clone)]
pub struct LogoutQueue(mpsc::Sender<QueuedLogout>);

impl Default for LogoutQueue {
    fn default() -> LogoutQueue {
        LogoutQueue::new().0
    }
}

impl LogoutQueue {
    /// Returns both ends of a queue.
    pub fn new() -> (LogoutQueue, mpsc::Receiver<QueuedLogout>) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        (LogoutQueue(sender), receiver)
    }

    /// Adds a logout, and returns the receiver of its confirmation, or `None` if the queue is full.
    pub fn push(&self, logout: ProviderLogout) -> Option<oneshot::Receiver<()>> {
        let (confirm, confirmed) = oneshot::channel();
        self.0.try_send((logout, confirm)).ok().map(|()| confirmed)
    }
}
