//! Notices that a service is overloaded, whether or not it has a capacity.
//!
//! A service is overloaded if clients give up, and its time grows with its open requests. A backend that hangs, or is
//! merely slow, has no responses between its usual time and the clients' patience. A long poll is slow while the
//! other requests are not.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use itertools::Itertools as _;
use parking_lot::Mutex;
use raftgate_model::Name;
use serde::{Deserialize, Serialize};

/// The time for which a setback is reported.
const MEMORY: Duration = Duration::from_secs(20);
/// The number of seconds from which the rates are computed.
const SECONDS_MAX: usize = 10;
/// The number of callers that each second tracks.
const CALLERS_MAX: usize = 16;
/// The number and the share of the requests that must be given up in a backend's queue.
const QUEUED_MIN: u32 = 5;
const GIVEN_UP_SHARE: f64 = 0.05;
/// The time without a response after which a service that sheds load is stalled.
const STALL_SECONDS: f64 = 6.0;
/// The bits that store the number of an average's samples, and the largest such number.
const SAMPLES_MAX: u32 = 7;

/// A moving geometric mean of times. The bits of a float grow with its logarithm, so the mean is that of the bits.
/// Concurrent updates may be lost.
#[derive(Debug, Default)]
struct Mean(AtomicU32);

impl Mean {
    /// Adds a time. The older ones together weigh at most `memory` times as much.
    #[inline]
    fn add(&self, seconds: f32, memory: u32) {
        let old = self.0.load(Relaxed);
        let samples = old & SAMPLES_MAX;
        let step =
            (seconds.to_bits().cast_signed() - old.cast_signed()) / (samples.cast_signed() + 1);
        self.0.store(
            old.wrapping_add_signed(step) & !SAMPLES_MAX | (samples + 1).min(memory),
            Relaxed,
        );
    }

    /// Returns the mean in seconds and the number of its samples, unless there is none.
    fn get(&self) -> Option<(f64, u32)> {
        let bits = self.0.load(Relaxed);
        (bits != 0).then(|| (f32::from_bits(bits).into(), bits & SAMPLES_MAX))
    }
}

/// The reason why a request is worth noting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setback {
    /// The response was slow.
    Slow,
    /// The client or a timeout has given up on the backend.
    GivenUp,
    /// The request has ended in the gateway's queue.
    Shed,
}

/// A caller, as people know it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CallerName {
    /// An authenticated consumer.
    Consumer(Name),
    /// Any other client.
    Address(IpAddr),
}

/// The setbacks of one second.
#[derive(Debug)]
struct Second {
    start: Instant,
    /// The service's number of responses at the start.
    responses: u64,
    given_up: u32,
    /// The part of `given_up` for which the times showed a queue.
    queued: u32,
    shed: u32,
    /// The total time of these requests, and that of the largest callers.
    seconds: f64,
    callers: Vec<(CallerName, f64)>,
}

/// The recent overload of a service on one node. The rates are per second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pressure {
    /// The time that the rates cover.
    pub seconds: f64,
    /// The rate of responses.
    pub responses: f64,
    /// The rate of requests that were given up at the backend.
    pub given_up: f64,
    /// The number of those that were in the backend's own queue.
    pub queued: u32,
    /// The number of the others.
    pub unqueued: u32,
    /// The rate of requests that have ended in the gateway's queue.
    pub shed: f64,
    /// The average number of slow and failing requests that were open.
    pub open: f64,
    /// The largest callers, each with its part of `open`.
    pub callers: Vec<(CallerName, f64)>,
}

impl Pressure {
    /// Adds the pressure on another node.
    pub fn add(&mut self, other: &Pressure) {
        self.seconds = self.seconds.max(other.seconds);
        self.responses += other.responses;
        self.given_up += other.given_up;
        self.queued = self.queued.saturating_add(other.queued);
        self.unqueued = self.unqueued.saturating_add(other.unqueued);
        self.shed += other.shed;
        self.open += other.open;
        self.callers.extend_from_slice(&other.callers);
    }

    /// Returns the rate of all requests.
    pub fn demand(&self) -> f64 {
        self.responses + self.given_up + self.shed
    }

    /// Returns true if the backend's own queue makes clients give up.
    pub fn is_overloaded(&self) -> bool {
        self.queued >= QUEUED_MIN.max(self.unqueued / 3)
            && self.given_up >= GIVEN_UP_SHARE * (self.responses + self.given_up)
    }

    /// Returns true if requests end in the gateway's queue, and none gets a response.
    pub fn is_stalled(&self) -> bool {
        self.shed > 0.0 && self.responses == 0.0 && self.seconds >= STALL_SECONDS
    }

