//! Computes back-offs and renewal times. All durations are in milliseconds.

use std::time::Duration;

use raftgate_base::backoff::Backoff;
use raftgate_model::Timestamp;
use raftgate_model::acme::{BACKOFF_MAX, HOUR, Schedule};

use super::failure::{Effect, Failure};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * HOUR;

const AFTER_INTERRUPTION: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// The minutes to wait after each refusal. Let's Encrypt allows five failed validations an hour.
const REFUSAL_MINUTES: [u64; 7] = [2, 10, 30, 60, 120, 240, BACKOFF_MAX / MINUTE];

/// Records the start of an attempt as if it had been interrupted, so that the back-off also
/// applies if the leader dies during the attempt.
pub(super) fn begin(
    schedule: &mut Schedule,
    issuer_revision: u64,
    is_requested: bool,
    now: Timestamp,
) {
    if is_requested || issuer_revision != schedule.issuer_revision {
        schedule.refusals = 0;
        schedule.interruptions = 0;
    }
    schedule.issuer_revision = issuer_revision;
    schedule.renew_at = schedule.renew_at.min(now);
    schedule.interruptions = schedule.interruptions.saturating_add(1);
    schedule.next_attempt = now.plus_millis(interruption_delay(schedule));
    schedule.orders.retain(|at| at.plus_millis(HOUR) > now);
}

fn interruption_delay(schedule: &Schedule) -> u64 {
    let delay = AFTER_INTERRUPTION.delay(schedule.interruptions.saturating_sub(1));
    delay.as_secs() * 1000
}

pub(super) fn fail(schedule: &mut Schedule, failure: &Failure, now: Timestamp) {
    let mut delay = interruption_delay(schedule);
    // Without a time to wait for, a limit gets the long back-off.
    if failure.effect == Effect::Refusal || (failure.limit.is_some() && failure.retry_after <= now)
    {
        delay = MINUTE * REFUSAL_MINUTES[schedule.refusals.min(REFUSAL_MINUTES.len() - 1)];
        schedule.refusals += 1;
        schedule.interruptions = 0;
    }
    schedule.next_attempt = now.plus_millis(delay);
    schedule.retry_after = schedule.retry_after.max(failure.retry_after);
    schedule.message = Some(failure.message.clone());
}

/// Records an attempt that continues at `until`, and does not count as interrupted.
pub(super) fn wait(schedule: &mut Schedule, until: Timestamp, retry_after: Timestamp) {
    schedule.interruptions = schedule.interruptions.saturating_sub(1);
    schedule.next_attempt = until;
    schedule.retry_after = schedule.retry_after.max(retry_after);
}

/// Returns the delay before the next query for an order that has been waiting for `age`. `asked` is
/// the CA's `Retry-After`.
pub(super) fn poll_delay(age: u64, asked: Option<u64>) -> u64 {
    let (least, growth) = asked.map_or((0, age / 4), |asked| (asked, age / 20));
    growth.clamp(250, 5 * MINUTE).max(least)
}

/// Records a new certificate. Until the CA suggests a window, it is renewed after two thirds of
/// its lifetime, or after half if that is under ten days.
pub(super) fn succeed(schedule: &mut Schedule, expires_at: Timestamp, now: Timestamp) {
    let lifetime = expires_at.0.saturating_sub(now.0);
    let used = if lifetime < 10 * DAY {
        lifetime / 2
    } else {
        lifetime / 3 * 2
    };
    *schedule = Schedule {
        server: std::mem::take(&mut schedule.server),
        validity: Some((now, expires_at)),
        renew_at: now.plus_millis(used),
        check_at: Some(now),
        issuer_revision: schedule.issuer_revision,
        challenge: schedule.challenge,
        orders: std::mem::take(&mut schedule.orders),
        ..Schedule::default()
    };
}

/// Moves the renewal to the point `share` (0 to 1) of a window, unless the window is unchanged or
/// empty (RFC 9773 §4.2).
///
/// The renewal leaves a tenth of the lifetime for retries. It also waits a while after the
/// issuance, so that a CA that always suggests the past does not cause a stream of orders.
pub(super) fn suggest(schedule: &mut Schedule, window: (Timestamp, Timestamp), share: f64) {
    let Some((_, expires_at)) = schedule
        .validity
        .filter(|_| schedule.window != Some(window) && window.0 < window.1)
    else {
        return;
    };
    let tenth = lifetime(schedule) / 10;
    let earliest = expires_at.0 - lifetime(schedule) + tenth.min(HOUR);
    let [start, end] = [window.0, window.1].map(|it| it.0.clamp(earliest, expires_at.0 - tenth));
    let offset = end.saturating_sub(start) as f64 * share;
    schedule.renew_at = Timestamp(start + offset as u64);
    schedule.window = Some(window);
}

/// Sets the time of the next query for the window, after about `delay`.
pub(super) fn check_after(schedule: &mut Schedule, delay: u64, now: Timestamp) {
    let delay = delay.clamp(MINUTE, DAY).min(lifetime(schedule) / 10);
    schedule.check_at = Some(now.plus_millis(delay.max(1_000)));
}

fn lifetime(schedule: &Schedule) -> u64 {
    schedule
        .validity
        .map_or(0, |(start, end)| end.0.saturating_sub(start.0))
}

/// Returns the time until which the schedule matters even if its certificate is not wanted.
pub(super) fn needed_until(schedule: &Schedule) -> Timestamp {
    let counted = schedule.orders.iter().map(|at| at.plus_millis(HOUR));
    let expiry = schedule.validity.map(|(_, end)| end);
    counted
        .chain(expiry)
        .fold(schedule.next_attempt.max(schedule.retry_after), Ord::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000 * DAY);

    fn delays(failure: &Failure) -> Vec<u64> {
        let mut schedule = Schedule::default();
        let attempt = |_| {
            begin(&mut schedule, 1, false, NOW);
            fail(&mut schedule, failure, NOW);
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
        begin(&mut schedule, 1, false, NOW);
        let failure = Failure {
            retry_after,
            ..Failure::refused("")
        };
        fail(&mut schedule, &failure, NOW);
        assert_eq!(schedule.due(1, false), NOW.plus_millis(2 * MINUTE));
        assert_eq!(schedule.due(2, false), retry_after);
        assert_eq!(schedule.due(1, true), retry_after);
    }

    #[test]
    fn a_renewal_follows_the_lifetime_and_then_the_window() {
        let day = |days| NOW.plus_millis(days * DAY);
        let mut schedule = Schedule::default();
        succeed(&mut schedule, day(6), NOW);
        assert_eq!(schedule.renew_at, day(3));
        succeed(&mut schedule, day(90), NOW);
        assert_eq!(schedule.due(7, false), day(60));
        for (window, share, expected) in [
            ((day(50), day(54)), 0.5, day(52)),
            ((day(50), day(54)), 0.0, day(52)),
            ((day(95), day(99)), 0.5, day(81)),
            ((day(54), day(50)), 0.5, day(81)),
            ((day(1), day(1)), 0.5, day(81)),
            ((Timestamp(0), Timestamp(1)), 0.5, NOW.plus_millis(HOUR)),
        ] {
            suggest(&mut schedule, window, share);
            assert_eq!(schedule.renew_at, expected, "{window:?}");
        }
    }
}
