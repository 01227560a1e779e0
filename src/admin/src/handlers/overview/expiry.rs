//! Describes the time until a certificate or a credential expires.

use raftgate_model::Timestamp;

use crate::protocol::render::now;

const HOUR_MILLIS: u64 = 3_600_000;
pub(super) const DAY_MILLIS: u64 = 24 * HOUR_MILLIS;
pub(super) const CERTIFICATE_WARNING_DAYS: u64 = 14;

/// Returns true if `expiry` has passed or is less than `days` away.
pub(super) fn is_near(expiry: Timestamp, days: u64) -> bool {
    expiry < now().plus_millis(days * DAY_MILLIS)
}

/// Describes an expiry, as in `expires in 9 days`.
pub(super) fn expiry_phrase(expiry: Timestamp) -> String {
    match expiry.0.checked_sub(now().0).map(|left| left / HOUR_MILLIS) {
        None => "has expired".to_owned(),
        Some(0..2) => "expires within 2 hours".to_owned(),
        Some(hours @ 2..48) => format!("expires in {hours} hours"),
        Some(hours) => format!("expires in {} days", hours / 24),
    }
}
