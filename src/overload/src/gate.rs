//! One pool on one node: the requests that have a place, the limits, and the queue of the other requests.
//!
//! A place has two parts. It counts for the cluster's limit while the backend works on the request, and for the
//! node's own `limits` until the response has ended.

use std::time::Instant;

use itertools::Itertools as _;
use raftgate_base::pb::peer::{PlaceDemand, PlaceGrant, PlaceProgress, PlaceReport};
use raftgate_model::spec::Priority;

use crate::departures::Departures;
use crate::lease::{Lease, Limit, RENEWAL, SAMPLING};
use crate::queue::{Age, CallerKey, Queue};

/// The number of callers that a report names. It has only sums for the others.
const NAMED_MAX: usize = 16;
/// The number of open requests from which a pool is sampled often. Fewer cannot be much of a queue.
const BUSY: u32 = 4;
/// The weight of the latest request in the average wait.
const WAIT_WEIGHT: f64 = 1.0 / 16.0;

/// The limits of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Settings {
    /// The places of the whole cluster.
    pub limit: Option<Limit>,
    /// The places of this node. A foreign team can use half of them.
    pub node_max: Option<u32>,
    /// The number of requests that may wait because of `node_max`. A foreign team has half of those too.
    pub waiting_max: Option<u32>,
}

/// The part of a queue in which a request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// The request waits for a place.
    Owner,
    /// The request of the foreign team with this hash waits for a place.
    Team(u64),
    /// The request waits until the service has a usable endpoint, and then gets no place.
    Blocked,
}

/// The facts that determine a request's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Applicant {
    /// The number that stands for the caller on all nodes.
    pub caller: u64,
    /// The request's priority.
    pub priority: Priority,
    /// The reason for the wait.
    pub lane: Lane,
}

impl Applicant {
    fn key(self) -> CallerKey {
        (self.priority, self.caller)
    }
}

/// The limit that makes a request wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// [`Settings::node_max`].
    Node,
    /// [`Settings::limit`].
    Cluster,
}

/// The way in which a request has left the queue, or the backend.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Exit {
    /// The client or the rule has given up.
    Left,
    /// The gateway has refused the request.
    Shed,
    /// The backend has finished the request that it has had since this time.
    Completed(Instant),
    /// The request says nothing about the backend.
    Unused,
}

/// The state of a pool on this node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// The places of the whole cluster, if there is such a limit.
    pub limit: Option<u32>,
    /// The requests that have a place.
    pub open: u32,
    /// The requests that wait for a place.
    pub waiting: u32,
    /// The average wait of the latest requests.
    pub wait_seconds: f64,
}

/// The position of a waiting request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    pub(crate) applicant: Applicant,
    age: Age,
}

#[derive(Debug)]
struct LaneState<T> {
    lane: Lane,
    queue: Queue<T>,
    /// The requests that count for the node's limit.
    held: u32,
}

/// A pool on one node. A `T` belongs to each waiting request.
#[derive(Debug)]
pub(crate) struct Gate<T> {
    pub(crate) settings: Settings,
    pub(crate) lease: Lease,
    lanes: Vec<LaneState<T>>,
    /// The requests that count for the cluster's limit.
    open: u32,
    /// The requests that wait for a place.
    waiting: u32,
    last_number: u64,
    departures: Departures,
    /// The time since which requests have waited without any of them getting a place.
    stalled_since: Instant,
    wait_seconds: f64,
    progress: PlaceProgress,
    /// The highest demand since the latest report, and the numbers of open and waiting requests in that report.
    peak: u32,
    reported: (u32, u32),
    /// Whether the arbiter should get a report immediately.
    pub(crate) is_urgent: bool,
}

impl<T> Gate<T> {
    pub(crate) fn new(lease: Lease, now: Instant) -> Gate<T> {
        Gate {
            settings: Settings::default(),
            lease,
            lanes: Vec::new(),
            open: 0,
            waiting: 0,
            last_number: 0,
            departures: Departures::default(),
            stalled_since: now,
            wait_seconds: 0.0,
            progress: PlaceProgress::default(),
            peak: 0,
            reported: (0, 0),
            is_urgent: false,
        }
    }

    #[inline]
    fn lane(&mut self, lane: Lane) -> &mut LaneState<T> {
        let index = self.lanes.iter().position(|state| state.lane == lane);
        let index = index.unwrap_or_else(|| self.add_lane(lane));
        &mut self.lanes[index]
    }

    #[cold]
    fn add_lane(&mut self, lane: Lane) -> usize {
        self.lanes.push(LaneState {
            lane,
            queue: Queue::new(),
            held: 0,
        });
        self.lanes.len() - 1
    }

