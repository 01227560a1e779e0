//! Learns the limit of a service with `capacity: {}` from the sums of all nodes.
//!
//! There is no limit until the backend shows a queue (`evidence`). A backend that slows down can look the same, so an
//! experiment follows (`limiter`): the time of a backend with a queue falls with its open requests, and its throughput
//! does not. If the time does not fall, or if requests no longer wait, the limit is lifted.

mod evidence;
mod limiter;
mod period;

use std::time::{Duration, Instant};

use raftgate_base::pb::peer::PlaceProgress;

use self::evidence::History;
use self::limiter::Limiter;
use self::period::Period;
use crate::lease::SAMPLING;

/// The time for which leaving clients cause no further experiment, after one has found no queue. It doubles each time.
const DISTRUST_MIN: Duration = Duration::from_secs(1);
const DISTRUST_MAX: Duration = Duration::from_secs(600);

/// The controller of one service.
#[derive(Debug)]
pub(crate) struct Learner {
    /// The events since `stepped_at`.
    sample: Period,
    stepped_at: Instant,
    history: History,
    limiter: Option<Limiter>,
    distrust: Duration,
    distrusted_until: Instant,
}

impl Learner {
    /// Creates a learner, which continues with the `limit` of a former arbiter if there is one.
    pub(crate) fn new(limit: Option<u32>, now: Instant) -> Learner {
        Learner {
            sample: Period::default(),
            stepped_at: now,
            history: History::default(),
            limiter: limit.map(Limiter::resuming),
            distrust: Duration::ZERO,
            distrusted_until: now,
        }
    }

    /// Adds the events of one node's report.
    pub(crate) fn add(&mut self, events: &PlaceProgress) {
        self.sample += Period {
            completed: events.completed.into(),
            time: events.seconds,
            log_time: events.log_seconds,
            log_squares: events.log_squares,
            left: events.left_backend.into(),
            ..Period::default()
        };
    }

    /// Accepts the numbers of open and waiting requests of all nodes, and returns the limit.
    pub(crate) fn step(&mut self, open: u32, waiting: u32, now: Instant) -> Option<u32> {
        let elapsed = now.saturating_duration_since(self.stepped_at);
        if elapsed >= SAMPLING / 2 {
            self.stepped_at = now;
            let seconds = elapsed.as_secs_f64();
            let sample = Period {
                seconds,
                binding_seconds: if waiting > 0 { seconds } else { 0.0 },
                open_seconds: seconds * f64::from(open),
                open: open.into(),
                ..std::mem::take(&mut self.sample)
            };
            self.follow(sample, now);
        }
        self.limiter.as_ref().map(Limiter::limit)
    }

    fn follow(&mut self, sample: Period, now: Instant) {
        let Some(limiter) = &mut self.limiter else {
            let suspicion = self.history.add(sample, now >= self.distrusted_until);
            self.limiter = suspicion.map(Limiter::testing);
            return;
        };
        if !limiter.add(sample) {
            let is_repeated = !limiter.is_confirmed() && now < self.distrusted_until + DISTRUST_MAX;
            self.distrust = if is_repeated {
                (2 * self.distrust).clamp(DISTRUST_MIN, DISTRUST_MAX)
            } else {
                Duration::ZERO
            };
            self.distrusted_until = now + self.distrust;
            self.limiter = None;
            self.history = History::default();
        }
    }
}
