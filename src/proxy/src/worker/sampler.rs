//! Decides which requests of a worker are recorded as shapes. All other requests only pay for a
//! random number and a short hash.

use std::cell::{Cell, RefCell};
use std::hash::BuildHasher as _;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use foldhash::fast::FixedState;
use http::Method;
use raftgate_base::time;
use raftgate_model::trial::{Response, Sender};
use raftgate_model::{Name, Timestamp};
use raftgate_table::samples::{Cohort, Draw, Observation, ResponseOrigin, Shape, Shapes};
use raftgate_table::{CompiledRule, Live, Matched, RequestView};

use super::Worker;
use super::trials::Participant;
use super::watched::Watched;
use crate::listener::Listener;

/// The number of requests per second that the sample aims at.
const SAMPLE_RATE: u32 = 20;
/// The number of rare requests per second, in addition to the first of each rule.
const RARE_RATE: u32 = 10;
/// The number of requests per second that are observed for each set of rules, so that a busy route does not
/// delay the verdict on a quiet one.
const RULE_RATE: u8 = 4;
const RULE_SETS: usize = 64;
/// The number of 64-bit words in the set of this minute's requests.
const WORDS: usize = 1024;

/// The sampler of one worker.
#[derive(Debug)]
pub(crate) struct Sampler {
    shapes: Arc<Shapes>,
    /// The current minute, counted in a circle, or 0 if nothing is recorded.
    minute: Cell<u8>,
    /// The inverse of the probability that a request is in the sample.
    stride: Cell<u32>,
    /// The largest stride. It is 1 under test, so that every request is sampled.
    stride_max: u32,
    /// The requests of this second, and those of them in the sample.
    requests: Cell<u32>,
    sampled: Cell<u32>,
    rare_left: Cell<u32>,
    /// The observations that each set of rules, and of server names, may still have in this second.
    observations_left: [[Cell<u8>; RULE_SETS]; 2],
    /// The watched requests that have no outcome yet.
    awaited: RefCell<Vec<Weak<Watched>>>,
    seed: Cell<u64>,
    seen: Box<[Cell<u64>; WORDS]>,
    random: RefCell<fastrand::Rng>,
}

/// A shape whose response is not known yet.
#[derive(Debug)]
pub(crate) struct PendingShape {
    shape: Box<Shape>,
    draw: Draw,
    team: Option<Name>,
}

impl PendingShape {
    pub(crate) fn new(shape: Shape, draw: Draw, matched: Option<&Matched>) -> Box<PendingShape> {
        let team = matched.and_then(|matched| matched.snapshot.team_of(&matched.rule.route));
        Box::new(PendingShape {
            shape: Box::new(shape),
            draw,
            team: team.cloned(),
        })
    }

    /// Notes that a policy has refused the request.
    pub(crate) fn note_policy(&mut self, policy: &Name) {
        self.shape.source = ResponseOrigin::Policy(policy.to_string());
    }
}

impl Worker {
    /// Records whether a connection to a port has got as far as its first request.
    pub(crate) fn note_connection(&self, listener: &Listener, server_name: &str, is_used: bool) {
        let options = listener.of_host(server_name).unwrap_or(&listener.options);
        self.recorders
            .sampler
            .note_connection(&self.live, &options.name, server_name, is_used);
    }
}

impl Sampler {
    pub(crate) fn new(shapes: Arc<Shapes>) -> Sampler {
        let sampler = Sampler {
            shapes,
            minute: Cell::new(0),
            stride: Cell::new(1),
            stride_max: if raftgate_base::testing::is_active() {
                1
            } else {
                u32::MAX
            },
            requests: Cell::new(0),
            sampled: Cell::new(0),
            rare_left: Cell::new(0),
            observations_left: [const { [const { Cell::new(0) }; RULE_SETS] }; 2],
            awaited: RefCell::default(),
            seed: Cell::new(0),
            seen: Box::new([const { Cell::new(0) }; WORDS]),
            random: RefCell::default(),
        };
        sampler.begin_second();
        sampler
    }

    /// Adapts the sample to the rate of the last second.
    pub(crate) fn begin_second(&self) {
        self.stride.set(
            self.requests
                .take()
                .div_ceil(SAMPLE_RATE)
                .clamp(1, self.stride_max),
        );
        self.sampled.set(0);
        self.rare_left.set(RARE_RATE);
        for (sets, rate) in self
            .observations_left
            .iter()
            .zip([RULE_RATE, 3 * RULE_RATE])
        {
            sets.iter().for_each(|left| left.set(rate));
        }
        let minutes = Timestamp::of(time::wall()).0 / 60_000;
        let minute = if self.shapes.is_enabled() {
            (minutes % 255) as u8 + 1
        } else {
            0
        };
        if self.minute.replace(minute) != minute {
            self.seed.set(self.random.borrow_mut().u64(..));
            self.seen.iter().for_each(|word| word.set(0));
            self.shapes.expire(time::now());
        }
    }

