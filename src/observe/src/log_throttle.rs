//! Throttles repeated log lines.
//!
//! An unreachable or misconfigured peer causes the same event many times a second. The first
//! occurrence is logged immediately, and later occurrences are logged once a minute with a count.
//! Metrics still count every occurrence.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tracing::callsite::Identifier;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Filter};

/// The minimum time between two lines about the same event.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of tracked events. The limit is needed because remote peers control some
/// keys.
const TRACKED_MAX: usize = 256;

/// Tracks when each kind of event was last logged.
#[derive(Debug)]
pub struct LogThrottle<K> {
    tracked: Mutex<HashMap<K, LastLogged>>,
}

#[derive(Debug)]
struct LastLogged {
    at: Instant,
    /// The number of occurrences since the event was last logged.
    suppressed: u64,
}

impl<K> Default for LogThrottle<K> {
    fn default() -> LogThrottle<K> {
        LogThrottle {
            tracked: Mutex::default(),
        }
    }
}

impl<K: Eq + Hash> LogThrottle<K> {
    fn tracked(&self) -> MutexGuard<'_, HashMap<K, LastLogged>> {
        self.tracked.lock()
    }

    /// Records that the event `key` occurred at `now`. If the event should be logged, returns the
    /// number of occurrences since it was last logged.
    pub fn note(&self, key: K, now: Instant) -> Option<u64> {
        let mut tracked = self.tracked();
        if let Some(last) = tracked.get_mut(&key) {
            last.suppressed += 1;
            if now.saturating_duration_since(last.at) < LOG_INTERVAL {
                return None;
            }
            let count = std::mem::take(&mut last.suppressed);
            last.at = now;
            return Some(count);
        }
        if tracked.len() >= TRACKED_MAX {
            tracked.retain(|_, last| now.saturating_duration_since(last.at) < LOG_INTERVAL);
        }
        // If the table is still full, the new event is not logged.
        let has_room = tracked.len() < TRACKED_MAX;
        has_room.then(|| {
            tracked.insert(
                key,
                LastLogged {
                    at: now,
                    suppressed: 0,
                },
            );
            1
        })
    }

    /// Returns true if the event `key` is tracked, or could be added at `now`.
    pub fn has_room(&self, key: &K, now: Instant) -> bool {
        let tracked = self.tracked();
        let is_old = |last: &LastLogged| now.saturating_duration_since(last.at) >= LOG_INTERVAL;
        tracked.len() < TRACKED_MAX || tracked.contains_key(key) || tracked.values().any(is_old)
    }

    /// Forgets the event `key`, so that its next occurrence is logged immediately. Returns true if
    /// it had been logged.
    pub fn end(&self, key: &K) -> bool {
        self.tracked().remove(key).is_some()
    }
}

/// A filter that lets each warning from the Raft and HTTP/2 libraries through once a minute. The
/// Raft library warns on every append to an unreachable peer, and the HTTP/2 library warns on
/// every connection that resets too many streams.
#[derive(Debug, Default)]
pub(super) struct LibraryWarnings {
    throttle: LogThrottle<Identifier>,
}

impl LibraryWarnings {
    /// Returns true for the warnings that are never logged, because most heartbeats to learners are
    /// skipped on purpose. An unreachable peer has its own warning.
    fn is_about_a_heartbeat(metadata: &Metadata<'_>) -> bool {
        LibraryWarnings::applies_to(metadata) && metadata.target().ends_with("heartbeat::worker")
    }

    fn applies_to(metadata: &Metadata<'_>) -> bool {
        let level = *metadata.level();
        let is_of_library = ["openraft", "h2::"]
            .iter()
            .any(|library| metadata.target().starts_with(library));
        is_of_library && level == tracing::Level::WARN
    }
}

impl<S: Subscriber> Filter<S> for LibraryWarnings {
    fn enabled(&self, metadata: &Metadata<'_>, _context: &Context<'_, S>) -> bool {
        !LibraryWarnings::is_about_a_heartbeat(metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if LibraryWarnings::is_about_a_heartbeat(metadata) {
            Interest::never()
        } else if LibraryWarnings::applies_to(metadata) {
            Interest::sometimes()
        } else {
            Interest::always()
        }
    }

    fn event_enabled(&self, event: &Event<'_>, _context: &Context<'_, S>) -> bool {
        let metadata = event.metadata();
        !LibraryWarnings::applies_to(metadata)
            || self
                .throttle
                .note(metadata.callsite(), Instant::now())
                .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_logged_and_then_one_per_minute_with_a_count() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(throttle.note("away", at(0)), Some(1));
        assert!((1..60).all(|second| throttle.note("away", at(second)).is_none()));
        assert_eq!(
            throttle.note("other", at(30)),
            Some(1),
            "one event does not suppress another"
        );
        assert_eq!(throttle.note("away", at(60)), Some(60));
        assert_eq!(throttle.note("away", at(61)), None);
        assert!(throttle.end(&"away"));
        assert!(!throttle.end(&"away"));
        assert_eq!(
            throttle.note("away", at(62)),
            Some(1),
            "logged immediately after it ended"
        );
    }

    #[test]
    fn the_number_of_tracked_events_is_bounded() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        let logged = (0..10 * TRACKED_MAX)
            .filter(|&number| throttle.note(number, start).is_some())
            .count();
        assert_eq!(
            (logged, throttle.tracked().len()),
            (TRACKED_MAX, TRACKED_MAX)
        );
        assert_eq!(
            throttle.note(usize::MAX, start + LOG_INTERVAL),
            Some(1),
            "room again"
        );
    }
}