    /// Returns the caller with the most open requests, and its share of them.
    pub fn largest_caller(&self) -> Option<(CallerName, f64)> {
        let sums = self.callers.iter().cloned().into_grouping_map().sum();
        let (name, open) = sums
            .into_iter()
            .max_by(|one, other| one.1.total_cmp(&other.1))?;
        Some((name, open / self.open))
    }
}

/// The times of one service on one node.
#[derive(Debug, Default)]
pub struct Watch {
    responses: AtomicU64,
    latest: Mean,
    /// The time until the headers, by the logarithm of the requests that the endpoint had open at the start.
    by_open: [Mean; 13],
    seconds: Mutex<VecDeque<Second>>,
}

impl Watch {
    /// Records the time of a response whose request has found `open` others at its endpoint.
    #[inline]
    pub fn note_response(&self, open: u32, seconds: f32) {
        let index = (open.saturating_add(1).ilog2() as usize).min(self.by_open.len() - 1);
        self.by_open[index].add(seconds, SAMPLES_MAX);
        // A small backend delivers only a few responses before its queue outlasts every client.
        self.latest.add(seconds, 1);
        self.responses.fetch_add(1, Relaxed);
    }

    /// Returns true if the times suggest that a request which was given up after `seconds` was in a queue.
    /// `has_grown` means that they have just shown the queue's growth, which later times overwrite.
    fn shows_queue(&self, seconds: f64, has_grown: bool) -> bool {
        let means = self.by_open.iter().filter_map(Mean::get);
        let wanted = (self.responses.load(Relaxed) / 8).min(3) as u32;
        let mut samples = 0;
        let lowest = means.take_while_inclusive(|(_, count)| {
            samples += count;
            samples < wanted
        });
        let log_sum: f64 = lowest
            .map(|(mean, count)| mean.ln() * f64::from(count))
            .sum();
        let unqueued = (log_sum / f64::from(samples)).exp();
        let mut means = self.by_open.iter().filter_map(Mean::get).skip(1);
        let has_grown_gradually =
            means.any(|(mean, _)| 1.5 * unqueued <= mean && mean <= 0.8 * seconds);
        let are_all_slow = self
            .latest
            .get()
            .is_some_and(|(mean, _)| mean >= (2.0 * unqueued).max(seconds / 4.0));
        (has_grown || has_grown_gradually) && are_all_slow
    }

    /// Records a request of `caller` that has ended after `seconds`.
    pub fn note(&self, setback: Setback, caller: CallerName, seconds: f64, now: Instant) {
        let mut all = self.seconds.lock();
        all.retain(|second| now < second.start + MEMORY);
        let is_new = all
            .back()
            .is_none_or(|latest| now >= latest.start + Duration::from_secs(1));
        if is_new && setback != Setback::Slow {
            if all.len() == SECONDS_MAX {
                all.pop_front();
            }
            let responses = self.responses.load(Relaxed);
            all.push_back(Second {
                start: now,
                responses,
                given_up: 0,
                queued: 0,
                shed: 0,
                seconds: 0.0,
                callers: Vec::new(),
            });
        }
        let has_grown = all.iter().rev().take(2).any(|second| second.queued > 0);
        let Some(second) = all
            .back_mut()
            .filter(|_| !is_new || setback != Setback::Slow)
        else {
            return;
        };
        second.given_up += u32::from(setback == Setback::GivenUp);
        second.queued +=
            u32::from(setback == Setback::GivenUp && self.shows_queue(seconds, has_grown));
        second.shed += u32::from(setback == Setback::Shed);
        second.seconds += seconds;
        // This is the summary of Misra and Gries: a caller's time is too low by at most a seventeenth of the total.
        match second.callers.iter_mut().find(|(name, _)| *name == caller) {
            Some((_, sum)) => *sum += seconds,
            None => second.callers.push((caller, seconds)),
        }
        if second.callers.len() > CALLERS_MAX {
            let least = second
                .callers
                .iter()
                .map(|(_, sum)| *sum)
                .fold(f64::INFINITY, f64::min);
            second.callers.iter_mut().for_each(|(_, sum)| *sum -= least);
            second.callers.retain(|(_, sum)| *sum > 0.0);
        }
    }

