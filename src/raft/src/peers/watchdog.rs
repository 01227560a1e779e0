//! Ends a connection on which nothing arrives, although it has sent a ping.
//!
//! hyper's timeout for pings is fixed for the life of a connection, so it gets the longest one, and
//! this module acts earlier.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::store::delay::ROUND_TRIP_MAX;

/// The longest timeout for a ping, which may wait several round trips for TCP's congestion window.
pub(crate) const PING_TIMEOUT_MAX: Duration = ROUND_TRIP_MAX.saturating_mul(3);

/// The timer of one connection.
pub(crate) struct Watchdog {
    interval: Duration,
    timeout: Box<dyn Fn() -> Duration + Send>,
    timer: Pin<Box<Sleep>>,
    /// Whether the timer runs for the response to a ping.
    awaits_response: bool,
}

impl Watchdog {
    /// Watches a connection that sends a ping after each `interval` of silence, even while it is
    /// idle.
    pub(crate) fn new(
        interval: Duration,
        timeout: impl Fn() -> Duration + Send + 'static,
    ) -> Watchdog {
        Watchdog {
            interval,
            timeout: Box::new(timeout),
            timer: Box::pin(sleep(interval)),
            awaits_response: false,
        }
    }

    /// Records that bytes have arrived.
    pub(super) fn note_read(&mut self) {
        self.awaits_response = false;
        self.timer.as_mut().reset(Instant::now() + self.interval);
    }

    /// Returns true if a ping is overdue. Otherwise, the task is woken for the next check.
    pub(super) fn has_expired(&mut self, context: &mut Context<'_>) -> bool {
        while self.timer.as_mut().poll(context).is_ready() {
            if self.awaits_response {
                return true;
            }
            // The timeout begins only now, because a pause of this process also delays the ping.
            self.awaits_response = true;
            self.timer.as_mut().reset(Instant::now() + (self.timeout)());
        }
        false
    }
}
