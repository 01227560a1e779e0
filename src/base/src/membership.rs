//! The period in which an ephemeral node knows that it is a member. A write that waits for all members
//! does not wait for one that the leader has removed, which may still be serving.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use crate::time;

#[derive(Debug)]
struct Period {
    id: u64,
    since: Instant,
    until: Instant,
}

/// A node's knowledge that it is a member. Only that of an ephemeral node expires. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct MembershipLease(Arc<OnceLock<RwLock<Period>>>);

impl MembershipLease {
    /// Records that the cluster has confirmed this ephemeral node in response to a call at `sent`, and
    /// will keep it for `timeout`. `id` changes when the node joins again.
    pub fn renew(&self, id: u64, sent: Instant, timeout: Duration) {
        let new = |since| Period {
            id,
            since,
            until: sent + timeout,
        };
        let period = self.0.get_or_init(|| RwLock::new(new(sent)));
        let mut period = period.write();
        let is_same = period.id == id && sent < period.until;
        *period = new(if is_same { period.since } else { sent });
    }

    /// Returns true if a wait for all members may have left out this node since `time`.
    pub fn may_have_been_removed(&self, time: Instant) -> bool {
        self.0.get().is_some_and(|period| {
            let period = period.read();
            time < period.since || time::now() >= period.until
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_covers_only_the_time_since_its_last_gap() {
        let (lease, hour) = (MembershipLease::default(), Duration::from_secs(3600));
        let start = Instant::now();
        let later = start + Duration::from_nanos(1);
        assert!(!lease.may_have_been_removed(start), "a numbered node");
        lease.renew(1, start, hour);
        lease.renew(1, later, hour);
        assert!(!lease.may_have_been_removed(start));
        lease.renew(2, later, hour);
        assert!(lease.may_have_been_removed(start), "it has joined again");
        assert!(!lease.may_have_been_removed(later));
        lease.renew(2, start, Duration::ZERO);
        assert!(lease.may_have_been_removed(later), "it has expired");
    }
}
