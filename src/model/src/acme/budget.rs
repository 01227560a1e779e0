//! The limits on orders: the issuer's `maxOrdersPerHour`, and the pauses that a CA demands.

use std::borrow::Borrow;

use serde::{Deserialize, Serialize};

use super::{HOUR, RETRY_AFTER_MAX, Schedule, Stored, is_beyond};
use crate::{Digest, Timestamp};

/// The orders that one CA has received in the last hour, except for [due renewals](Schedule::is_exempt_at).
///
/// | order | all orders stay below | orders of failing certificates stay below |
/// |---|---|---|
/// | early renewal | the limit | |
/// | renewal that has failed | 90 % | 70 % |
/// | new host | 80 % | 50 %, counted from the host's arrival |
/// | new host that has failed | 80 % | 50 %, and their repeated orders stay below 10 % |
#[derive(Debug, Default)]
pub struct Budget {
    /// The sorted times of all orders, of those of failing certificates, and of the repeated ones of new hosts.
    all: Vec<Timestamp>,
    failed: Vec<Timestamp>,
    repeated: Vec<Timestamp>,
}

impl Budget {
    /// Counts the recent orders at `server`.
    pub fn of(
        server: &str,
        schedules: impl IntoIterator<Item: Borrow<Schedule>>,
        now: Timestamp,
    ) -> Budget {
        let mut budget = Budget::default();
        for schedule in schedules {
            let schedule = schedule.borrow();
            let is_recent =
                |at: &Timestamp| schedule.server == server && at.plus_millis(HOUR) > now;
            let recent = schedule.orders.iter().copied().filter(is_recent);
            budget.all.extend(recent.clone());
            budget
                .failed
                .extend(recent.clone().filter(|_| schedule.is_failing()));
            // An edit of the issuer resets the count of failures, but keeps the message.
            let has_failed = schedule.is_failing() || schedule.message.is_some();
            if has_failed && schedule.validity.is_none_or(|(_, end)| end < now) {
                let attempts = schedule.refusals + schedule.interruptions as usize;
                let has_first = attempts <= recent.clone().count();
                budget.repeated.extend(recent.skip(usize::from(has_first)));
            }
        }
        for times in [&mut budget.all, &mut budget.failed, &mut budget.repeated] {
            times.sort_unstable();
        }
        budget
    }

    /// Counts an order that is placed `at` that time.
    pub fn add(&mut self, is_renewal: bool, is_failing: bool, at: Timestamp) {
        let lists = [
            Some(&mut self.all),
            is_failing.then_some(&mut self.failed),
            (is_failing && !is_renewal).then_some(&mut self.repeated),
        ];
        for times in lists.into_iter().flatten() {
            times.insert(times.partition_point(|other| *other <= at), at);
        }
    }

    /// Returns the earliest time of an order for a certificate that is wanted `since` that time.
    ///
    /// Hosts that arrive together often fail together, so their failures do not count against a
    /// host that arrives later.
    pub fn earliest(
        &self,
        limit: usize,
        is_renewal: bool,
        is_failing: bool,
        since: Timestamp,
    ) -> Timestamp {
        let below = |times: &[Timestamp], tenths: usize| {
            let oldest = times
                .iter()
                .nth_back((limit * tenths).div_ceil(10).saturating_sub(1));
            oldest.map(|at| at.plus_millis(HOUR)).unwrap_or_default()
        };
        let failed_since = &self.failed[self.failed.partition_point(|at| *at < since)..];
        match (is_renewal, is_failing) {
            (true, false) => below(&self.all, 10),
            (true, true) => below(&self.all, 9).max(below(&self.failed, 7)),
            (false, false) => below(&self.all, 8).max(below(failed_since, 5)),
            (false, true) => below(&self.all, 8)
                .max(below(&self.failed, 5))
                .max(below(&self.repeated, 1)),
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
            let before = budget.all.len();
            while budget.earliest(100, is_renewal, is_failing, Timestamp(since)) <= Timestamp(since)
            {
                budget.add(true, fails, Timestamp(since));
            }
            budget.all.len() - before
        };
        assert_eq!(fill(false, false, 1, true), 50, "hosts that fail together");
        assert_eq!(fill(false, true, 2, true), 0, "their retries");
        assert_eq!(fill(true, true, 3, true), 20, "failing renewals");
        assert_eq!(fill(false, false, 4, false), 10, "later hosts");
        assert_eq!(fill(true, false, 5, false), 20, "renewals");
    }

    #[test]
    fn hosts_that_have_failed_get_a_tenth() {
        let failed = |orders: &[u64], refusals| Schedule {
            orders: orders.iter().copied().map(Timestamp).collect(),
            refusals,
            ..Schedule::default()
        };
        let earliest = |schedules: &[Schedule], is_failing| {
            Budget::of("", schedules, Timestamp(9))
                .earliest(100, false, is_failing, Timestamp(0))
                .0
        };
        let mut schedules = vec![failed(&[1], 1); 30];
        schedules.extend(vec![failed(&[1, 5], 2); 9]);
        assert_eq!(earliest(&schedules, true), 0, "first orders do not count");
        schedules.push(failed(&[3], 4));
        assert_eq!(earliest(&schedules, true), 3 + HOUR);
        assert_eq!(earliest(&schedules, false), 0);
    }
}