    /// Returns the rates during the latest setbacks, unless they are long ago.
    pub fn pressure(&self, now: Instant) -> Option<Pressure> {
        let all = self.seconds.lock();
        let recent = all
            .iter()
            .filter(|second| now < second.start + MEMORY)
            .collect_vec();
        let (first, last) = recent.first().zip(recent.last())?;
        // The responses since the last second's start may be those of a service that has recovered.
        let is_ongoing = now < last.start + Duration::from_secs(2) || recent.len() == 1;
        let (counted, end, responses) = if is_ongoing {
            (&recent[..], now, self.responses.load(Relaxed))
        } else {
            (&recent[..recent.len() - 1], last.start, last.responses)
        };
        let span = end
            .saturating_duration_since(first.start)
            .as_secs_f64()
            .max(1.0);
        let rate = |count: fn(&Second) -> f64| {
            counted.iter().map(|second| count(second)).sum::<f64>() / span
        };
        let callers = counted
            .iter()
            .flat_map(|second| &second.callers)
            .map(|(name, seconds)| (name.clone(), seconds / span));
        let callers = callers.into_grouping_map().sum().into_iter();
        Some(Pressure {
            seconds: span,
            responses: (responses - first.responses) as f64 / span,
            given_up: rate(|second| second.given_up.into()),
            queued: recent.iter().map(|second| second.queued).sum(),
            unqueued: recent
                .iter()
                .map(|second| second.given_up - second.queued)
                .sum(),
            shed: rate(|second| second.shed.into()),
            open: rate(|second| second.seconds),
            callers: callers
                .k_largest_by(3, |one, other| one.1.total_cmp(&other.1))
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pressure after responses that took `time(open)`, and ten clients that gave up after 2 s.
    fn pressure(time: impl Fn(u32) -> Option<f32>) -> Pressure {
        let watch = Watch::default();
        let now = raftgate_base::time::now();
        (0..30).for_each(|count| watch.note_response(count % 3, 0.1));
        for (open, seconds) in (3..200).filter_map(|open| Some((open, time(open)?))) {
            watch.note_response(open, seconds);
        }
        for number in 0..10 {
            watch.note(
                Setback::GivenUp,
                CallerName::Address([10, 0, 0, number % 5 / 4].into()),
                2.0,
                now,
            );
        }
        assert_eq!(watch.pressure(now + MEMORY), None);
        watch.pressure(now).unwrap()
    }

    #[test]
    fn three_nodes_see_the_queue_of_two_workers_for_as_long_as_it_stands() {
        for calm in [0, 1, 50] {
            let watches = [(); 3].map(|()| Watch::default());
            let start = raftgate_base::time::now();
            (0..3 * calm).for_each(|number| watches[number % 3].note_response(0, 0.4));
            // Two workers take 0.4 s, and get 15 requests per second from clients that wait for 3 s.
            let arrival = |number: usize| number as f64 / 15.0;
            let end = |number: usize| (0.4 * (number / 2 + 1) as f64).min(arrival(number) + 3.0);
            for number in 0..600 {
                let (watch, seconds) = (&watches[number % 3], end(number) - arrival(number));
                let now = start + Duration::from_secs_f64(end(number));
                let others = (number % 3..number)
                    .step_by(3)
                    .filter(|other| end(*other) > arrival(number));
                if seconds < 2.999 {
                    watch.note_response(others.count() as u32, seconds as f32);
                } else {
                    watch.note(
                        Setback::GivenUp,
                        CallerName::Address([10, 0, 0, 1].into()),
                        seconds,
                        now,
                    );
                }
                let mut sum = Pressure::default();
                watches
                    .iter()
                    .filter_map(|watch| watch.pressure(now))
                    .for_each(|pressure| sum.add(&pressure));
                assert!(
                    number < 45 || sum.is_overloaded(),
                    "{calm}, {number}: {sum:?}"
                );
            }
        }
    }

    #[test]
    fn a_service_that_sheds_load_without_any_response_is_stalled() {
        let watch = Watch::default();
        let start = raftgate_base::time::now();
        let is_stalled_at = |second| {
            let now = start + Duration::from_secs(second);
            watch.note(
                Setback::Shed,
                CallerName::Address([10, 0, 0, 1].into()),
                10.0,
                now,
            );
            watch.pressure(now).unwrap().is_stalled()
        };
        assert_eq!((0..9).position(is_stalled_at), Some(6));
        watch.note_response(0, 0.1);
        assert!(!is_stalled_at(9));
    }

    #[test]
    fn only_a_time_that_grows_with_the_open_requests_is_a_queue() {
        let queue = pressure(|open| Some(open as f32 / 20.0).filter(|seconds| *seconds < 2.0));
        assert_eq!(
            (queue.queued, queue.given_up, queue.is_overloaded()),
            (10, 10.0, true)
        );
        assert_eq!(
            queue.largest_caller(),
            Some((CallerName::Address([10, 0, 0, 0].into()), 0.8))
        );
        assert_eq!(pressure(|_| None).queued, 0, "the backend hangs");
        assert_eq!(pressure(|_| Some(1.9)).queued, 0, "the backend is slow");
        assert_eq!(
            pressure(|_| Some(0.1)).queued,
            0,
            "the clients leave long polls"
        );
    }
}
