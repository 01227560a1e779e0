//! Requests with `Raftgate-Min-Revision` wait here until the node serves that revision.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use tokio::sync::watch;

use crate::model::{Published, Revision};
use crate::proxy::message::error::ProxyError;
use crate::table::Live;

const MIN_REVISION: &str = "raftgate-min-revision";
const TIMEOUT: &str = "raftgate-timeout";
/// Requests that wait in one worker at most.
pub(crate) const PARKED_MAX: usize = 1024;
/// How long one waits where it does not say.
const WAIT_DEFAULT: Duration = Duration::from_secs(5);
/// How long one waits at most.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The parked requests of one worker.
#[derive(Debug)]
pub(crate) struct RevisionWaiters {
    published: watch::Receiver<Published>,
    parked: Cell<usize>,
}

impl RevisionWaiters {
    pub(crate) fn new(live: &Arc<Live>) -> RevisionWaiters {
        RevisionWaiters {
            published: live.published(),
            parked: Cell::new(0),
        }
    }

    /// Returns at once for most requests; else when the revision that `headers` name is live.
    pub(crate) async fn wait(&self, headers: &HeaderMap) -> Result<(), ProxyError> {
        let Some(value) = headers.get(MIN_REVISION) else {
            return Ok(());
        };
        let least = value
            .to_str()
            .ok()
            .and_then(|text| text.parse().ok())
            .map(Revision);
        let least = least.ok_or(ProxyError::bad_request(
            "Raftgate-Min-Revision is not a number",
        ))?;
        let wait = match headers.get(TIMEOUT) {
            None => WAIT_DEFAULT,
            Some(value) => value
                .to_str()
                .ok()
                .and_then(|text| crate::model::spec::parse_duration(text).ok())
                .ok_or(ProxyError::bad_request(
                    "Raftgate-Timeout is not a duration (\"5s\", \"250ms\")",
                ))?,
        };
        if self.published.borrow().revision >= least {
            return Ok(());
        }
        match self
            .wait_until(wait.min(WAIT_MAX), || {
                self.published.borrow().revision >= least
            })
            .await
        {
            true => Ok(()),
            false => Err(ProxyError::revision_not_live(least)),
        }
    }

    /// Checks `condition` after each new table, and returns true once it holds.
    ///
    /// Returns false after `timeout`, or immediately if too many requests are waiting.
    pub(crate) async fn wait_until(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        if self.parked.get() >= PARKED_MAX {
            return false;
        }
        let _place = WaiterGuard::take(&self.parked);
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

/// One parked request, also when its client goes away.
struct WaiterGuard<'a>(&'a Cell<usize>);

impl WaiterGuard<'_> {
    fn take(parked: &Cell<usize>) -> WaiterGuard<'_> {
        parked.set(parked.get() + 1);
        WaiterGuard(parked)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
