//! Decides whether a queue serves its newest request first.
//!
//! If a queue is longer than the clients' patience, its oldest request belongs to a client that is about to leave.
//! A few impatient clients must not reverse the order, because the oldest requests of the others would then starve.

use std::time::{Duration, Instant};

use raftgate_base::pb::peer::PlaceProgress;

/// The time for which a queue must have stood.
const STANDING: Duration = Duration::from_secs(1);
/// The part of the average that survives each event.
const MEMORY: f64 = 15.0 / 16.0;
/// The shares of leaving clients at which the order is reversed, and at which it is restored.
const REVERSED_FROM: f64 = 0.1;
const RESTORED_BELOW: f64 = 0.04;
/// The share below which a past overload costs no further work.
const FORGOTTEN_BELOW: f64 = 1e-4;
/// The weight of a request that the gateway sheds. It has wasted none of the backend's time.
const SHED_WEIGHT: f64 = 0.2;

/// The recent fate of a queue's requests.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// A moving average of the share of requests whose client has left.
    leaving: f64,
    standing_since: Option<Instant>,
    is_newest_first: bool,
}

impl Departures {
    #[inline]
    pub(crate) fn note(&mut self, events: &PlaceProgress) {
        if self.leaving > 0.0 || events.left_queue | events.left_backend | events.shed != 0 {
            self.average(events);
        }
    }

    fn average(&mut self, events: &PlaceProgress) {
        let left = f64::from(events.left_queue) + f64::from(events.left_backend);
        let count = left + f64::from(events.shed) + f64::from(events.admitted);
        if count > 0.0 {
            let share = (left + SHED_WEIGHT * f64::from(events.shed)) / count;
            let leaving = share + (self.leaving - share) * MEMORY.powf(count);
            self.leaving = if leaving < FORGOTTEN_BELOW {
                0.0
            } else {
                leaving
            };
        }
    }

    /// Records whether requests are waiting, and returns true if the newest goes first.
    #[inline]
    pub(crate) fn update(&mut self, has_waiting: bool, now: Instant) -> bool {
        self.standing_since = has_waiting.then(|| self.standing_since.unwrap_or(now));
        let has_stood = self
            .standing_since
            .is_some_and(|since| now >= since + STANDING);
        let threshold = if self.is_newest_first {
            RESTORED_BELOW
        } else {
            REVERSED_FROM
        };
        self.is_newest_first = has_stood && self.leaving >= threshold;
        self.is_newest_first
    }
}
