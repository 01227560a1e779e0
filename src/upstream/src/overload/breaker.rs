//! A circuit breaker. If too many requests to a service fail, it stops all requests for a while,
//! and then lets a few probes test whether the service has recovered.

use std::time::{Duration, Instant};

use raftgate_base::backoff::Backoff;
use raftgate_model::spec::BreakerPolicy;

/// The maximum time that the breaker stays open.
const OPEN_MAX: Duration = Duration::from_secs(60);
/// The number of buckets in the sliding window. The oldest bucket expires as a whole.
const PARTS: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Breaker {
    state: State,
    /// The number of times that the breaker opened since it was last closed.
    openings: u32,
}

#[derive(Debug)]
enum State {
    /// Requests are sent.
    Closed(Outcomes),
    /// No requests are sent until the given time.
    Open(Instant),
    /// A few requests are sent as probes.
    HalfOpen {
        in_progress: u32,
        /// The probes whose response has begun.
        streaming: u32,
        succeeded: u32,
        /// The time at which unfinished probes release their slots.
        renew_at: Instant,
    },
}

impl Default for State {
    fn default() -> State {
        State::Closed(Outcomes::default())
    }
}

/// The counts of finished and failed requests in each bucket of the window.
#[derive(Debug, Default)]
struct Outcomes {
    parts: [(u32, u32); PARTS],
    /// The start time of the current bucket, which is at index 0.
    began: Option<Instant>,
}

impl Outcomes {
    /// Counts an outcome. Returns the total and failed request counts for the window.
    fn add(&mut self, is_failure: bool, window: Duration, now: Instant) -> (u64, u64) {
        let part = window / PARTS as u32;
        let began = *self.began.get_or_insert(now);
        let over = now.saturating_duration_since(began).as_nanos() / part.as_nanos().max(1);
        let over = usize::try_from(over).unwrap_or(PARTS).min(PARTS);
        if over > 0 {
            self.parts.rotate_right(over % PARTS);
            self.parts[..over].fill((0, 0));
            self.began = Some(now);
        }
        let (all, failed) = &mut self.parts[0];
        *all = all.saturating_add(1);
        *failed = failed.saturating_add(u32::from(is_failure));
        self.parts.iter().fold((0, 0), |(all, failed), part| {
            (all + u64::from(part.0), failed + u64::from(part.1))
        })
    }
}

impl Breaker {
    /// Returns true if a request may be sent. The caller must then report its outcome or call
    /// [`forget`](Breaker::forget).
    pub(super) fn admits(&mut self, policy: &BreakerPolicy, now: Instant) -> bool {
        if let State::Open(until) = self.state
            && now >= until
        {
            self.state = State::HalfOpen {
                in_progress: 0,
                streaming: 0,
                succeeded: 0,
                renew_at: now + policy.open_for,
            };
        }
        // A client controls how long its upload or stream lasts, so it must not be able to block
        // other probes.
        if let State::HalfOpen {
            in_progress,
            streaming,
            succeeded,
            renew_at,
        } = self.state
            && now >= renew_at
        {
            let succeeded = succeeded + streaming.min(in_progress);
            self.state = State::HalfOpen {
                in_progress: 0,
                streaming: 0,
                succeeded,
                renew_at: now + policy.open_for,
            };
            if succeeded >= policy.probes {
                *self = Breaker::default();
            }
        }
        match &mut self.state {
            State::Closed(_) => true,
            State::Open(_) => false,
            State::HalfOpen {
                in_progress,
                succeeded,
                ..
            } => {
                let has_room = *in_progress + *succeeded < policy.probes;
                *in_progress += u32::from(has_room);
                has_room
            }
        }
    }

    /// Records the outcome of a request.
    pub(super) fn note_outcome(&mut self, policy: &BreakerPolicy, is_failure: bool, now: Instant) {
        match &mut self.state {
            State::Closed(outcomes) => {
                let (all, failed) = outcomes.add(is_failure, policy.window, now);
                if is_failure
                    && all >= u64::from(policy.min_requests)
                    && failed * 100 >= all * u64::from(policy.error_percent)
                {
                    self.open(policy, now);
                }
            }
            // The request started before the breaker opened.
            State::Open(_) => {}
            State::HalfOpen { .. } if is_failure => self.open(policy, now),
            State::HalfOpen {
                in_progress,
                streaming,
                succeeded,
                ..
            } => {
                *streaming = streaming.saturating_sub(1);
                *in_progress = in_progress.saturating_sub(1);
                *succeeded += 1;
                if *succeeded >= policy.probes {
                    *self = Breaker::default();
                }
            }
        }
    }