    /// Returns the lanes whose requests wait for a place.
    fn competing(&self) -> impl Iterator<Item = &LaneState<T>> {
        self.lanes
            .iter()
            .filter(|state| state.lane != Lane::Blocked)
    }

    #[inline]
    pub(crate) fn waiting(&self) -> u32 {
        self.waiting
    }

    fn held(&self) -> u32 {
        self.lanes.iter().map(|state| state.held).sum()
    }

    /// Returns the limit that keeps a further request of a lane from getting a place.
    fn obstacle(&self, lane: Lane, now: Instant) -> Option<Obstacle> {
        if let Some(max) = self.settings.node_max {
            let own = self
                .lanes
                .iter()
                .find(|state| state.lane == lane && lane != Lane::Owner);
            if self.held() >= max || own.is_some_and(|state| state.held >= (max / 2).max(1)) {
                return Some(Obstacle::Node);
            }
        }
        (self.open >= self.lease.share(self.settings.limit?, now)).then_some(Obstacle::Cluster)
    }

    /// Gives a request a place, or returns the reason why it must wait. Call [`Gate::next`] first, because a share
    /// can grow with time.
    pub(crate) fn try_enter(&mut self, applicant: Applicant, now: Instant) -> Result<(), Obstacle> {
        self.is_urgent |= self.lease.note_use(now);
        match self.obstacle(applicant.lane, now) {
            Some(obstacle) => Err(obstacle),
            None => {
                self.admit(applicant, 0.0, now);
                Ok(())
            }
        }
    }

    fn admit(&mut self, applicant: Applicant, wait_seconds: f64, now: Instant) {
        let lane = self.lane(applicant.lane);
        lane.held += 1;
        lane.queue.open(applicant.key());
        self.open += 1;
        self.stalled_since = now;
        self.note_wait(wait_seconds);
        self.note(|events| events.admitted += 1, now);
    }

    fn note_wait(&mut self, seconds: f64) {
        self.wait_seconds += (seconds - self.wait_seconds) * WAIT_WEIGHT;
    }

    /// Returns the seconds since a request's arrival.
    fn seconds_since(&self, (arrived, _): Age, now: Instant) -> f64 {
        self.lease.micros(now).saturating_sub(arrived) as f64 / 1e6
    }

    /// Records an event and a change of the demand.
    fn note(&mut self, count: impl Fn(&mut PlaceProgress), now: Instant) {
        let mut event = PlaceProgress::default();
        count(&mut event);
        self.departures.note(&event);
        let waiting = self.waiting;
        self.departures.update(waiting > 0, now);
        let Some(limit) = self
            .settings
            .limit
            .filter(|limit| self.lease.is_shared(*limit))
        else {
            return;
        };
        count(&mut self.progress);
        self.peak = self.peak.max(self.open + waiting);
        let (open_before, waiting_before) = self.reported;
        let is_wanted = self
            .lease
            .grant(now)
            .is_some_and(|grant| grant.is_wanted || grant.is_full);
        let has_jumped = limit == Limit::Learned && self.open >= BUSY.max(2 * open_before + 2);
        self.is_urgent |= waiting > 0 || waiting_before > 0 || is_wanted || has_jumped;
    }

    /// Returns true if `waiting_max` keeps a further request of a lane from waiting for the node's limit.
    pub(crate) fn is_crowded(&mut self, lane: Lane) -> bool {
        let own = self.lane(lane).queue.len() as u32;
        self.settings
            .waiting_max
            .is_some_and(|max| self.waiting >= max || (lane != Lane::Owner && own >= max / 2))
    }

    /// Lets a request wait. Its age counts from `arrived`.
    pub(crate) fn enqueue(
        &mut self,
        applicant: Applicant,
        arrived: Instant,
        value: T,
        now: Instant,
    ) -> Ticket {
        if self.waiting == 0 {
            self.stalled_since = now;
        }
        self.last_number += 1;
        let age = (self.lease.micros(arrived), self.last_number);
        self.lane(applicant.lane)
            .queue
            .push(applicant.key(), age, value);
        self.waiting += u32::from(applicant.lane != Lane::Blocked);
        self.note(|_| (), now);
        Ticket { applicant, age }
    }

    /// Removes a request from the queue, unless it has left already.
    pub(crate) fn remove(
        &mut self,
        Ticket { applicant, age }: Ticket,
        exit: Exit,
        now: Instant,
    ) -> Option<T> {
        let value = self
            .lane(applicant.lane)
            .queue
            .remove(applicant.key(), age)?;
        if applicant.lane != Lane::Blocked {
            self.waiting -= 1;
            self.note_wait(self.seconds_since(age, now));
            self.note_refusal(exit, now);
        }
        Some(value)
    }

