//! A cluster, its clients and a backend as a sequence of events. The nodes and the arbiter are the real ones.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::{Duration, Instant};

use fastrand::Rng;
use raftgate_base::pb::peer::{PlaceGrant, PlaceReport};
use raftgate_model::spec::Priority;

use crate::gate::{Exit, Gate, Ticket};
use crate::lease::{Lease, SAMPLING};
use crate::{Applicant, Arbiter, Lane, Limit, Settings, send_interval};

const DELAY: f64 = 0.0005;
const NEIGHBOUR: u64 = 1000;

/// A backend and its load. Times are in seconds, and `load` is relative to the capacity of the workers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) seed: u64,
    pub(super) limit: Option<Limit>,
    pub(super) nodes: usize,
    /// The number of nodes that get requests.
    pub(super) busy_nodes: usize,
    pub(super) endpoints: usize,
    pub(super) workers: usize,
    pub(super) time: f64,
    /// The standard deviation of the logarithm of a request's time.
    pub(super) spread: f64,
    pub(super) load: f64,
    pub(super) patience: f64,
    pub(super) warm_up: f64,
    pub(super) duration: f64,
    pub(super) is_unlimited: bool,
    pub(super) slowdown: f64,
    pub(super) slowdown_seconds: f64,
    /// The number of requests that one further caller keeps open.
    pub(super) neighbour: usize,
    /// The number of requests that arrive together, four times.
    pub(super) burst: usize,
    /// The share of requests that wait for 50 times the usual time, without a worker.
    pub(super) long_polls: f64,
    /// The number of times that a client repeats a failed request.
    pub(super) retries: u32,
    /// The load of callers with a high priority, all at the last busy node.
    pub(super) gold: f64,
    /// The mean time between two changes of the partitions, or 0 for none.
    pub(super) faults: f64,
}

impl Case {
    pub(super) fn capacity(&self) -> f64 {
        (self.endpoints * self.workers) as f64 / self.time
    }
}

/// The results after the warm-up.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) sent: usize,
    /// The sorted times of the ordinary callers' successes.
    times: Vec<f64>,
    pub(super) gold_failed: usize,
    /// The successes of all callers, relative to the capacity.
    pub(super) goodput: f64,
    pub(super) open_max: usize,
}

impl Results {
    pub(super) fn failed(&self) -> f64 {
        1.0 - self.times.len() as f64 / self.sent.max(1) as f64
    }

    pub(super) fn percentile(&self, share: f64) -> f64 {
        self.times
            .get((share * self.times.len() as f64) as usize)
            .copied()
            .unwrap_or(f64::INFINITY)
    }
}

#[derive(Debug)]
struct Request {
    applicant: Applicant,
    node: usize,
    began: f64,
    cost: f64,
    retries: u32,
    ticket: Option<Ticket>,
    /// The endpoint, and the time at which it got the request.
    sent: Option<(usize, f64)>,
    has_ended: bool,
}

#[derive(Debug)]
enum Event {
    Arrive(u64, Priority, u32),
    Finish(usize),
    GiveUp(usize),
    Expire(usize),
    Tick,
    Report(usize),
    Reported(usize, usize, Box<PlaceReport>),
    Step(usize),
    Granted(usize, usize, Box<PlaceGrant>),
    Partition,
}

struct Node {
    gate: Gate<usize>,
    arbiter: Arbiter,
    /// The open requests by endpoint, here and elsewhere.
    open: Vec<[u32; 2]>,
    turn: usize,
    side: bool,
    /// The times at which the node has last reported and last divided, or will next.
    reported_at: f64,
    stepped_at: f64,
}

struct World {
    case: Case,
    random: Rng,
    epoch: Instant,
    now: f64,
    events: Vec<Option<Event>>,
    agenda: BinaryHeap<Reverse<(u64, usize)>>,
    nodes: Vec<Node>,
    requests: Vec<Request>,
    /// The busy workers and the queue of each endpoint.
    endpoints: Vec<(usize, VecDeque<usize>)>,
    open: usize,
    results: Results,
}

