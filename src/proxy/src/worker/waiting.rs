//! Keeps the requests, calls and connections that wait until their service has a usable endpoint.
//!
//! The worker's tick releases them in the order of their arrival, in batches that grow from tick to tick.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgate_base::{memory, time};
use raftgate_model::drain::DEFAULT_WAIT;
use raftgate_model::{Name, ResourceKey, Revision};
use raftgate_table::{CompiledRule, Matched, Service, ServiceId, Snapshot};
use raftgate_upstream::census::Waits;
use tokio::sync::oneshot;

use super::Worker;
use crate::connection::Downstream;
use crate::exchange::forward::within;

/// The numbers of requests that a worker releases to a service in the first tick, and at most.
const BATCH_MIN: usize = 16;
const BATCH_MAX: usize = 256;
/// The interval at which the endpoints of a service with waiting requests are probed.
const HURRY_INTERVAL: Duration = Duration::from_millis(300);

/// The number of waiting requests on a node: 30,000, or fewer under a memory limit of less than 4 GiB.
static NODE_MAX: LazyLock<usize> = LazyLock::new(|| 30_000 * (memory::share(32) >> 20) / 128);

/// A group of waiting requests that has a limit.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Group {
    Node,
    Team(Name),
    Service(Name),
    Client(IpAddr),
}

impl Group {
    fn limit(&self, node_max: usize) -> usize {
        match self {
            Group::Node => node_max,
            Group::Team(_) | Group::Service(_) => node_max / 2,
            Group::Client(_) => node_max / 3,
        }
    }
}

/// The numbers of waiting requests on all workers.
#[derive(Debug, Default)]
pub(crate) struct Shares(Mutex<HashMap<Group, usize>>);

impl Shares {
    /// Counts a request in all its groups, unless one of them is full.
    fn take(&self, groups: &[Group], node_max: usize) -> bool {
        let mut counts = self.0.lock();
        let has_room = groups.iter().all(|group| {
            counts
                .get(group)
                .is_none_or(|count| *count < group.limit(node_max))
        });
        for group in groups.iter().filter(|_| has_room) {
            *counts.entry(group.clone()).or_default() += 1;
        }
        has_room
    }

    fn give_back(&self, groups: &[Group]) {
        let mut counts = self.0.lock();
        for group in groups {
            let rest = counts.remove(group).filter(|count| *count > 1);
            counts.extend(rest.map(|count| (group.clone(), count - 1)));
        }
    }
}

/// A request's position in the order and the start of its wait, which it keeps if it has to wait again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    number: u64,
    since: Instant,
}

/// The facts about a request that wants to wait.
pub(crate) struct Waiter<'a> {
    pub(crate) matched: &'a Matched,
    pub(crate) service: &'a Service,
    /// The connection, whose stall ends the wait.
    pub(crate) connection: &'a Downstream,
    pub(crate) client: IpAddr,
    /// The end of the request's own timeout.
    pub(crate) deadline: Option<Instant>,
}

/// The reason why a wait ends without an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotReleased {
    /// Too many requests are waiting.
    Full,
    TimedOut,
}

#[derive(Debug)]
struct Parked {
    rule: Arc<CompiledRule>,
    /// The latest revision that is known to have `rule`.
    revision: Revision,
    /// The time at which the request runs out of time.
    end: Instant,
    release: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Queue {
    parked: BTreeMap<u64, Parked>,
    /// The size of the last batch, or 0 if the service had no endpoint then.
    batch: usize,
    hurried_at: Option<Instant>,
}

/// The waiting requests of one worker.
#[derive(Debug)]
pub(crate) struct Waiting {
    queues: RefCell<HashMap<ServiceId, Queue>>,
    /// The results of the waits that have ended, by service.
    ended: RefCell<HashMap<String, Waits>>,
    next_number: Cell<u64>,
    shares: Arc<Shares>,
}

impl Waiting {
    pub(super) fn new(shares: Arc<Shares>) -> Waiting {
        Waiting {
            queues: RefCell::default(),
            ended: RefCell::default(),
            next_number: Cell::new(0),
            shares,
        }
    }

