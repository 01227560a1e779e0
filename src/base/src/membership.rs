//! The period in which an ephemeral node knows that it is a member. A write that waits for all members
//! does not wait for one that the leader has removed, which may still be serving.

use std::sync::{OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use super::Metrics;

#[derive(Debug)]
pub(super) struct Period {
    id: u64,
    since: Instant,
    until: Instant,
}

/// It is set only on ephemeral nodes.
pub(super) type Membership = OnceLock<RwLock<Period>>;

impl Metrics {
    /// Records that the cluster has confirmed this ephemeral node in response to a call at `sent`, and
    /// will keep it for `timeout`. `id` changes when the node joins again.
    #[doc(hidden)]
    pub fn renew_membership(&self, id: u64, sent: Instant, timeout: Duration) {
        let new = |since| Period {
            id,
            since,
            until: sent + timeout,
        };
        let period = self.membership.get_or_init(|| RwLock::new(new(sent)));
        let mut period = period.write().unwrap_or_else(PoisonError::into_inner);
        let is_same = period.id == id && sent < period.until;
        *period = new(if is_same { period.since } else { sent });
    }

    /// Returns true if a wait for all members may have left out this node since `time`.
    #[doc(hidden)]
    pub fn may_have_been_removed(&self, time: Instant) -> bool {
        self.membership.get().is_some_and(|period| {
            let period = period.read().unwrap_or_else(PoisonError::into_inner);
            time < period.since || Instant::now() >= period.until
        })
    }
}