pub(super) fn run(case: Case) -> Results {
    let epoch = raftgate_base::time::now();
    let node = |index| {
        let mut gate = Gate::new(Lease::new(epoch, case.nodes as u32), epoch);
        gate.settings = Settings {
            limit: case.limit,
            ..Settings::default()
        };
        let open = vec![[0; 2]; case.endpoints];
        Node {
            gate,
            arbiter: Arbiter::new(index as u32, epoch),
            open,
            turn: index,
            side: false,
            reported_at: -1.0,
            stepped_at: -1.0,
        }
    };
    let mut world = World {
        case,
        random: Rng::with_seed(case.seed),
        epoch,
        now: 0.0,
        events: Vec::new(),
        agenda: BinaryHeap::new(),
        nodes: (0..case.nodes).map(node).collect(),
        requests: Vec::new(),
        endpoints: vec![(0, VecDeque::new()); case.endpoints],
        open: 0,
        results: Results::default(),
    };
    world.plan();
    while let Some(Reverse((micros, index))) = world.agenda.pop() {
        world.now = micros as f64 / 1e6;
        let event = world.events[index].take().unwrap();
        world.handle(event);
    }
    for node in &world.nodes {
        let usage = node.gate.usage(world.instant());
        assert_eq!(
            (usage.open, usage.waiting),
            (0, 0),
            "no place leaks: {case:?}"
        );
    }
    world.results.times.sort_by(f64::total_cmp);
    world.results
}

impl World {
    fn instant(&self) -> Instant {
        self.epoch + Duration::from_secs_f64(self.now)
    }

    fn at(&mut self, time: f64, event: Event) {
        self.agenda
            .push(Reverse(((time * 1e6).ceil() as u64, self.events.len())));
        self.events.push(Some(event));
    }

    fn end(&self) -> f64 {
        self.case.warm_up + self.case.duration
    }

    fn plan(&mut self) {
        let case = self.case;
        let phases = [
            (0.0, case.warm_up, case.load.min(0.5), Priority::Normal),
            (case.warm_up, self.end(), case.load, Priority::Normal),
            (case.warm_up, self.end(), case.gold, Priority::High),
        ];
        for (mut time, end, load, priority) in phases {
            loop {
                time -= (1.0 - self.random.f64()).ln() / (load * case.capacity());
                if time >= end || load == 0.0 {
                    break;
                }
                let caller = self.random.u64(1..=40);
                self.at(time, Event::Arrive(caller, priority, case.retries));
            }
        }
        for number in 0..4 * case.burst {
            let caller = self.random.u64(1..=40);
            self.at(
                case.warm_up + case.duration * (0.125 + 0.25 * (number % 4) as f64),
                Event::Arrive(caller, Priority::Normal, 0),
            );
        }
        (0..case.neighbour)
            .for_each(|_| self.at(case.warm_up, Event::Arrive(NEIGHBOUR, Priority::Normal, 0)));
        self.at(0.0, Event::Tick);
        if case.faults > 0.0 {
            self.at(case.warm_up, Event::Partition);
        }
    }

