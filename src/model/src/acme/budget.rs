//! The limits on orders: the issuer's `maxOrdersPerHour`, and the pauses that a CA demands.

use serde::{Deserialize, Serialize};

use super::{HOUR, RETRY_AFTER_MAX, Schedule, Stored, is_beyond};
use crate::{Digest, Timestamp};

/// The orders that one CA has received in the last hour.
///
/// | order | all orders stay below | orders of failing certificates stay below |
/// |---|---|---|
/// | renewal | the limit | |
/// | renewal that has failed | 90 % | 70 % |
/// | new host | 80 % | 50 %, counted from the host's arrival |
/// | new host that has failed | 80 % | 50 % |
#[derive(Debug, Default)]
pub struct Budget {
    count: usize,
    /// The sorted times of the orders of failing certificates.
    failed: Vec<Timestamp>,
}

impl Budget {
    /// Counts the recent orders at `server`.
    pub fn of<'a>(
        server: &str,
        schedules: impl IntoIterator<Item = &'a Schedule>,
        now: Timestamp,
    ) -> Budget {
        let mut budget = Budget::default();
        for schedule in schedules.into_iter().filter(|it| it.server == server) {
            let recent = schedule.orders.iter();
            for &at in recent.filter(|at| at.plus_millis(HOUR) > now) {
                budget.count += 1;
                budget.failed.extend(schedule.is_failing().then_some(at));
            }
        }
        budget.failed.sort_unstable();
        budget
    }

    /// Counts an order that is placed `now`.
    pub fn add(&mut self, is_failing: bool, now: Timestamp) {
        self.count += 1;
        self.failed.extend(is_failing.then_some(now));
    }

    /// Returns true if an order may be placed for a certificate that is wanted `since` that time.
    ///
    /// Hosts that arrive together often fail together, so their failures do not count against a
    /// host that arrives later.
    pub fn allows(
        &self,
        limit: usize,
        is_renewal: bool,
        is_failing: bool,
        since: Timestamp,
    ) -> bool {
        let share = |tenths: usize| (limit * tenths).div_ceil(10);
        let failed = self.failed.len();
        let failed_since = failed - self.failed.partition_point(|at| *at < since);
        match (is_renewal, is_failing) {
            (true, false) => self.count < limit,
            (true, true) => self.count < share(9) && failed < share(7),
            (false, false) => self.count < share(8) && failed_since < share(5),
            (false, true) => self.count < share(8) && failed < share(5),
        }
    }
}

/// A rate limit that applies to several certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pause {
    /// The ID of the account that places no orders.
    pub account: String,
    /// The only issuer that is affected, if the limit is its DNS provider's.
    pub issuer: Option<String>,
    /// The domain below which new hosts are affected, if the limit is on a name.
    pub domain: Option<String>,
    /// The end of the pause.
    pub until: Timestamp,
    /// The server's message.
    pub message: String,
}

impl Stored for Pause {
    const PREFIX: &'static str = "acme/pause/";
}

impl Pause {
    /// Returns true if the pause has not ended, and its end does not come from a wrong clock.
    #[doc(hidden)]
    pub fn is_active(&self, now: Timestamp) -> bool {
        self.until > now && !is_beyond(self.until, RETRY_AFTER_MAX, now)
    }

    /// Returns the ID under which the pause is stored.
    pub fn id(&self) -> String {
        let optional = [&self.issuer, &self.domain].map(|it| it.as_deref().unwrap_or_default());
        let parts = [self.account.as_str()].into_iter().chain(optional);
        Digest::of_parts(parts.map(str::as_bytes)).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_hosts_leave_room_for_new_hosts_and_renewals() {
        let mut budget = Budget::default();
        let mut fill = |is_renewal, is_failing, since, fails| {
            let before = budget.count;
            while budget.allows(100, is_renewal, is_failing, Timestamp(since)) {
                budget.add(fails, Timestamp(since));
            }
            budget.count - before
        };
        assert_eq!(fill(false, false, 1, true), 50, "hosts that fail together");
        assert_eq!(fill(false, true, 2, true), 0, "their retries");
        assert_eq!(fill(true, true, 3, true), 20, "failing renewals");
        assert_eq!(fill(false, false, 4, false), 10, "later hosts");
        assert_eq!(fill(true, false, 5, false), 20, "renewals");
    }
}
