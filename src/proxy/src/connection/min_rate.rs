//! Enforces a minimum transfer rate for clients (`body_rate_min`).
//!
//! A client that sends or reads one byte a minute is never idle, yet it ties up a backend
//! connection the whole time. The clock runs only while the gateway is waiting for the client, that
//! is, while the backend is ready for more request data or while response data is waiting to be
//! read. A stream on which neither side sends anything is not affected.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The rate check for the current exchange on a connection.
#[derive(Debug)]
pub(super) struct MinRate {
    /// The minimum rate in bytes per second.
    rate: u64,
    /// The number of bytes by which a client may fall behind.
    slack: u64,
    checked_at: Cell<Instant>,
    sent: Debt,
    taken: Debt,
    /// The size of the latest response chunk, which is counted before it is written.
    last_chunk: Cell<u64>,
    /// Whether response data is waiting for the client to read it.
    has_unread_response: Cell<bool>,
    is_exempt: Cell<bool>,
}

/// The number of bytes by which a transfer is behind the minimum rate.
#[derive(Debug, Default)]
struct Debt(Cell<u64>);

impl Debt {
    fn grow(&self, bytes: u64) {
        self.0.set(self.0.get().saturating_add(bytes));
    }

    fn pay(&self, bytes: u64) {
        self.0.set(self.0.get().saturating_sub(bytes));
    }
}

impl MinRate {
    /// Creates a check for `rate` bytes per second. A client may fall behind by up to `window`.
    pub(super) fn new(rate: u64, window: Duration, now: Instant) -> MinRate {
        MinRate {
            rate,
            slack: bytes_in(window, rate),
            checked_at: Cell::new(now),
            sent: Debt::default(),
            taken: Debt::default(),
            last_chunk: Cell::new(0),
            has_unread_response: Cell::new(false),
            is_exempt: Cell::new(false),
        }
    }

    /// Resets the state for a new exchange.
    pub(super) fn begin(&self) {
        self.clear_debts();
        self.last_chunk.set(0);
        self.has_unread_response.set(false);
        self.is_exempt.set(false);
    }

    /// Disables the check for the current exchange.
    pub(super) fn exempt(&self) {
        self.is_exempt.set(true);
    }

    /// Records that a response chunk was queued for writing.
    pub(super) fn note_response_chunk(&self, bytes: usize) {
        self.taken.pay(bytes as u64);
        self.last_chunk.set(bytes as u64);
        self.has_unread_response.set(true);
    }

    /// Records that the client has read all available response data.
    pub(super) fn note_awaiting_backend(&self) {
        self.has_unread_response.set(false);
    }

    /// Returns true if the client has fallen too far behind. `sent` is the number of request bytes
    /// received since the last call, and `is_clients_turn` is true if the gateway is waiting for
    /// more.
    pub(super) fn is_too_slow(&self, sent: u64, is_clients_turn: bool, now: Instant) -> bool {
        let due = bytes_in(
            now.saturating_duration_since(self.checked_at.replace(now)),
            self.rate,
        );
        if self.is_exempt.get() {
            return false;
        }
        self.sent.pay(sent);
        if is_clients_turn {
            self.sent.grow(due);
        }
        if self.has_unread_response.get() {
            self.taken.grow(due);
        }
        let is_too_slow = self.sent.0.get() > self.slack
            || self.taken.0.get() > self.slack.saturating_add(self.last_chunk.get());
        if is_too_slow {
            self.clear_debts();
        }
        is_too_slow
    }

    fn clear_debts(&self) {
        self.sent.0.set(0);
        self.taken.0.set(0);
    }
}

fn bytes_in(time: Duration, rate: u64) -> u64 {
    let bytes = time.as_millis().saturating_mul(u128::from(rate)) / 1000;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of seconds until the client is considered too slow, or `None` if that
    /// does not happen within ten minutes. `step` returns the number of bytes sent in each second.
    fn seconds(step: impl Fn(u64, &MinRate) -> (u64, bool)) -> Option<u64> {
        let start = raftgate_base::time::now();
        let min_rate = MinRate::new(1000, Duration::from_secs(10), start);
        (1..=600).find(|second| {
            let (sent, is_clients_turn) = step(*second, &min_rate);
            min_rate.is_too_slow(sent, is_clients_turn, start + Duration::from_secs(*second))
        })
    }

    #[test]
    fn time_counts_while_it_is_the_clients_turn() {
        // No data at all, then one byte per second.
        assert_eq!(seconds(|_, _| (0, true)), Some(11));
        assert_eq!(seconds(|_, _| (1, true)), Some(11));
        // Exactly the minimum rate, occasional bursts, and waiting for the backend.
        assert_eq!(seconds(|_, _| (1000, true)), None);
        assert_eq!(
            seconds(|second, _| (if second % 9 == 0 { 9000 } else { 0 }, true)),
            None
        );
        assert_eq!(seconds(|_, _| (0, false)), None);
        // An initial burst earns no credit for later.
        assert_eq!(
            seconds(|second, _| (if second == 1 { 1_000_000 } else { 0 }, true)),
            Some(11)
        );
    }

    #[test]
    fn a_response_must_be_read_at_the_minimum_rate() {
        let with_response = |bytes: usize, every: u64| {
            seconds(move |second, min_rate| {
                if second % every == 1 || every == 1 {
                    min_rate.note_response_chunk(bytes);
                }
                (0, false)
            })
        };
        // The client has 64 s plus the slack to read a 64 kB chunk before it must read the next
        // one.
        assert_eq!(with_response(64_000, 60), None);
        assert_eq!(with_response(64_000, 1000), Some(75));
        assert_eq!(with_response(1, 1), Some(11));
        // Time does not count while no response data is available.
        let silent = seconds(|second, min_rate| {
            if second == 1 {
                min_rate.note_response_chunk(1);
            }
            min_rate.note_awaiting_backend();
            (0, false)
        });
        assert_eq!(silent, None);
    }

    #[test]
    fn an_exempt_exchange_owes_nothing_and_the_next_does() {
        let start = raftgate_base::time::now();
        let min_rate = MinRate::new(1000, Duration::from_secs(1), start);
        min_rate.exempt();
        assert!(!min_rate.is_too_slow(0, true, start + Duration::from_secs(5)));
        min_rate.begin();
        assert!(!min_rate.is_too_slow(0, true, start + Duration::from_secs(6)));
        assert!(min_rate.is_too_slow(0, true, start + Duration::from_secs(7)));
    }
}
