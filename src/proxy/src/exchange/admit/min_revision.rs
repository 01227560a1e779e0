//! Requests with `Raftgate-Min-Revision` wait here until the node serves that revision.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use raftgate_model::{Published, Revision};
use raftgate_table::Live;
use tokio::sync::watch;

use crate::message::error::ProxyError;

const MIN_REVISION: &str = "raftgate-min-revision";
const TIMEOUT: &str = "raftgate-timeout";
/// The maximum number of waiting requests per worker.
pub(crate) const PARKED_MAX: usize = 1024;
/// The maximum wait for a request that has no `Raftgate-Timeout` header.
const WAIT_DEFAULT: Duration = Duration::from_secs(5);
/// The maximum wait, regardless of `Raftgate-Timeout`.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The requests of one worker that are waiting for a revision.
#[derive(Debug)]
pub(crate) struct RevisionWaiters {
    published: watch::Receiver<Published>,
    waiting: Cell<usize>,
}

impl RevisionWaiters {
    pub(crate) fn new(live: &Arc<Live>) -> RevisionWaiters {
        RevisionWaiters {
            published: live.published(),
            waiting: Cell::new(0),
        }
    }

    /// Waits until the revision specified in `headers` is live. Returns immediately if no revision
    /// is specified.
    pub(crate) async fn wait(&self, headers: &HeaderMap) -> Result<(), ProxyError> {
        let Some(value) = headers.get(MIN_REVISION) else {
            return Ok(());
        };
        let min_revision = value
            .to_str()
            .ok()
            .and_then(|text| text.parse().ok())
            .map(Revision);
        let min_revision = min_revision.ok_or(ProxyError::bad_request(
            "Raftgate-Min-Revision must be a number",
        ))?;
        let wait = match headers.get(TIMEOUT) {
            None => WAIT_DEFAULT,
            Some(value) => value
                .to_str()
                .ok()
                .and_then(|text| raftgate_model::spec::parse_duration(text).ok())
                .ok_or(ProxyError::bad_request(
                    "Raftgate-Timeout must be a duration, such as \"5s\" or \"250ms\"",
                ))?,
        };
        if self.published.borrow().revision >= min_revision {
            return Ok(());
        }
        match self
            .wait_until(wait.min(WAIT_MAX), || {
                self.published.borrow().revision >= min_revision
            })
            .await
        {
            true => Ok(()),
            false => Err(ProxyError::revision_not_live(min_revision)),
        }
    }

    /// Checks `condition` whenever a new routing table is published, and returns true once the
    /// condition is met.
    ///
    /// Returns false after `timeout`, or immediately if too many requests are waiting.
    pub(crate) async fn wait_until(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        if self.waiting.get() >= PARKED_MAX {
            return false;
        }
        let _guard = WaiterGuard::take(&self.waiting);
        let mut published = self.published.clone();
        let reached = async {
            while !condition() {
                published.changed().await.ok()?;
            }
            Some(())
        };
        matches!(tokio::time::timeout(timeout, reached).await, Ok(Some(())))
    }
}

/// A guard that counts one waiting request until it finishes or its client disconnects.
struct WaiterGuard<'a>(&'a Cell<usize>);

impl WaiterGuard<'_> {
    fn take(waiting: &Cell<usize>) -> WaiterGuard<'_> {
        waiting.set(waiting.get() + 1);
        WaiterGuard(waiting)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
