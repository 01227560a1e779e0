//! Finds and keeps the limit of a backend that seems to have a queue.
//!
//! An experiment lowers the limit in steps, as long as the backend's time falls and its throughput does not. The last
//! step measures the time without a queue. The first step is small, because it delays the requests of a backend
//! that is merely slow. Between experiments, the limit follows the throughput.

use super::evidence::Suspicion;
use super::period::{Period, SECONDS_MIN};

/// The ratio of the limit to the requests that the backend serves at a time.
const HEADROOM: f64 = 1.7;
/// The factors by which the first step and each further one lower the limit.
const FIRST_STEP: f64 = 0.4;
const STEP: f64 = 0.55;
/// The factor by which a step must lower the time.
const FALL: f64 = 0.78;
/// The number of responses that measure a step's time, and the throughput between experiments.
const STEP_RESPONSES: f64 = 12.0;
const ROUND_RESPONSES: f64 = 40.0;
/// The share of the known throughput below which the backend has become slower.
const LOSS: f64 = 0.65;
/// The share of the known throughput below which a step ends early.
const STALL: f64 = 0.45;
/// The number of rounds and the seconds that must both pass between experiments.
const PAUSE: (u32, f64) = (20, 15.0);
/// The shortest time without waiting requests after which the limit is lifted.
const IDLE_SECONDS: f64 = 5.0;

/// One step of an experiment.
#[derive(Debug, Default)]
struct Step {
    /// The mean time before the step.
    former_time: f64,
    /// The number of requests that were open then.
    former_open: f64,
    /// The time in which the backend had more requests than the limit.
    draining: Period,
    /// The time in which it has then finished the requests of the former limit.
    settling: Period,
    measuring: Period,
}

/// The state of a learner that has a limit.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    limit: f64,
    /// The backend's throughput when all its workers are busy, or 0 if that is not known.
    throughput: f64,
    /// The time without a queue, or 0 if that is not known.
    unqueued_seconds: f64,
    step: Option<Step>,
    /// The time since the latest evaluation between experiments.
    round: Period,
    /// Whether a step has lowered the time.
    is_confirmed: bool,
    /// The rounds and the seconds that remain until the next experiment.
    pause: (u32, f64),
    idle_seconds: f64,
}

impl Limiter {
    /// Continues with the limit of a former arbiter.
    pub(super) fn resuming(limit: u32) -> Limiter {
        Limiter {
            limit: limit.into(),
            is_confirmed: true,
            pause: (2, 0.0),
            ..Limiter::default()
        }
    }

    /// Begins the first experiment.
    pub(super) fn testing(suspicion: Suspicion) -> Limiter {
        let Suspicion {
            open,
            throughput,
            former_seconds,
            are_clients_leaving,
        } = suspicion;
        let mut limiter = Limiter {
            limit: open,
            throughput,
            unqueued_seconds: former_seconds,
            pause: PAUSE,
            ..Limiter::default()
        };
        let gentle = if are_clients_leaving {
            0.0
        } else {
            open * FIRST_STEP
        };
        let limit = limiter.estimate().max(gentle).min(open * STEP);
        limiter.begin_step(limit, open / throughput);
        limiter
    }

    pub(super) fn limit(&self) -> u32 {
        self.limit as u32
    }