    /// Notes that a response has begun. A probe that keeps streaming counts as a success.
    pub(super) fn note_headers(&mut self) {
        if let State::HalfOpen { streaming, .. } = &mut self.state {
            *streaming = streaming.saturating_add(1);
        }
    }

    /// Records that a request ended without a known outcome.
    pub(super) fn forget(&mut self) {
        if let State::HalfOpen { in_progress, .. } = &mut self.state {
            *in_progress = in_progress.saturating_sub(1);
        }
    }

    /// Returns the time at which requests resume, if the breaker is open.
    pub(super) fn open_until(&self) -> Option<Instant> {
        if let State::Open(until) = self.state {
            Some(until)
        } else {
            None
        }
    }

    fn open(&mut self, policy: &BreakerPolicy, now: Instant) {
        let time = Backoff::new(policy.open_for, OPEN_MAX).delay(self.openings);
        self.openings = self.openings.saturating_add(1);
        self.state = State::Open(now + time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: BreakerPolicy = BreakerPolicy {
        error_percent: 50,
        window: Duration::from_secs(10),
        min_requests: 20,
        open_for: Duration::from_secs(5),
        probes: 3,
    };

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Sends up to `count` requests in sequence, and returns the number admitted.
    fn send(breaker: &mut Breaker, count: usize, is_failure: bool, now: Instant) -> usize {
        let admitted = (0..count).take_while(|_| {
            let is_admitted = breaker.admits(&POLICY, now);
            if is_admitted {
                breaker.note_outcome(&POLICY, is_failure, now);
            }
            is_admitted
        });
        admitted.count()
    }

    #[test]
    fn it_opens_by_the_share_of_errors_in_the_window() {
        let mut breaker = Breaker::default();
        let start = raftgate_base::time::now();
        assert_eq!(
            send(&mut breaker, 19, true, start),
            19,
            "too few to say anything"
        );
        assert_eq!(
            send(&mut breaker, 9, true, start + seconds(20)),
            9,
            "the first are forgotten"
        );
        assert_eq!(send(&mut breaker, 20, false, start + seconds(21)), 20);
        assert_eq!(
            send(&mut breaker, 99, true, start + seconds(22)),
            11,
            "half of 40 failed"
        );
        assert_eq!(breaker.open_until(), Some(start + seconds(27)));
    }

    #[test]
    fn probes_that_never_end_do_not_keep_others_out() {
        let mut breaker = Breaker::default();
        let start = raftgate_base::time::now();
        assert_eq!(send(&mut breaker, 99, true, start), 20);
        let admitted = |breaker: &mut Breaker, after| {
            (0..9)
                .filter(|_| breaker.admits(&POLICY, start + seconds(after)))
                .count()
        };
        assert_eq!(
            [5, 9, 10].map(|after| admitted(&mut breaker, after)),
            [3, 0, 3],
            "stalled uploads are replaced"
        );
        (0..3).for_each(|_| breaker.note_headers());
        assert_eq!(
            [14, 15].map(|after| admitted(&mut breaker, after)),
            [0, 9],
            "streams close the breaker"
        );
    }

    #[test]
    fn probes_close_it_or_open_it_for_twice_as_long() {
        let mut breaker = Breaker::default();
        let mut now = raftgate_base::time::now();
        assert_eq!(send(&mut breaker, 99, true, now), 20);
        for pause in [5, 10, 20, 40, 60, 60] {
            assert_eq!(
                send(
                    &mut breaker,
                    9,
                    false,
                    now + seconds(pause) - Duration::from_millis(1)
                ),
                0,
                "{pause}"
            );
            now += seconds(pause);
            assert_eq!(send(&mut breaker, 9, true, now), 1, "{pause}");
        }
        now += seconds(60);
        assert!(
            (0..3).all(|_| breaker.admits(&POLICY, now)) && !breaker.admits(&POLICY, now),
            "three at a time"
        );
        breaker.forget();
        assert!(
            breaker.admits(&POLICY, now),
            "a cancelled probe frees its place"
        );
        (0..3).for_each(|_| breaker.note_outcome(&POLICY, false, now));
        assert_eq!(
            send(&mut breaker, 19, true, now),
            19,
            "the breaker starts from scratch"
        );
    }
}
