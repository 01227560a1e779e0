//! Computes back-offs and renewal times. All durations are in milliseconds.

use super::failure::Failure;
use crate::model::Timestamp;
use crate::model::acme::{HOUR, Schedule};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * HOUR;

/// The minutes to wait after each refusal. Let's Encrypt allows five failed validations an hour.
const REFUSAL_MINUTES: [u64; 7] = [2, 10, 30, 60, 120, 240, 360];

impl Schedule {
    /// Records the start of an attempt as if it had been interrupted, so that the back-off also
    /// applies if the leader dies during the attempt.
    pub(super) fn begin(&mut self, issuer_revision: u64, is_requested: bool, now: Timestamp) {
        if is_requested || issuer_revision != self.issuer_revision {
            self.refusals = 0;
            self.interruptions = 0;
        }
        self.issuer_revision = issuer_revision;
        self.renew_at = self.renew_at.min(now);
        self.interruptions = self.interruptions.saturating_add(1);
        self.next_attempt = now.plus_millis(self.interruption_delay());
        self.orders.retain(|at| at.plus_millis(HOUR) > now);
    }

    fn interruption_delay(&self) -> u64 {
        (5_000 << self.interruptions.clamp(1, 7)).min(10 * MINUTE)
    }

    pub(super) fn fail(&mut self, failure: &Failure, retry_after: Timestamp, now: Timestamp) {
        let mut delay = self.interruption_delay();
        if failure.is_refusal {
            delay = MINUTE * REFUSAL_MINUTES[self.refusals.min(REFUSAL_MINUTES.len() - 1)];
            self.refusals += 1;
            self.interruptions = 0;
            self.challenge += 1;
        }
        self.next_attempt = now.plus_millis(delay);
        self.retry_after = self.retry_after.max(retry_after);
        self.message = Some(failure.message.clone());
    }

    /// Records a new certificate. Until the CA suggests a window, it is renewed after two thirds of
    /// its lifetime, or after half if that is under ten days.
    pub(super) fn succeed(&mut self, expires_at: Timestamp, now: Timestamp) {
        let lifetime = expires_at.0.saturating_sub(now.0);
        let used = if lifetime < 10 * DAY {
            lifetime / 2
        } else {
            lifetime / 3 * 2
        };
        *self = Schedule {
            server: std::mem::take(&mut self.server),
            validity: Some((now, expires_at)),
            renew_at: now.plus_millis(used),
            check_at: Some(now),
            issuer_revision: self.issuer_revision,
            challenge: self.challenge,
            orders: std::mem::take(&mut self.orders),
            ..Schedule::default()
        };
    }

    /// Moves the renewal to the point `share` (0 to 1) of a window, unless the window is unchanged.
    ///
    /// The renewal leaves a tenth of the lifetime for retries. It also waits a while after the
    /// issuance, so that a CA that always suggests the past does not cause a stream of orders.
    pub(super) fn suggest(&mut self, window: (Timestamp, Timestamp), share: f64) {
        let Some((_, expires_at)) = self.validity.filter(|_| self.window != Some(window)) else {
            return;
        };
        let tenth = self.lifetime() / 10;
        let earliest = expires_at.0 - self.lifetime() + tenth.min(HOUR);
        let [start, end] =
            [window.0, window.1].map(|it| it.0.clamp(earliest, expires_at.0 - tenth));
        let offset = end.saturating_sub(start) as f64 * share;
        self.renew_at = Timestamp(start + offset as u64);
        self.window = Some(window);
    }

    /// Sets the time of the next query for the window, after about `delay`.
    pub(super) fn check_after(&mut self, delay: u64, now: Timestamp) {
        let delay = delay.clamp(MINUTE, DAY).min(self.lifetime() / 10);
        self.check_at = Some(now.plus_millis(delay.max(1_000)));
    }

    fn lifetime(&self) -> u64 {
        self.validity
            .map_or(0, |(start, end)| end.0.saturating_sub(start.0))
    }

    /// Returns the time until which the schedule matters even if its certificate is not wanted.
    pub(super) fn needed_until(&self) -> Timestamp {
        let counted = self.orders.iter().map(|at| at.plus_millis(HOUR));
        let expiry = self.validity.map(|(_, end)| end);
        counted
            .chain(expiry)
            .fold(self.next_attempt.max(self.retry_after), Ord::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000 * DAY);

    fn delays(failure: &Failure) -> Vec<u64> {
        let mut schedule = Schedule::default();
        let attempt = |_| {
            schedule.begin(1, false, NOW);
            schedule.fail(failure, Timestamp(0), NOW);
            (schedule.due(1, false).0 - NOW.0) / 1000
        };
        (0..8).map(attempt).collect()
    }

    #[test]
    fn the_back_off_grows_up_to_its_limit() {
        assert_eq!(
            delays(&Failure::interrupted("")),
            [10, 20, 40, 80, 160, 320, 600, 600]
        );
        let minutes = [2, 10, 30, 60, 120, 240, 360, 360];
        assert_eq!(delays(&Failure::refused("")), minutes.map(|it| it * 60));
    }

    #[test]
    fn a_request_or_a_changed_issuer_ends_the_back_off_but_not_a_retry_after() {
        let mut schedule = Schedule::default();
        let retry_after = NOW.plus_millis(MINUTE);
        schedule.begin(1, false, NOW);
        schedule.fail(&Failure::refused(""), retry_after, NOW);
        assert_eq!(schedule.due(1, false), NOW.plus_millis(2 * MINUTE));
        assert_eq!(schedule.due(2, false), retry_after);
        assert_eq!(schedule.due(1, true), retry_after);
    }

    #[test]
    fn a_renewal_follows_the_lifetime_and_then_the_window() {
        let day = |days| NOW.plus_millis(days * DAY);
        let mut schedule = Schedule::default();
        schedule.succeed(day(6), NOW);
        assert_eq!(schedule.renew_at, day(3));
        schedule.succeed(day(90), NOW);
        assert_eq!(schedule.due(7, false), day(60));
        for (window, share, expected) in [
            ((day(50), day(54)), 0.5, day(52)),
            ((day(50), day(54)), 0.0, day(52)),
            ((day(95), day(99)), 0.5, day(81)),
            ((day(54), day(50)), 0.5, day(54)),
            ((Timestamp(0), Timestamp(1)), 0.5, NOW.plus_millis(HOUR)),
        ] {
            schedule.suggest(window, share);
            assert_eq!(schedule.renew_at, expected, "{window:?}");
        }
    }
}