    fn handle(&mut self, event: Event) {
        let now = self.instant();
        match event {
            Event::Arrive(caller, priority, retries) => self.arrive(
                Applicant {
                    caller,
                    priority,
                    lane: Lane::Owner,
                },
                retries,
            ),
            Event::Finish(index) => self.finish(index),
            Event::GiveUp(index) => self.fail(index, Exit::Left),
            Event::Expire(index) if self.requests[index].sent.is_none() => {
                self.fail(index, Exit::Shed)
            }
            Event::Expire(_) => {}
            Event::Tick => {
                for index in 0..self.nodes.len() {
                    self.nodes[index].gate.rest(now);
                    self.settle(index);
                    self.handle(Event::Report(index));
                    if !self.nodes[index].arbiter.is_idle() {
                        self.handle(Event::Step(index));
                    }
                }
                if self.now < self.end()
                    || self
                        .nodes
                        .iter()
                        .any(|node| node.gate.usage(now).waiting > 0)
                {
                    self.at(
                        self.now + SAMPLING.as_secs_f64().max(self.case.time / 20.0),
                        Event::Tick,
                    );
                }
            }
            Event::Report(index) => {
                let node = &mut self.nodes[index];
                if let Some(mut report) = node.gate.report(now) {
                    report.endpoints = (0..)
                        .zip(&node.open)
                        .map(|(endpoint, [own, _])| (endpoint, *own))
                        .collect();
                    self.at(
                        self.now + DELAY,
                        Event::Reported(index, self.arbiter_of(index), Box::new(report)),
                    );
                }
            }
            Event::Reported(sender, index, report) => {
                let node = &mut self.nodes[index];
                node.arbiter.receive((sender as u64, 1), *report, now);
                if node.stepped_at < self.now {
                    node.stepped_at = self
                        .now
                        .max(node.stepped_at + send_interval(1).as_secs_f64());
                    let time = node.stepped_at;
                    self.at(time + 1e-6, Event::Step(index));
                }
            }
            Event::Step(index) => self.step(index),
            Event::Granted(sender, index, grant) if sender == self.arbiter_of(index) => {
                let node = &mut self.nodes[index];
                for (endpoint, [_, elsewhere]) in (0..).zip(&mut node.open) {
                    *elsewhere = grant.endpoints.get(&endpoint).copied().unwrap_or(0);
                }
                node.gate.apply(*grant, now);
                self.settle(index);
            }
            Event::Granted(..) => {}
            Event::Partition => {
                let is_split = self.random.bool() && self.now < self.end();
                self.nodes
                    .iter_mut()
                    .for_each(|node| node.side = is_split && self.random.bool());
                if self.now < self.end() {
                    let pause = self.case.faults * (0.5 + self.random.f64());
                    self.at(self.now + pause, Event::Partition);
                }
            }
        }
    }

    fn arbiter_of(&self, index: usize) -> usize {
        self.nodes
            .iter()
            .position(|node| node.side == self.nodes[index].side)
            .unwrap()
    }

    fn step(&mut self, index: usize) {
        let now = self.instant();
        let count = self.nodes.len();
        let side = self.nodes[index].side;
        let has_quorum = 2 * self.nodes.iter().filter(|node| node.side == side).count() > count;
        self.nodes[index]
            .arbiter
            .step(has_quorum, || (0..count as u64).collect(), now);
        for receiver in self.nodes[index].arbiter.receivers() {
            for grant in self.nodes[index].arbiter.take_grants(receiver, 10) {
                self.at(
                    self.now + DELAY,
                    Event::Granted(index, receiver as usize, Box::new(grant)),
                );
            }
        }
    }

    /// Admits the waiting requests that have room, and schedules an urgent report.
    fn settle(&mut self, index: usize) {
        let now = self.instant();
        while let Some(request) = self.nodes[index].gate.next(now) {
            self.send(request);
        }
        let node = &mut self.nodes[index];
        if node.gate.is_urgent && node.reported_at < self.now {
            node.reported_at = self
                .now
                .max(node.reported_at + send_interval(self.case.nodes as u32).as_secs_f64());
            let time = node.reported_at;
            self.at(time + 1e-6, Event::Report(index));
        }
    }

    fn arrive(&mut self, applicant: Applicant, retries: u32) {
        let case = self.case;
        let now = self.instant();
        let is_gold = applicant.priority == Priority::High;
        let node =
            self.random
                .usize(..case.busy_nodes)
                .max(if is_gold { case.busy_nodes - 1 } else { 0 });
        let normal = (-2.0 * (1.0 - self.random.f64()).ln()).sqrt()
            * (std::f64::consts::TAU * self.random.f64()).cos();
        let is_poll = self.random.f64() < case.long_polls;
        let cost = if is_poll {
            f64::INFINITY
        } else {
            case.time * (case.spread * (normal - case.spread / 2.0)).exp()
        };
        let index = self.requests.len();
        self.requests.push(Request {
            applicant,
            node,
            began: self.now,
            cost,
            retries,
            ticket: None,
            sent: None,
            has_ended: false,
        });
        let is_counted = applicant.caller != NEIGHBOUR && !is_poll && self.now >= case.warm_up;
        self.results.sent += usize::from(is_counted);
        let patience = if applicant.caller == NEIGHBOUR || is_poll {
            100.0 * case.time.max(0.1)
        } else {
            case.patience
        };
        self.at(self.now + patience, Event::GiveUp(index));
        self.settle(node);
        let gate = &mut self.nodes[node].gate;
        if gate.try_enter(applicant, now).is_ok() {
            self.send(index);
        } else {
            self.requests[index].ticket = Some(gate.enqueue(applicant, now, index, now));
            self.at(self.now + 100.0 * case.time.max(0.1), Event::Expire(index));
        }
        self.settle(node);
    }

