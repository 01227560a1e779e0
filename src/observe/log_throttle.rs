//! Throttles repeated log lines.
//!
//! An unreachable or misconfigured peer causes the same event many times a second. The first event is logged immediately, later
//! ones once a minute with their count. Metrics count every event.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Filter};

/// Between two lines about the same.
const TELL_INTERVAL: Duration = Duration::from_secs(60);
/// Different things that are known at one time. Some of them are named by whoever is on the other side of a connection.
const KNOWN_MAX: usize = 256;

/// When each thing was told last.
#[derive(Debug)]
pub struct LogThrottle<K> {
    known: Mutex<HashMap<K, LastLogged>>,
}

#[derive(Debug)]
struct LastLogged {
    at: Instant,
    /// How often it happened since.
    untold: u64,
}

impl<K> Default for LogThrottle<K> {
    fn default() -> LogThrottle<K> {
        LogThrottle {
            known: Mutex::default(),
        }
    }
}

impl<K: Eq + Hash> LogThrottle<K> {
    fn known(&self) -> MutexGuard<'_, HashMap<K, LastLogged>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `what` happened at `now`. Where it is to be told: how often it happened since it was told last.
    pub fn note(&self, what: K, now: Instant) -> Option<u64> {
        let mut known = self.known();
        if let Some(told) = known.get_mut(&what) {
            told.untold += 1;
            if now.saturating_duration_since(told.at) < TELL_INTERVAL {
                return None;
            }
            let count = std::mem::take(&mut told.untold);
            told.at = now;
            return Some(count);
        }
        if known.len() >= KNOWN_MAX {
            known.retain(|_, told| now.saturating_duration_since(told.at) < TELL_INTERVAL);
        }
        // Where so many things happen at once, one more is not told.
        let has_room = known.len() < KNOWN_MAX;
        has_room.then(|| {
            known.insert(what, LastLogged { at: now, untold: 0 });
            1
        })
    }

    /// `what` is over; true where it had been told. The next time it is news again.
    pub fn end(&self, what: &K) -> bool {
        self.known().remove(what).is_some()
    }
}

/// Lets each warning of the libraries for Raft and HTTP/2 pass once a minute: the one warns at every heartbeat of a peer that is away, the other at
/// every connection that resets too much.
#[derive(Debug, Default)]
pub(super) struct LibraryWarnings {
    told: LogThrottle<Identifier>,
}

impl LibraryWarnings {
    fn is_meant(metadata: &Metadata<'_>) -> bool {
        let level = *metadata.level();
        let is_of_library = ["openraft", "h2::"]
            .iter()
            .any(|library| metadata.target().starts_with(library));
        is_of_library && level == tracing::Level::WARN
    }
}

impl<S: Subscriber> Filter<S> for LibraryWarnings {
    fn enabled(&self, _metadata: &Metadata<'_>, _context: &Context<'_, S>) -> bool {
        true
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if LibraryWarnings::is_meant(metadata) {
            Interest::sometimes()
        } else {
            Interest::always()
        }
    }

    fn event_enabled(&self, event: &Event<'_>, _context: &Context<'_, S>) -> bool {
        let metadata = event.metadata();
        !LibraryWarnings::is_meant(metadata)
            || self
                .told
                .note(metadata.callsite(), Instant::now())
                .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_is_told_and_then_one_a_minute_with_how_many() {
        let refrain = LogThrottle::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(refrain.note("away", at(0)), Some(1));
        assert!((1..60).all(|second| refrain.note("away", at(second)).is_none()));
        assert_eq!(
            refrain.note("other", at(30)),
            Some(1),
            "one thing does not hide another"
        );
        assert_eq!(refrain.note("away", at(60)), Some(60));
        assert_eq!(refrain.note("away", at(61)), None);
        assert!(refrain.end(&"away"));
        assert!(!refrain.end(&"away"));
        assert_eq!(refrain.note("away", at(62)), Some(1), "news again");
    }

    #[test]
    fn what_is_known_is_bounded() {
        let refrain = LogThrottle::default();
        let start = Instant::now();
        let told = (0..10 * KNOWN_MAX)
            .filter(|&number| refrain.note(number, start).is_some())
            .count();
        assert_eq!((told, refrain.known().len()), (KNOWN_MAX, KNOWN_MAX));
        assert_eq!(
            refrain.note(usize::MAX, start + TELL_INTERVAL),
            Some(1),
            "room again"
        );
    }
}