    pub(super) fn count(&self, service: &str) -> u64 {
        let queues = self.queues.borrow();
        let own = queues.iter().filter(|(id, _)| id.name.as_str() == service);
        own.map(|(_, queue)| queue.parked.len() as u64).sum()
    }

    pub(super) fn results(&self, service: &str) -> Waits {
        let queues = self.queues.borrow();
        let own = queues.iter().filter(|(id, _)| id.name.as_str() == service);
        let parked = own.flat_map(|(_, queue)| queue.parked.values());
        let first_end = parked.map(|parked| parked.end).min();
        Waits {
            time_left: first_end.map(|end| end.saturating_duration_since(time::now())),
            ..self
                .ended
                .borrow()
                .get(service)
                .copied()
                .unwrap_or_default()
        }
    }
}

/// The way in which a wait has ended.
#[derive(Debug, Clone, Copy)]
enum Ending {
    Released,
    Failed(NotReleased),
    Abandoned,
}

/// A request's seat in a queue, which becomes free when this guard is dropped.
struct Seat<'a> {
    worker: &'a Worker,
    service: &'a ServiceId,
    number: u64,
    groups: Vec<Group>,
    ending: Ending,
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        let Worker {
            waiting, metrics, ..
        } = self.worker;
        if let Some(queue) = waiting.queues.borrow_mut().get_mut(self.service) {
            queue.parked.remove(&self.number);
        }
        waiting.shares.give_back(&self.groups);
        metrics.waiting_requests.dec();
        self.worker.count_wait(&self.service.name, self.ending);
    }
}

impl Worker {
    /// Counts a wait for the metrics, and for the deploy that may have caused it.
    fn count_wait(&self, service: &Name, ending: Ending) {
        let label = match ending {
            Ending::Released => "released",
            Ending::Failed(NotReleased::Full) => "full",
            Ending::Failed(NotReleased::TimedOut) => "timed_out",
            Ending::Abandoned => "abandoned",
        };
        let labels = [service.as_str(), label];
        self.metrics.waits.with_label_values(&labels).inc();
        let mut ended = self.waiting.ended.borrow_mut();
        let results = ended.entry(service.to_string()).or_default();
        results.failed += u64::from(matches!(ending, Ending::Failed(_)));
        results.abandoned += u64::from(matches!(ending, Ending::Abandoned));
    }

    /// Returns the time for which a request may wait for an endpoint of `service`, if it may wait at all.
    pub(crate) fn wait_limit(&self, service: &Service) -> Option<Duration> {
        let of_marks = self.upstreams.wait_of_marks(service.id.name.as_str());
        service.spec.wait_for_endpoint.max(of_marks)
    }

    /// Returns true if marks keep all requests away from a service.
    pub(super) fn has_marked_all(&self, service: &str) -> bool {
        let table = self.live.load();
        let found = Name::in_effect(service)
            .ok()
            .and_then(|name| table.service(&name));
        let mut weighted = found
            .into_iter()
            .flat_map(|found| found.endpoints())
            .filter(|endpoint| endpoint.weight > 0);
        self.upstreams.has_marks_on(service)
            && weighted.all(|endpoint| {
                self.upstreams
                    .marked_for(service, &endpoint.address)
                    .is_some()
            })
    }

