//! Connection and stream timeouts, which are checked on each worker tick.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use raftgate_upstream::BodyState;

use super::{Downstream, Phase, REST_AFTER};

/// The idle timeout while the listener is full and other clients may be waiting.
const IDLE_WHILE_FULL: Duration = Duration::from_secs(60);
/// The idle timeout of a connection with a wide window, while the budget for windows is scarce.
const IDLE_WITH_WINDOW: Duration = Duration::from_secs(5);

/// Returns the idle timeout for a connection that has been idle for `idle_for`.
fn idle_limit(
    idle_timeout: Duration,
    idle_for: Duration,
    is_full: impl FnOnce() -> bool,
) -> Duration {
    if idle_for >= IDLE_WHILE_FULL && is_full() {
        idle_timeout.min(IDLE_WHILE_FULL)
    } else {
        idle_timeout
    }
}

/// The guard of [`Downstream::keep_active`].
pub(crate) struct Active<'a>(&'a Downstream);

impl Drop for Active<'_> {
    fn drop(&mut self) {
        self.0.exchange.is_waiting.set(false);
    }
}

impl Downstream {
    /// Replaces the listener's `stream_idle_timeout` for the current exchange and its tunnel.
    pub(in super::super) fn set_idle_timeout(&self, timeout: Duration) {
        let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        self.exchange.idle_millis.set(NonZeroU32::new(millis));
    }

    /// Returns true if the exchange waits for its client to send or to read.
    pub(crate) fn is_clients_turn(&self) -> bool {
        let exchange = &self.exchange;
        let progress = exchange.progress.borrow();
        progress
            .as_ref()
            .is_some_and(|progress| progress.state() == BodyState::Awaited)
            || (exchange.has_response_started.get() && !exchange.awaits_source.get())
    }

    /// Returns true if the exchange waits in a service's queue.
    pub(crate) fn is_waiting(&self) -> bool {
        self.exchange.is_waiting.get()
    }

    /// Suspends the idle timeout until the result is dropped.
    pub(crate) fn keep_active(&self) -> Active<'_> {
        self.exchange.is_waiting.set(true);
        Active(self)
    }

    /// Closes the connection or stream if a timeout has expired.
    ///
    /// A stalled exchange is notified first, so that it can still send an error response. An idle
    /// HTTP/2 connection gets a GOAWAY first.
    pub(in super::super) fn check_deadlines(&self, now: Instant) {
        if self.exchange.is_waiting.get()
            || self
                .exchange
                .progress
                .borrow()
                .as_ref()
                .is_some_and(|progress| progress.has_moved())
        {
            self.since.set(now);
        }
        if self.since.get() >= self.timeout_start.get() {
            self.timeout_start.set(now);
        }
        if self.is_too_slow(now) {
            self.worker().metrics.slow_clients.inc();
            // Once the response has started, closing is the only way to report an error.
            return if self.exchange.has_response_started.get() {
                self.close()
            } else {
                self.stall_or_close(now)
            };
        }
        let inactive_for = now.saturating_duration_since(self.since.get());
        if self.phase.get() == Phase::Idle
            && inactive_for >= REST_AFTER
            && !self.http1.should_rest.replace(true)
        {
            self.worker().connections.note_rest(now);
            self.wake();
        }
        let options = &self.listener().options;
        if self.http2.block_since.get().is_some_and(|since| {
            now.saturating_duration_since(since) >= options.header_read_timeout
        }) {
            return self.end_for("header_read_timeout");
        }
        let is_window_needed =
            self.http2.has_wide_window.get() && self.worker().budgets.are_windows_scarce();
        let limit = match self.phase.get() {
            Phase::Idle if is_window_needed => options.idle_timeout.min(IDLE_WITH_WINDOW),
            Phase::Idle => idle_limit(options.idle_timeout, inactive_for, || {
                self.listener().is_full()
            }),
            Phase::Head => options.header_read_timeout,
            // Each stream has its own deadlines.
            Phase::Exchange if self.http2.streams.get() > 0 => return,
            Phase::Exchange => match self.exchange.idle_millis.get() {
                Some(millis) => Duration::from_millis(millis.get().into()),
                None => options.stream_idle_timeout,
            },
            Phase::Ending => return,
        };
        if now.saturating_duration_since(self.timeout_start.get()) < limit {
            return;
        }
        match self.phase.get() {
            Phase::Exchange => self.stall_or_close(now),
            Phase::Head => self.end_for("header_read_timeout"),
            Phase::Idle if self.http2.is_leaving.get() => self.close(),
            Phase::Idle if self.protocol.get().has_streams() => {
                self.count_end("idle_timeout");
                self.leave();
            }
            Phase::Idle => self.end_for("idle_timeout"),
            Phase::Ending => {}
        }
    }

    /// Closes the connection because it exceeded a limit, and counts the reason.
    pub(super) fn end_for(&self, reason: &str) {
        self.count_end(reason);
        self.close();
    }

    pub(super) fn count_end(&self, reason: &str) {
        self.worker()
            .metrics
            .connections_ended
            .with_label_values(&[reason])
            .inc();
    }

    /// Returns true if the request headers started to arrive but were not completed in time.
    pub(super) fn is_head_late(&self) -> bool {
        let waited = self
            .worker()
            .now()
            .saturating_duration_since(self.since.get());
        self.phase.get() == Phase::Head && waited >= self.listener().options.header_read_timeout
    }

    /// Marks the exchange as stalled, so that it sends an error response. Closes the connection
    /// instead if it was already marked or the response has started.
    fn stall_or_close(&self, now: Instant) {
        if self.is_stalled.replace(true) || self.exchange.has_response_started.get() {
            return self.end_for("stream_idle_timeout");
        }
        self.since.set(now);
        self.wake();
    }

    /// Returns true if the client in the current exchange is transferring data below the minimum
    /// rate.
    fn is_too_slow(&self, now: Instant) -> bool {
        let Some(min_rate) = &self.min_rate else {
            return false;
        };
        let progress = self.exchange.progress.borrow();
        let sent = progress
            .as_ref()
            .map_or(0, |progress| progress.take_bytes());
        let is_clients_turn = progress
            .as_ref()
            .is_some_and(|progress| progress.state() == BodyState::Awaited);
        min_rate.is_too_slow(sent, is_clients_turn, now) && self.phase.get() == Phase::Exchange
    }

    /// Updates the timer for HTTP/2 header blocks after a read. `is_open` is true within a block,
    /// and `has_ended` is true if the read completed a block or another frame.
    pub(super) fn note_block(&self, is_open: bool, has_ended: bool) {
        match (is_open, self.http2.block_since.get()) {
            (true, since) if since.is_none() || has_ended => {
                self.http2.block_since.set(Some(self.worker().now()))
            }
            (false, Some(_)) => self.http2.block_since.set(None),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_timeout_is_shorter_while_the_listener_is_full() {
        let long = Duration::from_secs(620);
        let short = Duration::from_secs(5);
        for (idle_timeout, idle_for, is_full, expected) in [
            (long, 59, true, long),
            (long, 60, false, long),
            (long, 60, true, IDLE_WHILE_FULL),
            (long, 619, true, IDLE_WHILE_FULL),
            (short, 60, true, short),
        ] {
            let found = idle_limit(idle_timeout, Duration::from_secs(idle_for), || is_full);
            assert_eq!(found, expected, "{idle_timeout:?} {idle_for} {is_full}");
        }
    }
}
