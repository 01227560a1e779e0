//! What a connection, or a stream, may take its time for: looked at by the worker's clock.

use std::time::{Duration, Instant};

use super::{ClientConnection, Phase, Protocol, REST_AFTER};
use crate::upstream::BodyState;

/// How long a connection may be idle while others may be waiting for its place.
const IDLE_WHILE_FULL: Duration = Duration::from_secs(60);

/// How long a connection may be idle that has been so for `idle_for`.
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

impl ClientConnection {
    /// Closes what is over its time. An exchange that stands still is told first, so that it can still answer, and closed after that;
    /// an idle connection of HTTP/2 is told to leave first.
    pub(in super::super) fn check_deadlines(&self, now: Instant) {
        if self
            .progress
            .borrow()
            .as_ref()
            .is_some_and(|progress| progress.has_moved())
        {
            self.since.set(now);
        }
        if self.is_too_slow(now) {
            self.worker().metrics.slow_clients.inc();
            // Once the answer has begun, there is no other way to say so.
            return if self.is_answered.get() {
                self.close()
            } else {
                self.give_up(now)
            };
        }
        let still_for = now.saturating_duration_since(self.since.get());
        if self.phase.get() == Phase::Idle
            && still_for >= REST_AFTER
            && !self.is_to_rest.replace(true)
        {
            self.worker().note_rest(now);
            self.wake();
        }
        let options = &self.listener().options;
        if self.block_since.get().is_some_and(|since| {
            now.saturating_duration_since(since) >= options.header_read_timeout
        }) {
            return self.end_for("header_read_timeout");
        }
        let limit = match self.phase.get() {
            Phase::Idle => idle_limit(options.idle_timeout, still_for, || {
                self.listener().is_full()
            }),
            Phase::Head => options.header_read_timeout,
            // Its streams have deadlines of their own.
            Phase::Exchange if self.streams.get() > 0 => return,
            Phase::Exchange => options.stream_idle_timeout,
            Phase::Ending => return,
        };
        if still_for < limit {
            return;
        }
        match self.phase.get() {
            Phase::Exchange => self.give_up(now),
            Phase::Head => self.end_for("header_read_timeout"),
            Phase::Idle if self.is_leaving.get() => self.close(),
            Phase::Idle if self.protocol.get() == Protocol::Http2 => {
                self.count_end("idle_timeout");
                self.leave();
            }
            Phase::Idle => self.end_for("idle_timeout"),
            Phase::Ending => {}
        }
    }

    /// Ends the connection for a limit.
    fn end_for(&self, reason: &str) {
        self.count_end(reason);
        self.close();
    }

    fn count_end(&self, reason: &str) {
        self.worker()
            .metrics
            .connections_ended
            .with_label_values(&[reason])
            .inc();
    }

    /// Whether a part of a head came, and the rest not in time.
    pub(super) fn is_head_late(&self) -> bool {
        let waited = self
            .worker()
            .now()
            .saturating_duration_since(self.since.get());
        self.phase.get() == Phase::Head && waited >= self.listener().options.header_read_timeout
    }

    /// Lets the exchange answer that it stood still, and ends it the second time, or where the answer has begun.
    fn give_up(&self, now: Instant) {
        if self.is_stalled.replace(true) || self.is_answered.get() {
            return self.end_for("stream_idle_timeout");
        }
        self.since.set(now);
        self.wake();
    }

    /// Whether the client of the present exchange is under the least rate.
    fn is_too_slow(&self, now: Instant) -> bool {
        let Some(pace) = &self.pace else { return false };
        let progress = self.progress.borrow();
        let sent = progress
            .as_ref()
            .map_or(0, |progress| progress.take_bytes());
        let is_to_send = progress
            .as_ref()
            .is_some_and(|progress| progress.state() == BodyState::Awaited);
        pace.is_too_slow(sent, is_to_send, now) && self.phase.get() == Phase::Exchange
    }

    /// Whether the client is in the middle of a header block of HTTP/2, and whether it came to the end of anything in this read.
    pub(super) fn note_block(&self, is_open: bool, has_ended: bool) {
        match (is_open, self.block_since.get()) {
            (true, since) if since.is_none() || has_ended => {
                self.block_since.set(Some(self.worker().now()))
            }
            (false, Some(_)) => self.block_since.set(None),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_make_room_where_there_is_none() {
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
