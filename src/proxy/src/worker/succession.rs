//! The proxy's part in a restart, during which two processes serve the same sockets.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use raftgate_upstream::MarkList;
use raftgate_upstream::census::Census;
use tokio::sync::mpsc;

use super::workers::command_all;
use super::{Command, DRAIN_GRACE};
use crate::exchange::policies::login::renewals::Renewals;

/// The controls of a proxy that replaces another, or is being replaced.
#[derive(Debug)]
pub struct Succession {
    /// The counts of what this proxy has open at endpoints.
    pub census: Arc<dyn Census>,
    pub(super) workers: Arc<[mpsc::UnboundedSender<Command>]>,
    pub(super) renewals: Arc<Renewals>,
    /// The longest drain timeout of the listeners.
    pub drain_timeout: Duration,
}

impl Succession {
    /// The time after the start of a drain by which clients have been sent to new connections.
    pub const GRACE: Duration = DRAIN_GRACE.saturating_mul(2);

    /// Returns copies of all listening TCP sockets, and of those of UDP listeners.
    ///
    /// # Errors
    ///
    /// Fails if descriptors have run out.
    pub async fn sockets(&self) -> io::Result<Vec<OwnedFd>> {
        command_all(&self.workers, Command::CopySockets)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns once no worker starts another request. Requests in flight continue.
    pub async fn refuse_requests(&self) {
        command_all(&self.workers, Command::Outdate).await;
    }

    /// Treats the credentials of all exchanges as revoked.
    pub async fn revoke_all(&self) {
        command_all(&self.workers, Command::Revoke).await;
    }

    /// Applies the marks on endpoints, which this proxy's table no longer follows.
    pub async fn set_marks(&self, marks: MarkList) {
        command_all(&self.workers, |done| Command::SetMarks(marks.clone(), done)).await;
    }

    /// Returns true if this proxy knows of a user who has logged out. The Raft log does not have these.
    pub fn has_logouts(&self) -> bool {
        self.renewals.has_logouts()
    }
}
