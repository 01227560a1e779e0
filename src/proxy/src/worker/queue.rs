//! Lets requests, calls and connections wait in their service's queue until they get a place.
//!
//! The queue belongs to all workers of the node. Its other lane, for services without a usable endpoint, is served by
//! [`waiting`](super::waiting).

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftgate_base::time;
use raftgate_overload::{
    self as overload, Applicant, Entered, Group, Lane, Obstacle, Place, Pool, Waiting,
};
use raftgate_table::policy::Standing;
use raftgate_table::{Matched, Service};
use raftgate_upstream::balance::stable_hash;
use raftgate_upstream::{Refused, ServiceLoad};

use super::Worker;
use crate::connection::Downstream;
use crate::exchange::forward::within;

/// The facts about a request that may have to wait.
#[derive(Clone, Copy)]
pub(crate) struct Waiter<'a> {
    pub(crate) matched: &'a Matched,
    pub(crate) service: &'a Arc<Service>,
    /// The connection, whose stall ends the wait. A UDP flow and a mirror have none.
    pub(crate) connection: Option<&'a Downstream>,
    pub(crate) client: IpAddr,
    pub(crate) standing: Standing,
    /// The time from which the request's age counts.
    pub(crate) arrived: Instant,
    /// The end of the request's own timeout.
    pub(crate) deadline: Option<Instant>,
}

impl<'a> Waiter<'a> {
    /// Describes a request that arrives now, and has neither a standing nor a deadline.
    pub(crate) fn new(
        matched: &'a Matched,
        service: &'a Arc<Service>,
        client: IpAddr,
    ) -> Waiter<'a> {
        Waiter {
            matched,
            service,
            connection: None,
            client,
            standing: Standing::default(),
            arrived: time::now(),
            deadline: None,
        }
    }

    pub(super) fn seating(&self) -> overload::Waiter {
        let mut groups = vec![
            Group::Service(self.service.id.name.clone()),
            Group::Client(self.client),
        ];
        groups.extend(
            self.matched
                .snapshot
                .team_of(&self.matched.rule.route)
                .cloned()
                .map(Group::Team),
        );
        overload::Waiter {
            arrived: self.arrived,
            groups,
            details: None,
        }
    }

    /// Returns the output of `future`, or `None` if `end` or the deadline passes, or if the connection stalls.
    pub(super) async fn until<T>(
        &self,
        end: Instant,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let end = self.deadline.map_or(end, |deadline| deadline.min(end));
        if time::now() >= end {
            return None;
        }
        let Some(connection) = self.connection else {
            return tokio::time::timeout_at(end.into(), future).await.ok();
        };
        let _active = connection.keep_active();
        within(connection, Some(end), pin!(future)).await
    }
}

/// The result of [`Worker::enter_queue`].
pub(crate) enum Entry {
    Admitted(Place),
    /// The request must be passed to [`Worker::await_place`].
    Queued(Queued),
}

/// A request in a queue, unless it has found the queue full.
pub(crate) struct Queued {
    waiting: Option<Waiting>,
    /// The limit that makes the request wait, and the time for which it may.
    pub(crate) refused: Refused,
    time_max: Duration,
}

impl Worker {
    pub(super) fn applicant(&self, waiter: &Waiter<'_>) -> Applicant {
        let Waiter {
            matched,
            service,
            standing,
            ..
        } = waiter;
        let team = matched
            .snapshot
            .foreign_team(&matched.rule.route, &service.id.name);
        Applicant {
            caller: standing.caller_or(waiter.client),
            priority: standing.priority,
            lane: team.map_or(Lane::Owner, |team| {
                Lane::Team(stable_hash(team.as_str().as_bytes()))
            }),
        }
    }

    /// Returns the pool of the request's service. A trial's version shares that of the stored service if both
    /// describe the same workers.
    fn pool_of(
        &self,
        Waiter {
            matched, service, ..
        }: &Waiter<'_>,
    ) -> Arc<Pool> {
        if service.id.trial().is_some() {
            let table = self.live.load();
            let has_same_workers = |stored: &&Arc<Service>| {
                stored.spec.overload == service.spec.overload
                    && stored.endpoints() == service.endpoints()
            };
            if let Some(stored) = table.service(&service.id.name).filter(has_same_workers) {
                return self.upstreams.pool(&table, stored);
            }
        }
        self.upstreams.pool(&matched.snapshot, service)
    }

    /// Gives a request a place, or queues it. The service must [have a queue](ServiceLoad::has_queue).
    pub(crate) fn enter_queue(&self, waiter: &Waiter<'_>) -> Entry {
        let queued = |waiting, obstacle: Obstacle| {
            let (refused, time_max) = Refused::of(&waiter.service.spec, obstacle);
            Entry::Queued(Queued {
                waiting,
                refused,
                time_max,
            })
        };
        match self
            .pool_of(waiter)
            .enter(self.applicant(waiter), || waiter.seating())
        {
            Entered::Now(place) => Entry::Admitted(place),
            Entered::Later(waiting, obstacle) => queued(Some(waiting), obstacle),
            Entered::Never(obstacle) => queued(None, obstacle),
        }
    }

    /// Waits until a queued request has a place.
    pub(crate) async fn await_place(
        &self,
        waiter: &Waiter<'_>,
        queued: Queued,
    ) -> Result<Place, Refused> {
        let name = waiter.service.id.name.as_str();
        let start = time::now();
        let mut place = None;
        if let Some(mut waiting) = queued.waiting {
            let _timer = QueueTimer {
                worker: self,
                service: name,
                start,
            };
            let end = start + queued.time_max;
            place = waiter
                .until(end, waiting.place())
                .await
                .and_then(Result::ok);
            if time::now() >= end {
                waiting.expire();
            }
        }
        place.ok_or_else(|| self.count_refusal(waiter.service, queued.refused))
    }

    /// Returns a place, after a wait if necessary, or `None` if the service has no queue.
    pub(crate) async fn take_place(&self, waiter: &Waiter<'_>) -> Result<Option<Place>, Refused> {
        if !ServiceLoad::has_queue(&waiter.service.spec) {
            return Ok(None);
        }
        match self.enter_queue(waiter) {
            Entry::Admitted(place) => Ok(Some(place)),
            Entry::Queued(queued) => Box::pin(self.await_place(waiter, queued)).await.map(Some),
        }
    }

    /// Returns a place for a request that cannot wait, if one is free.
    pub(crate) fn try_place(&self, waiter: &Waiter<'_>) -> Option<Place> {
        self.pool_of(waiter).try_enter(self.applicant(waiter))
    }

    /// Counts a request that a limit or the breaker has refused.
    pub(crate) fn count_refusal(&self, service: &Service, refused: Refused) -> Refused {
        self.metrics
            .limit_exceeded
            .with_label_values(&[service.id.name.as_str(), refused.as_str()])
            .inc();
        refused
    }
}

/// Measures a wait until this guard is dropped, so that a leaving client counts too.
struct QueueTimer<'a> {
    worker: &'a Worker,
    service: &'a str,
    start: Instant,
}

impl Drop for QueueTimer<'_> {
    fn drop(&mut self) {
        let durations = self
            .worker
            .metrics
            .queue_duration
            .with_label_values(&[self.service]);
        durations.observe(time::since(self.start).as_secs_f64());
    }
}