    fn send(&mut self, index: usize) {
        let node = &mut self.nodes[self.requests[index].node];
        node.turn += 1;
        let count = node.open.len();
        let endpoint = (0..count)
            .map(|step| (node.turn + step) % count)
            .min_by_key(|at| node.open[*at][0] + node.open[*at][1])
            .unwrap();
        node.open[endpoint][0] += 1;
        self.requests[index].sent = Some((endpoint, self.now));
        self.open += 1;
        if self.now >= self.case.warm_up {
            self.results.open_max = self.results.open_max.max(self.open);
        }
        if self.requests[index].cost.is_infinite() {
            return self.at(self.now + 50.0 * self.case.time, Event::Finish(index));
        }
        self.endpoints[endpoint].1.push_back(index);
        self.work(endpoint);
    }

    fn work(&mut self, endpoint: usize) {
        let case = self.case;
        let (busy, queue) = &mut self.endpoints[endpoint];
        if (*busy < case.workers || case.is_unlimited)
            && let Some(index) = queue.pop_front()
        {
            *busy += 1;
            let progress =
                ((self.now - case.warm_up) / case.slowdown_seconds.max(1e-9)).clamp(0.0, 1.0);
            let time = self.requests[index].cost * (1.0 + (case.slowdown - 1.0) * progress);
            self.at(self.now + time, Event::Finish(index));
        }
    }

    fn finish(&mut self, index: usize) {
        let now = self.instant();
        let case = self.case;
        let request = &mut self.requests[index];
        let Request {
            applicant,
            node,
            began,
            cost,
            ..
        } = *request;
        let (endpoint, sent_at) = request.sent.unwrap();
        let has_succeeded = !std::mem::replace(&mut request.has_ended, true);
        self.open -= 1;
        if cost.is_finite() {
            self.endpoints[endpoint].0 -= 1;
            self.work(endpoint);
        }
        self.nodes[node].open[endpoint][0] -= 1;
        let gate = &mut self.nodes[node].gate;
        gate.finish(
            applicant,
            Exit::Completed(now - Duration::from_secs_f64(self.now - sent_at)),
            now,
        );
        gate.release(Lane::Owner);
        self.settle(node);
        if !has_succeeded {
            return;
        }
        if cost.is_finite() && began >= case.warm_up {
            if self.now < self.end() {
                self.results.goodput +=
                    cost / case.time / (case.capacity() / case.slowdown * case.duration);
            }
            if applicant.caller != NEIGHBOUR {
                self.results.times.push(self.now - began);
            }
        }
        if applicant.caller == NEIGHBOUR && self.now < self.end() {
            self.at(
                self.now + DELAY,
                Event::Arrive(NEIGHBOUR, Priority::Normal, 0),
            );
        }
    }

    fn fail(&mut self, index: usize, exit: Exit) {
        let now = self.instant();
        let request = &mut self.requests[index];
        if std::mem::replace(&mut request.has_ended, true) {
            return;
        }
        let Request {
            applicant,
            node,
            retries,
            ticket,
            sent,
            ..
        } = *request;
        let gate = &mut self.nodes[node].gate;
        match ticket.filter(|_| sent.is_none()) {
            Some(ticket) => drop(gate.remove(ticket, exit, now)),
            None => gate.note_abandoned(now),
        }
        self.settle(node);
        self.results.gold_failed += usize::from(applicant.priority == Priority::High);
        if (retries > 0 || applicant.caller == NEIGHBOUR) && self.now < self.end() {
            self.at(
                self.now + DELAY,
                Event::Arrive(
                    applicant.caller,
                    applicant.priority,
                    retries.saturating_sub(1),
                ),
            );
        }
    }
}