    /// Returns true if the backend has shown that it has a queue.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    fn estimate(&self) -> f64 {
        (HEADROOM * self.throughput * self.unqueued_seconds)
            .ceil()
            .max(2.0)
    }

    fn begin_step(&mut self, limit: f64, former_time: f64) {
        self.step = Some(Step {
            former_time,
            former_open: self.limit,
            ..Step::default()
        });
        self.limit = limit.round().max(1.0);
    }

    /// Adds a sample. Returns false if the limit must be lifted.
    pub(super) fn add(&mut self, sample: Period) -> bool {
        let Some(step) = &mut self.step else {
            self.round += sample;
            return self.evaluate_round();
        };
        if step.settling.seconds == 0.0 && sample.open > self.limit {
            step.draining += sample;
        } else if step.settling.completed < self.limit {
            step.settling += sample;
        } else {
            step.measuring += sample;
        }
        let all = Period::sum([&step.draining, &step.settling, &step.measuring]);
        let needed = STEP_RESPONSES.min(self.limit + 3.0).max(self.limit / 8.0);
        let is_measured =
            step.measuring.completed >= needed && step.measuring.seconds >= SECONDS_MIN;
        // A backend that cancels the requests of leaving clients has fewer responses, although it is busy.
        let has_stalled = (all.completed + all.left + 4.0)
            < STALL * self.throughput * (all.seconds - 2.0 * SECONDS_MIN)
                - 2.0 * all.completed.sqrt();
        let is_idle = all.seconds - all.binding_seconds >= IDLE_SECONDS.max(5.0 * all.mean_time());
        match self.step.take_if(|_| is_measured || has_stalled || is_idle) {
            Some(step) => !is_idle && self.evaluate_step(&step, is_measured),
            None => true,
        }
    }

    fn evaluate_step(&mut self, step: &Step, is_measured: bool) -> bool {
        let limited = Period::sum([&step.settling, &step.measuring]);
        let time = step.measuring.mean_time().midpoint(limited.occupancy());
        // The backend was certainly busy while it drained, so that is the best measure of its throughput.
        if step.draining.completed >= STEP_RESPONSES {
            let weight = step.draining.completed / (step.draining.completed + STEP_RESPONSES);
            self.throughput += (step.draining.throughput() - self.throughput)
                * if self.throughput > 0.0 { weight } else { 1.0 };
        }
        let former_time = step.former_time.min(step.former_open / self.throughput);
        let has_fallen = is_measured && time < FALL * former_time;
        self.is_confirmed |= has_fallen
            && (limited.throughput() >= LOSS * self.throughput || time < former_time / 2.0);
        if !self.is_confirmed {
            return false;
        } else if !is_measured {
            self.limit = step.former_open * HEADROOM;
            self.measure_again();
            return true;
        }
        let has_held =
            limited.throughput() >= (0.88 - 0.6 / limited.completed.sqrt()) * self.throughput;
        if has_held {
            self.throughput = if self.throughput > 0.0 {
                self.throughput.midpoint(limited.throughput())
            } else {
                limited.throughput()
            };
        }
        if has_fallen && has_held && self.limit > 1.0 {
            self.begin_step(self.estimate().min(self.limit * STEP), time);
        } else {
            self.unqueued_seconds = time;
            self.limit = self.estimate().max(self.limit + 1.0);
            // Chance may have ended the experiment, if the time has only just fallen far.
            self.pause =
                if self.estimate() > step.former_open * 0.8 && has_fallen && self.pause.0 > 0 {
                    (1, 0.0)
                } else {
                    PAUSE
                };
        }
        true
    }

    /// Forgets the measurements, so that the next round begins an experiment from the current limit.
    fn measure_again(&mut self) {
        self.unqueued_seconds = 0.0;
        self.pause = (0, 0.0);
    }

    fn evaluate_round(&mut self) -> bool {
        let round = self.round;
        let time = if round.completed > 0.0 {
            round.mean_time()
        } else {
            self.unqueued_seconds
        };
        let has_sample =
            round.completed >= ROUND_RESPONSES || round.seconds >= (12.0 * time).max(1.0);
        if !has_sample || round.seconds < (2.0 * time).max(3.0 * SECONDS_MIN) {
            return true;
        }
        self.round = Period::default();
        if round.binding_seconds < 0.7 * round.seconds {
            self.idle_seconds += round.seconds;
            return self.idle_seconds < IDLE_SECONDS.max(5.0 * time);
        }
        self.idle_seconds = 0.0;
        let measured = round.throughput();
        if self.unqueued_seconds == 0.0 {
            self.throughput = measured;
            self.unqueued_seconds = round.occupancy() / HEADROOM;
        } else if measured < LOSS * self.throughput {
            // The backend is slower, and may have no queue at this limit. The next experiment finds out.
            self.limit = (self.limit * (self.throughput / measured).min(4.0)).ceil();
            self.measure_again();
            return true;
        } else if measured > 1.25 * self.throughput {
            self.throughput = measured;
        } else {
            self.throughput += 0.25 * (measured - self.throughput).max(0.0);
            self.unqueued_seconds = self.unqueued_seconds.min(round.occupancy());
        }
        let (rounds, seconds) = self.pause;
        self.pause = (rounds.saturating_sub(1), seconds - round.seconds);
        if rounds == 0 && seconds <= 0.0 {
            self.throughput = self.throughput.midpoint(measured);
            self.begin_step(self.limit * STEP, round.occupancy());
        } else {
            self.limit = self.estimate();
        }
        true
    }
}
