//! Flood protection for HTTP/2 client connections.
//!
//! h2 processes frames without payload (SETTINGS, PING, PRIORITY, WINDOW_UPDATE, RST_STREAM, acknowledgements, unknown types,
//! empty DATA) without a limit, and delays other connections while it does (CVE-2019-9512, CVE-2019-9515). Each connection
//! therefore has a budget for them. Frames with payload, in either direction, and time refill it, so that gRPC's bandwidth
//! probes, small window updates and keepalive PINGs never use it up.
//!
//! Requests that the client cancels right away have their own budget, because each costs a backend work and possibly a connection
//! (CVE-2023-44487, "rapid reset").

use std::time::Instant;

/// Frames that may come before anything else does.
const BUDGET_MAX: u64 = 10_000;
/// Frames that may come with each that carries something, and each second; of WINDOW_UPDATE alone Envoy allows as many for a frame of DATA.
const REFILL: u64 = 10;
/// Bytes of an answer for which one more may come: a client may give its window back in small pieces.
const BYTES_A_FRAME: usize = 512;

/// Requests that may be given up almost at once before any is answered, as with Envoy. With each frame of an answer there may be one more, and
/// each second [`REFILL`].
const GIVEN_UP_MAX: u64 = 500;

/// How many more a client may send.
#[derive(Debug)]
pub(super) struct FloodLimit {
    left: u64,
    /// How many more requests it may give up.
    requests_left: u64,
    /// When time was counted last.
    counted: Instant,
}

impl FloodLimit {
    pub(super) fn new(now: Instant) -> FloodLimit {
        FloodLimit {
            left: BUDGET_MAX,
            requests_left: GIVEN_UP_MAX,
            counted: now,
        }
    }

    /// Time passed.
    pub(super) fn count_time(&mut self, now: Instant) {
        let seconds = now.saturating_duration_since(self.counted).as_secs();
        if seconds > 0 {
            self.counted = now;
            self.earn(seconds.saturating_mul(REFILL));
            self.earn_requests(seconds.saturating_mul(REFILL));
        }
    }

    /// A frame from the client that carries something.
    pub(super) fn note_received(&mut self) {
        self.earn(REFILL);
    }

    /// So many frames of answers went out, with so many bytes.
    pub(super) fn note_sent(&mut self, frames: usize, bytes: usize) {
        self.earn(frames as u64 * REFILL + (bytes / BYTES_A_FRAME) as u64);
        self.earn_requests(frames as u64);
    }

    /// A frame from the client that carries nothing.
    pub(super) fn spend(&mut self) {
        self.left = self.left.saturating_sub(1);
    }

    /// So many requests were given up almost at once.
    pub(super) fn note_given_up(&mut self, requests: u64) {
        self.requests_left = self.requests_left.saturating_sub(requests);
    }

    /// Whether it sent too many. That stays so.
    pub(super) fn is_exhausted(&self) -> bool {
        self.left == 0 || self.requests_left == 0
    }

    fn earn_requests(&mut self, requests: u64) {
        if !self.is_exhausted() {
            self.requests_left = self
                .requests_left
                .saturating_add(requests)
                .min(GIVEN_UP_MAX);
        }
    }

    fn earn(&mut self, frames: u64) {
        if !self.is_exhausted() {
            self.left = self.left.saturating_add(frames).min(BUDGET_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn after(spent: u64) -> FloodLimit {
        let mut calm = FloodLimit::new(Instant::now());
        (0..spent).for_each(|_| calm.spend());
        calm
    }

    #[test]
    fn what_carries_something_pays_for_what_does_not() {
        let mut calm = after(BUDGET_MAX - 1);
        for _ in 0..BUDGET_MAX {
            calm.note_received();
            (0..REFILL).for_each(|_| calm.spend());
        }
        assert!(!calm.is_exhausted());
        calm.note_sent(1, 16_384);
        (0..REFILL + 32).for_each(|_| calm.spend());
        assert!(!calm.is_exhausted());
        calm.spend();
        calm.note_received();
        assert!(calm.is_exhausted());
    }

    #[test]
    fn so_many_requests_may_be_given_up() {
        let mut calm = after(0);
        for _ in 0..GIVEN_UP_MAX {
            calm.note_given_up(1);
            calm.note_sent(1, 0);
        }
        calm.note_given_up(GIVEN_UP_MAX - 1);
        assert!(!calm.is_exhausted());
        calm.count_time(calm.counted + Duration::from_secs(1));
        calm.note_given_up(REFILL);
        assert!(!calm.is_exhausted());
        calm.note_given_up(1);
        calm.note_sent(9, 0);
        assert!(calm.is_exhausted());
    }

    #[test]
    fn so_does_time() {
        let mut calm = after(BUDGET_MAX - 1);
        let start = calm.counted;
        for tenth in 1..=100 {
            calm.count_time(start + Duration::from_millis(tenth * 100));
        }
        (0..10 * REFILL).for_each(|_| calm.spend());
        assert!(!calm.is_exhausted());
        calm.spend();
        calm.count_time(start + Duration::from_secs(1000));
        assert!(calm.is_exhausted());
        // No more than at the beginning.
        let mut rested = after(0);
        rested.count_time(start + Duration::from_secs(1_000_000));
        assert_eq!(rested.left, BUDGET_MAX);
    }
}
