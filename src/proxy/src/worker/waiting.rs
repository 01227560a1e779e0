//! Lets requests, calls and connections wait in their service's queue until the service has a usable endpoint.
//!
//! Each worker with such requests releases some in every tick, in the queue's order. The batches grow with each tick.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_model::drain::DEFAULT_WAIT;
use raftgate_model::{Name, ResourceKey, Revision};
use raftgate_overload::Pool;
use raftgate_table::{CompiledRule, Service, ServiceId, Snapshot};
use raftgate_upstream::census::Waits;

use super::Worker;
use super::queue::Waiter;

/// The numbers of requests that a worker releases to a service in the first tick, and at most.
const BATCH_MIN: usize = 16;
const BATCH_MAX: usize = 256;
/// The interval at which the endpoints of a service with waiting requests are probed.
const HURRY_INTERVAL: Duration = Duration::from_millis(300);

/// The reason why a wait ends without an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotReleased {
    /// Too many requests are waiting.
    Full,
    TimedOut,
}

/// The facts that the queue keeps about a request.
#[derive(Debug)]
struct Parked {
    rule: Arc<CompiledRule>,
    /// The latest revision that is known to have `rule`.
    revision: Revision,
    /// The time at which the request runs out of time.
    end: Instant,
}

/// A service for which requests of this worker are waiting.
#[derive(Debug)]
struct Blocked {
    pool: Arc<Pool>,
    /// The number of those requests.
    count: u64,
    /// The size of the last batch, or 0 if the service had no endpoint then.
    batch: usize,
    hurried_at: Option<Instant>,
}

/// The waiting requests of one worker.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    services: RefCell<HashMap<ServiceId, Blocked>>,
    /// The results of the waits that have ended, by service.
    ended: RefCell<HashMap<String, Waits>>,
}

impl Waiting {
    pub(super) fn count(&self, service: &str) -> u64 {
        let services = self.services.borrow();
        let own = services
            .iter()
            .filter(|(id, _)| id.name.as_str() == service);
        own.map(|(_, blocked)| blocked.count).sum()
    }

    pub(super) fn results(&self, service: &str) -> Waits {
        let mut first_end = None;
        for (_, blocked) in self
            .services
            .borrow()
            .iter()
            .filter(|(id, _)| id.name.as_str() == service)
        {
            blocked.pool.inspect_blocked(|parked: &Parked| {
                first_end = Some(parked.end.min(first_end.unwrap_or(parked.end)))
            });
        }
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

/// Counts a waiting request for its worker, until this guard is dropped.
struct Counted<'a> {
    worker: &'a Worker,
    service: &'a ServiceId,
    ending: Ending,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if let Some(blocked) = self
            .worker
            .waiting
            .services
            .borrow_mut()
            .get_mut(self.service)
        {
            blocked.count -= 1;
        }
        self.worker.metrics.waiting_requests.dec();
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

    /// Waits until the service has a usable endpoint, or until the request's rule or service has changed. `since` is
    /// the start of the request's first wait, which later waits continue.
    pub(crate) async fn wait_for_endpoint(
        &self,
        waiter: Waiter<'_>,
        since: &mut Option<Instant>,
    ) -> Result<(), NotReleased> {
        let Waiter {
            matched, service, ..
        } = waiter;
        // The mark may have ended since the caller's decision, and the next tick then releases the request.
        let end =
            *since.get_or_insert_with(time::now) + self.wait_limit(service).unwrap_or(DEFAULT_WAIT);
        let parked = Parked {
            rule: Arc::clone(&matched.rule),
            revision: matched.snapshot.revision,
            end: waiter.deadline.map_or(end, |deadline| deadline.min(end)),
        };
        let pool = Arc::clone(self.upstreams.load(service).pool());
        let mut seating = waiter.seating();
        seating.details = Some(Box::new(parked));
        let waiting = pool.block(self.applicant(&waiter), seating);
        let new = || Blocked {
            pool,
            count: 0,
            batch: 0,
            hurried_at: None,
        };
        self.waiting
            .services
            .borrow_mut()
            .entry(service.id.clone())
            .or_insert_with(new)
            .count += 1;
        self.metrics.waiting_requests.inc();
        let mut counted = Counted {
            worker: self,
            service: &service.id,
            ending: Ending::Abandoned,
        };
        let released = match waiting {
            Ok(mut waiting) => waiter.until(end, waiting.released()).await,
            Err(full) => Some(Err(full)),
        };
        let result = released
            .ok_or(NotReleased::TimedOut)
            .and_then(|result| result.map_err(|_| NotReleased::Full));
        counted.ending = result.map_or_else(Ending::Failed, |()| Ending::Released);
        result
    }

    /// Releases the next batch of each service whose requests can go on.
    pub(super) fn release_waiting(&self) {
        let mut services = self.waiting.services.borrow_mut();
        services.retain(|_, blocked| blocked.count > 0);
        if services.is_empty() {
            return;
        }
        let table = self.live.load();
        for (id, blocked) in services.iter_mut() {
            let hurries = blocked
                .hurried_at
                .is_none_or(|at| self.now() >= at + HURRY_INTERVAL);
            if hurries {
                blocked.hurried_at = Some(self.now());
            }
            let is_open = !self.is_blocked(table.table_of(id), id, hurries);
            let size = (2 * blocked.batch).clamp(BATCH_MIN, BATCH_MAX);
            blocked.batch = blocked
                .pool
                .release_blocked(size, is_open, |parked: &mut Parked| {
                    !parked.is_current(&table)
                });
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