    /// Waits until the service has a usable endpoint, or until the request's rule or service has changed.
    pub(crate) async fn wait_for_endpoint(
        &self,
        waiter: Waiter<'_>,
        turn: &mut Option<Turn>,
    ) -> Result<(), NotReleased> {
        let Waiter {
            matched,
            service,
            connection,
            ..
        } = waiter;
        let waiting = &self.waiting;
        let turn = *turn.get_or_insert_with(|| Turn {
            number: waiting.next_number.replace(waiting.next_number.get() + 1),
            since: time::now(),
        });
        let name = &service.id.name;
        // The mark may have ended since the caller's decision, and the next tick then releases the request.
        let end = turn.since + self.wait_limit(service).unwrap_or(DEFAULT_WAIT);
        let end = waiter.deadline.map_or(end, |deadline| deadline.min(end));
        let mut groups = vec![
            Group::Node,
            Group::Service(name.clone()),
            Group::Client(waiter.client),
        ];
        groups.extend(
            matched
                .snapshot
                .team_of(&matched.rule.route)
                .cloned()
                .map(Group::Team),
        );
        if !waiting.shares.take(&groups, *NODE_MAX) {
            self.count_wait(name, Ending::Failed(NotReleased::Full));
            return Err(NotReleased::Full);
        }
        self.metrics.waiting_requests.inc();
        let mut seat = Seat {
            worker: self,
            service: &service.id,
            number: turn.number,
            groups,
            ending: Ending::Abandoned,
        };
        let (release, released) = oneshot::channel();
        let parked = Parked {
            rule: Arc::clone(&matched.rule),
            revision: matched.snapshot.revision,
            end,
            release,
        };
        waiting
            .queues
            .borrow_mut()
            .entry(service.id.clone())
            .or_default()
            .parked
            .insert(turn.number, parked);
        let _active = connection.keep_active();
        let is_released = time::now() < end
            && within(connection, Some(end), pin!(released))
                .await
                .is_some();
        let result = is_released.then_some(()).ok_or(NotReleased::TimedOut);
        seat.ending = result.map_or_else(Ending::Failed, |()| Ending::Released);
        result
    }

    /// Releases the next batch of each queue whose requests can go on.
    pub(super) fn release_waiting(&self) {
        let mut queues = self.waiting.queues.borrow_mut();
        queues.retain(|_, queue| !queue.parked.is_empty());
        if queues.is_empty() {
            return;
        }
        let table = self.live.load();
        for (id, queue) in queues.iter_mut() {
            let hurries = queue
                .hurried_at
                .is_none_or(|at| self.now() >= at + HURRY_INTERVAL);
            if hurries {
                queue.hurried_at = Some(self.now());
            }
            let is_open = !self.is_blocked(table.table_of(id), id, hurries);
            let size = (2 * queue.batch).clamp(BATCH_MIN, BATCH_MAX);
            let is_due = |_: &u64, parked: &mut Parked| is_open || !parked.is_current(&table);
            let batch = Vec::from_iter(queue.parked.extract_if(.., is_due).take(size));
            queue.batch = batch.len();
            for (_, parked) in batch {
                // This cannot fail, because a request that leaves removes its entry.
                let _ = parked.release.send(());
            }
        }
    }

    /// Returns true if a new request for the service would wait.
    pub(crate) fn is_blocked(&self, table: &Snapshot, id: &ServiceId, hurries: bool) -> bool {
        table.service(&id.name).is_some_and(|service| {
            service.id == *id
                && self.wait_limit(service).is_some()
                && !self.upstreams.has_usable(table, service, hurries)
                && !self.upstreams.has_usable_fallback(table, service)
        })
    }
}

impl Parked {
    /// Returns false if the request's rule has changed, so that it may now lead to another service.
    fn is_current(&mut self, table: &Snapshot) -> bool {
        if self.revision == table.revision {
            return true;
        }
        let key = ResourceKey::new(self.rule.kind(), self.rule.route.clone());
        let mut rules = table
            .with_trials()
            .filter_map(|table| table.rules_of(&key))
            .flatten();
        let is_current = rules.any(|rule| Arc::ptr_eq(rule, &self.rule));
        if is_current {
            self.revision = table.revision;
        }
        is_current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_service_or_team_can_take_all_places() {
        let name = |text| Name::new(text).unwrap();
        let groups = |team, service, client| {
            vec![
                Group::Node,
                Group::Team(name(team)),
                Group::Service(name(service)),
                Group::Client([10, 0, 0, client].into()),
            ]
        };
        let shares = Shares::default();
        let mut taken = Vec::new();
        for (groups, expected) in [
            (groups("a", "a1", 1), 4),
            (groups("a", "a1", 2), 2),
            (groups("a", "a2", 3), 0),
            (groups("b", "b1", 3), 4),
            (groups("c", "c1", 4), 2),
        ] {
            let count = (0..12).filter(|_| shares.take(&groups, 12)).count();
            assert_eq!(count, expected, "{groups:?}");
            taken.extend(std::iter::repeat_n(groups, count));
        }
        taken.iter().for_each(|groups| shares.give_back(groups));
        assert!(shares.0.lock().is_empty());
    }
}