    /// Records a request that has ended without a place.
    pub(crate) fn note_refusal(&mut self, exit: Exit, now: Instant) {
        let count = |events: &mut PlaceProgress| {
            events.left_queue += u32::from(exit == Exit::Left);
            events.shed += u32::from(exit == Exit::Shed);
        };
        self.note(count, now);
    }

    fn is_newest_first(&mut self, now: Instant) -> bool {
        let is_announced = self
            .lease
            .grant(now)
            .is_some_and(|grant| grant.is_newest_first);
        self.departures.update(self.waiting > 0, now) || is_announced
    }

    /// Removes the request that loses its seat to `applicant`, if the queue is full and any deserves it less.
    pub(crate) fn displace_for(&mut self, applicant: Applicant, now: Instant) -> Option<T> {
        let is_newest_first = applicant.lane != Lane::Blocked && self.is_newest_first(now);
        let own = self.lane(applicant.lane).queue.waiting_of(applicant.key());
        let is_rival = |lane| {
            lane == applicant.lane || (applicant.lane == Lane::Owner && lane != Lane::Blocked)
        };
        let rivals = self.lanes.iter().filter(|state| is_rival(state.lane));
        let crowding = rivals.filter_map(|state| Some((state.queue.most_crowding()?, state.lane)));
        let ((priority, count, caller), lane) = crowding.max_by_key(|(crowding, _)| *crowding)?;
        // Among equals, the newcomer stays only if it would go first.
        let threshold = if is_newest_first { own } else { own + 2 };
        if (priority, count) < (applicant.priority, threshold) {
            return None;
        }
        let queue = &mut self.lane(lane).queue;
        queue.set_newest_first(is_newest_first);
        let value = queue.displace((priority, caller))?;
        self.waiting -= u32::from(lane != Lane::Blocked);
        self.note_refusal(Exit::Shed, now);
        Some(value)
    }

    /// Gives a place to the next waiting request, if there is a place.
    #[inline]
    pub(crate) fn next(&mut self, now: Instant) -> Option<T> {
        if self.waiting == 0 {
            None
        } else {
            self.admit_first(now)
        }
    }

    #[inline(never)]
    fn admit_first(&mut self, now: Instant) -> Option<T> {
        let is_newest_first = self.is_newest_first(now);
        for state in self
            .lanes
            .iter_mut()
            .filter(|state| state.lane != Lane::Blocked)
        {
            state.queue.set_newest_first(is_newest_first);
        }
        let free = self
            .competing()
            .filter(|state| self.obstacle(state.lane, now).is_none());
        let firsts = free.filter_map(|state| Some((state.queue.first()?, state.lane)));
        let (_, lane) = firsts.min_by_key(|(rank, _)| *rank)?;
        let ((priority, caller), age, value) = self.lane(lane).queue.pop()?;
        self.waiting -= 1;
        let wait_seconds = self.seconds_since(age, now);
        self.admit(
            Applicant {
                caller,
                priority,
                lane,
            },
            wait_seconds,
            now,
        );
        Some(value)
    }

    /// Gives a place to a waiting request of a caller's pool, if the places are only granted elsewhere and not used.
    pub(crate) fn admit_if_unused(&mut self, ticket: Ticket, now: Instant) -> bool {
        let elsewhere = self
            .lease
            .grant(now)
            .map_or(0, |grant| grant.open_elsewhere);
        let total = self.usage(now).limit.unwrap_or(u32::MAX);
        let is_admitted = self.open.saturating_add(elsewhere) < total
            && self.remove(ticket, Exit::Unused, now).is_some();
        if is_admitted {
            self.admit(ticket.applicant, 0.0, now);
        }
        is_admitted
    }

    /// Returns the queue of the requests that wait for an endpoint.
    pub(crate) fn blocked(&mut self) -> &mut Queue<T> {
        &mut self.lane(Lane::Blocked).queue
    }

    /// Frees the part of a place that counts for the cluster's limit.
    pub(crate) fn finish(&mut self, applicant: Applicant, exit: Exit, now: Instant) {
        self.lane(applicant.lane).queue.close(applicant.key());
        self.is_urgent |= self
            .lease
            .grant(now)
            .is_some_and(|grant| self.open > grant.places.saturating_add(1));
        self.open = self.open.saturating_sub(1);
        self.lease.note_use(now);
        let is_learned = self.settings.limit == Some(Limit::Learned);
        let count = |events: &mut PlaceProgress| match exit {
            Exit::Completed(since) if is_learned => {
                let seconds = now.saturating_duration_since(since).as_secs_f64().max(1e-5);
                events.completed += 1;
                events.seconds += seconds;
                events.log_seconds += seconds.ln();
                events.log_squares += seconds.ln().powi(2);
            }
            Exit::Completed(_) | Exit::Left | Exit::Shed | Exit::Unused => {}
        };
        self.note(count, now);
    }

