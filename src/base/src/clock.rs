//! The wall-clock time for everything that other nodes read or have written.
//!
//! It is the system's time, unless that differs from the time on which the voters last agreed. The
//! agreement is kept per process, like the clock that it corrects.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use raftgate_model::Timestamp;
use raftgate_model::clock::SKEW_MAX;

/// The milliseconds for which an agreement is used. An operator may correct an isolated node's clock.
const AGREEMENT_LIFETIME: u64 = 3_600_000;

static AGREEMENT: Agreement = Agreement::new();

/// Returns the time.
pub fn now() -> Timestamp {
    AGREEMENT.correct(Timestamp::of(crate::time::wall()), uptime())
}

/// Records the present time as a majority of the voters shows it.
pub fn agree(time: Timestamp) {
    AGREEMENT.record(time, uptime());
}

/// Returns true if a recent agreement confirms or corrects [`now`].
pub fn is_agreed() -> bool {
    AGREEMENT.is_valid(uptime())
}

fn uptime() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The last agreed time, in milliseconds relative to the monotonic clock.
struct Agreement {
    time_at_start: AtomicU64,
    valid_until: AtomicU64,
}

impl Agreement {
    const fn new() -> Agreement {
        Agreement {
            time_at_start: AtomicU64::new(0),
            valid_until: AtomicU64::new(0),
        }
    }

    fn record(&self, time: Timestamp, uptime: u64) {
        (self.time_at_start).store(time.0.wrapping_sub(uptime), Ordering::Relaxed);
        (self.valid_until).store(uptime.saturating_add(AGREEMENT_LIFETIME), Ordering::Release);
    }

    fn is_valid(&self, uptime: u64) -> bool {
        uptime < self.valid_until.load(Ordering::Acquire)
    }

    fn correct(&self, own: Timestamp, uptime: u64) -> Timestamp {
        let is_valid = self.is_valid(uptime);
        let agreed = (self.time_at_start.load(Ordering::Relaxed)).wrapping_add(uptime);
        match is_valid && agreed.abs_diff(own.0) > SKEW_MAX {
            true => Timestamp(agreed),
            false => own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_agreement_replaces_only_a_wrong_time() {
        let agreement = Agreement::new();
        let corrected = |own, uptime| agreement.correct(Timestamp(own), uptime).0;
        assert_eq!(corrected(900_000, 0), 900_000);
        agreement.record(Timestamp(100_000), 10);
        assert_eq!(corrected(103_000, 1_010), 103_000);
        assert_eq!(corrected(900_000, 1_010), 101_000);
        assert_eq!(corrected(7, 1_010), 101_000);
        assert_eq!(corrected(7, 10 + AGREEMENT_LIFETIME), 7);
    }
}