    /// Returns the reason to record a request, if there is one.
    #[inline]
    pub(crate) fn draw(
        &self,
        rule: Option<&CompiledRule>,
        host: &str,
        method: &Method,
        path: &str,
    ) -> Option<Draw> {
        let minute = self.minute.get();
        if minute == 0 {
            return None;
        }
        self.requests.set(self.requests.get().saturating_add(1));
        let stride = self.stride.get();
        let is_sampled = self.random.borrow_mut().u32(..stride) == 0;
        let is_first = rule.is_some_and(|rule| rule.is_first_in(minute));
        let is_rare =
            (self.rare_left.get() > 0 && self.is_new(rule, host, method, path)) || is_first;
        if is_sampled {
            self.sampled.set(self.sampled.get() + 1);
            // A burst must not be recorded in full until its second ends.
            if self.sampled.get().is_multiple_of(2 * SAMPLE_RATE) {
                self.stride
                    .set(stride.saturating_mul(2).min(self.stride_max));
            }
        }
        let weight = if is_sampled { stride } else { 0 };
        let set = rule.map_or(host.len(), |rule| std::ptr::from_ref(rule).addr());
        (self.has_room(0, set as u64) || is_sampled || is_rare).then_some(Draw { weight, is_rare })
    }

    /// Uses up one of a set's observations, if it has any left.
    #[inline]
    fn has_room(&self, list: usize, set: u64) -> bool {
        let left =
            &self.observations_left[list][(set.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58) as usize];
        left.replace(left.get().saturating_sub(1)) > 0
    }

    /// Follows a request to its outcome.
    pub(crate) fn watch(
        &self,
        request: &RequestView<'_>,
        observation: Option<Observation>,
        participant: Option<Participant>,
    ) -> Rc<Watched> {
        let observation = observation.map(|observation| (observation, Arc::clone(&self.shapes)));
        let watched = Rc::new(Watched::new(request, observation, participant));
        self.awaited.borrow_mut().push(Rc::downgrade(&watched));
        watched
    }

    /// Counts the watched requests that have become slow.
    pub(super) fn count_late(&self) {
        self.awaited.borrow_mut().retain(|watched| {
            watched
                .upgrade()
                .is_some_and(|watched| watched.is_awaited())
        });
    }

    /// Records a complete observation.
    pub(crate) fn observe(&self, observation: Observation) {
        self.shapes.observe(observation);
    }

    /// Records whether a connection has got as far as its first request. A success also counts for the whole
    /// listener, because a failure may come before the server name.
    #[cold]
    fn note_connection(&self, live: &Live, listener: &str, host: &str, is_used: bool) {
        for host in [host]
            .into_iter()
            .chain((is_used && !host.is_empty()).then_some(""))
        {
            if self.minute.get() > 0
                && self.has_room(
                    1,
                    FixedState::with_seed(self.seed.get()).hash_one((listener, host)),
                )
            {
                let mut observation = Observation::new(
                    &live.load(),
                    Cohort::of_connection(listener, host),
                    None,
                    1,
                    time::now(),
                );
                observation.outcome.sender = Sender::Gateway;
                observation.outcome.response = if is_used {
                    Response::GOOD
                } else {
                    Response::UNCONNECTED
                };
                self.observe(observation);
            }
        }
    }

    /// Returns true if no similar request was seen in this minute.
    #[inline]
    fn is_new(&self, rule: Option<&CompiledRule>, host: &str, method: &Method, path: &str) -> bool {
        let identity = (
            rule.map(std::ptr::from_ref),
            host,
            method,
            Shape::start_of_path(path),
        );
        let hash = FixedState::with_seed(self.seed.get()).hash_one(identity);
        let (word, bit) = (&self.seen[(hash >> 6) as usize % WORDS], 1 << (hash % 64));
        let is_new = word.replace(word.get() | bit) & bit == 0;
        self.rare_left.set(self.rare_left.get() - u32::from(is_new));
        is_new
    }

    /// Stores a shape with its response.
    #[cold]
    pub(crate) fn record(&self, pending: PendingShape, status: u16, is_of_backend: bool) {
        let PendingShape {
            mut shape,
            draw,
            team,
        } = pending;
        shape.status = status;
        if shape.source == ResponseOrigin::Backend && !is_of_backend {
            shape.source = ResponseOrigin::Gateway;
        }
        self.shapes.record(shape, draw, team, time::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampler(is_enabled: bool) -> Sampler {
        let shapes = Arc::new(Shapes::default());
        shapes.set_enabled(is_enabled, time::now());
        let sampler = Sampler {
            stride_max: u32::MAX,
            ..Sampler::new(shapes)
        };
        sampler.random.borrow_mut().seed(1);
        sampler
    }

    #[test]
    fn few_requests_stand_for_all() {
        let sampler = sampler(true);
        let mut draws = Vec::new();
        for _ in 0..100 {
            let paths = (0..1_000).map(|number| format!("/{number}"));
            draws.extend(paths.filter_map(|path| sampler.draw(None, "a", &Method::GET, &path)));
            sampler.begin_second();
        }
        let weight: u32 = draws.iter().map(|draw| draw.weight).sum();
        assert!(weight.abs_diff(100_000) < 10_000, "{weight}");
        let only_observed = draws
            .extract_if(.., |draw| draw.weight == 0 && !draw.is_rare)
            .count();
        assert!(
            only_observed <= 100 * usize::from(RULE_RATE),
            "{only_observed}"
        );
        assert!((2_000..3_500).contains(&draws.len()), "{}", draws.len());
    }

    #[test]
    fn a_request_is_rare_only_once_and_never_recorded_if_shapes_are_off() {
        let sampler = sampler(true);
        let is_rare = |path| sampler.draw(None, "a", &Method::GET, path).unwrap().is_rare;
        assert_eq!(["/a/b/c", "/a/b/d"].map(is_rare), [true, false]);
        assert_eq!(
            self::sampler(false).draw(None, "a", &Method::GET, "/"),
            None
        );
    }
}