    /// Records that a client has left, although the backend still works on its request.
    pub(crate) fn note_abandoned(&mut self, now: Instant) {
        self.note(|events| events.left_backend += 1, now);
    }

    /// Frees the part of a place that counts for the node's limit.
    pub(crate) fn release(&mut self, lane: Lane) {
        let state = self.lane(lane);
        state.held = state.held.saturating_sub(1);
    }

    /// Forgets unused lanes. Returns true if the pool has no requests, and the arbiter needs no further report.
    pub(crate) fn rest(&mut self, now: Instant) -> bool {
        self.lanes
            .retain(|state| state.held > 0 || state.queue.len() > 0);
        let is_resting = self.lanes.is_empty() && self.lease.rest(self.settings.limit, now);
        if is_resting {
            self.wait_seconds = 0.0;
        }
        is_resting
    }

    pub(crate) fn usage(&self, now: Instant) -> Usage {
        Usage {
            limit: self
                .settings
                .limit
                .and_then(|limit| self.lease.total(limit, now)),
            open: self.open,
            waiting: self.waiting,
            wait_seconds: self.wait_seconds,
        }
    }

    /// Applies a message of the arbiter.
    pub(crate) fn apply(&mut self, grant: PlaceGrant, now: Instant) {
        let has_changed = (self.open, self.waiting) != self.reported;
        let is_wanted = grant.is_wanted;
        self.is_urgent |= self.lease.apply(grant, now) || (is_wanted && has_changed);
    }

    /// Returns a report for the arbiter, if one is due. The caller adds the pool's key and the endpoints.
    pub(crate) fn report(&mut self, now: Instant) -> Option<PlaceReport> {
        let is_urgent = std::mem::take(&mut self.is_urgent);
        let limit = self
            .settings
            .limit
            .filter(|limit| self.lease.is_shared(*limit))?;
        let waiting = self.waiting;
        let has_news = self.progress != PlaceProgress::default();
        let is_sampled =
            limit == Limit::Learned && has_news && (self.lease.members > 1 || self.peak >= BUSY);
        if !is_urgent
            && !self.lease.is_due(
                if is_sampled {
                    SAMPLING * 9 / 10
                } else {
                    RENEWAL
                },
                now,
            )
        {
            return None;
        }
        self.reported = (self.open, waiting);
        // A request that waits for the node's own limit could not use a place.
        let room = self
            .settings
            .node_max
            .map_or(u32::MAX, |max| max.saturating_sub(self.held()));
        let usable = waiting.min(room);
        let newest = self
            .competing()
            .filter_map(|state| state.queue.newest())
            .max();
        let newest_seconds = newest.map_or(0.0, |age| self.seconds_since(age, now) as f32);
        let without_endpoints = |grant: &PlaceGrant| PlaceGrant {
            endpoints: Default::default(),
            ..*grant
        };
        Some(PlaceReport {
            sent_at: self.lease.note_report(now),
            limit: match limit {
                Limit::Service(places) | Limit::Caller(places) => places,
                Limit::Learned => 0,
            },
            is_of_caller: matches!(limit, Limit::Caller(_)),
            open: self.open,
            waiting: usable,
            peak: std::mem::replace(&mut self.peak, self.open + waiting),
            demands: self.demands(self.open + usable),
            stalled_seconds: now
                .saturating_duration_since(self.stalled_since)
                .as_secs_f32(),
            newest_seconds,
            progress: Some(std::mem::take(&mut self.progress)),
            grant: self.lease.grant(now).map(without_endpoints),
            ..PlaceReport::default()
        })
    }

    /// Returns the demands of the largest callers and the sums of the others, for up to `total` requests.
    fn demands(&self, mut total: u32) -> Vec<PlaceDemand> {
        let mut all = self
            .competing()
            .flat_map(|state| state.queue.demands())
            .collect_vec();
        if all.len() > NAMED_MAX {
            all.select_nth_unstable_by_key(NAMED_MAX, |(_, requests)| std::cmp::Reverse(*requests));
        }
        let mut others = Priority::ALL.map(|priority| PlaceDemand {
            priority: priority as u32,
            ..PlaceDemand::default()
        });
        for ((priority, _), requests) in all.drain(all.len().min(NAMED_MAX)..) {
            others[priority as usize].callers += 1;
            others[priority as usize].requests += requests;
        }
        let named = all
            .into_iter()
            .map(|((priority, caller), requests)| PlaceDemand {
                caller,
                priority: priority as u32,
                callers: 1,
                requests,
            });
        let mut demands = named
            .chain(others)
            .sorted_by_key(|demand| (demand.priority, demand.requests))
            .collect_vec();
        for demand in &mut demands {
            demand.requests = demand.requests.min(total);
            total -= demand.requests;
        }
        demands.retain(|demand| demand.requests > 0);
        demands
    }
}
