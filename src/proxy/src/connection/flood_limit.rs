//! Flood protection for HTTP/2 and HTTP/3 client connections.
//!
//! h2 processes an unlimited number of frames without a payload (SETTINGS, PING, PRIORITY,
//! WINDOW_UPDATE, RST_STREAM, acknowledgements, unknown types, empty DATA), which delays other
//! connections (CVE-2019-9512, CVE-2019-9515). Each connection therefore has a budget for these
//! frames. The budget refills over time and whenever a frame with a payload is sent or received, so
//! gRPC's bandwidth probes, small window updates and keepalive PINGs never exhaust it.
//!
//! Requests that the client cancels immediately have a separate budget, because each one creates
//! work for a backend and may use up a connection (CVE-2023-44487, "rapid reset").

use std::time::Instant;

/// The initial and maximum budget for frames without a payload.
const BUDGET_MAX: u64 = 10_000;
/// The amount added to the budget every second and for each frame with a payload. Envoy allows the
/// same number of WINDOW_UPDATE frames per DATA frame.
const REFILL: u64 = 10;
/// The number of response bytes that add one frame to the budget. This allows for clients that
/// replenish their flow-control window in small increments.
const BYTES_PER_FRAME: usize = 512;

/// The initial and maximum budget for rapid resets, the same as in Envoy. The budget grows by one
/// per response frame and by [`REFILL`] per second.
const RAPID_RESETS_MAX: u64 = 500;

/// The remaining budgets of one connection.
#[derive(Debug)]
pub(super) struct FloodLimit {
    left: u64,
    /// The number of rapid resets that are still allowed.
    requests_left: u64,
    /// The time of the last periodic refill.
    refilled_at: Instant,
}

impl FloodLimit {
    pub(super) fn new(now: Instant) -> FloodLimit {
        FloodLimit {
            left: BUDGET_MAX,
            requests_left: RAPID_RESETS_MAX,
            refilled_at: now,
        }
    }

    /// Refills the budgets according to the elapsed time.
    pub(super) fn count_time(&mut self, now: Instant) {
        let seconds = now.saturating_duration_since(self.refilled_at).as_secs();
        if seconds > 0 {
            self.refilled_at = now;
            self.earn(seconds.saturating_mul(REFILL));
            self.earn_requests(seconds.saturating_mul(REFILL));
        }
    }

    /// Refills the frame budget after a frame with a payload is received.
    pub(super) fn note_received(&mut self) {
        self.earn(REFILL);
    }

    /// Refills the budgets according to the number of response frames and bytes sent.
    pub(super) fn note_sent(&mut self, frames: usize, bytes: usize) {
        self.earn(frames as u64 * REFILL + (bytes / BYTES_PER_FRAME) as u64);
        self.earn_requests(frames as u64);
    }

    /// Charges the budget for a received frame without a payload.
    pub(super) fn spend(&mut self) {
        self.left = self.left.saturating_sub(1);
    }

    /// Charges the rapid-reset budget for requests that the client reset right after sending them.
    pub(super) fn note_cancelled(&mut self, requests: u64) {
        self.requests_left = self.requests_left.saturating_sub(requests);
    }

    /// Returns true if either budget is exhausted. An exhausted budget is never refilled.
    pub(super) fn is_exhausted(&self) -> bool {
        self.left == 0 || self.requests_left == 0
    }

    fn earn_requests(&mut self, requests: u64) {
        if !self.is_exhausted() {
            self.requests_left = self
                .requests_left
                .saturating_add(requests)
                .min(RAPID_RESETS_MAX);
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
        let mut limit = FloodLimit::new(raftgate_base::time::now());
        (0..spent).for_each(|_| limit.spend());
        limit
    }

    #[test]
    fn frames_with_payload_refill_the_budget() {
        let mut limit = after(BUDGET_MAX - 1);
        for _ in 0..BUDGET_MAX {
            limit.note_received();
            (0..REFILL).for_each(|_| limit.spend());
        }
        assert!(!limit.is_exhausted());
        limit.note_sent(1, 16_384);
        (0..REFILL + 32).for_each(|_| limit.spend());
        assert!(!limit.is_exhausted());
        limit.spend();
        limit.note_received();
        assert!(limit.is_exhausted());
    }

    #[test]
    fn rapid_resets_are_limited() {
        let mut limit = after(0);
        for _ in 0..RAPID_RESETS_MAX {
            limit.note_cancelled(1);
            limit.note_sent(1, 0);
        }
        limit.note_cancelled(RAPID_RESETS_MAX - 1);
        assert!(!limit.is_exhausted());
        limit.count_time(limit.refilled_at + Duration::from_secs(1));
        limit.note_cancelled(REFILL);
        assert!(!limit.is_exhausted());
        limit.note_cancelled(1);
        limit.note_sent(9, 0);
        assert!(limit.is_exhausted());
    }

    #[test]
    fn time_refills_the_budget() {
        let mut limit = after(BUDGET_MAX - 1);
        let start = limit.refilled_at;
        for tenth in 1..=100 {
            limit.count_time(start + Duration::from_millis(tenth * 100));
        }
        (0..10 * REFILL).for_each(|_| limit.spend());
        assert!(!limit.is_exhausted());
        limit.spend();
        limit.count_time(start + Duration::from_secs(1000));
        assert!(limit.is_exhausted());
        // The budget never exceeds its initial value.
        let mut rested = after(0);
        rested.count_time(start + Duration::from_secs(1_000_000));
        assert_eq!(rested.left, BUDGET_MAX);
    }
}
