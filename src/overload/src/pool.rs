//! A gate behind a lock, with guards for its places and for its waiting requests.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::pb::peer::{PlaceGrant, PlaceReport};
use raftgate_base::time;
use raftgate_model::spec::Priority;
use tokio::sync::oneshot;

use crate::gate::{Applicant, Exit, Gate, Lane, Obstacle, Settings, Ticket, Usage};
use crate::lease::{Lease, Limit};
use crate::places::Shared;
use crate::seats::{Group, Seat};

/// The time for which a request waits for a place of `concurrency`. The caller's previous request may just have ended
/// on another node.
const CALLER_WAIT: Duration = Duration::from_millis(100);
/// The number of endpoints in a report.
const ENDPOINTS_MAX: usize = 256;

/// A request that may have to wait.
#[derive(Debug)]
pub struct Waiter {
    /// The time from which the request's age counts.
    pub arrived: Instant,
    /// The groups whose seats the request takes.
    pub groups: Vec<Group>,
    /// The caller's own data, for [`Pool::release_blocked`] and [`Pool::inspect_blocked`].
    pub details: Option<Box<dyn Any + Send>>,
}

/// A waiting request. Dropping it without a message displaces the request.
#[derive(Debug)]
struct Parked {
    admitted: oneshot::Sender<()>,
    details: Option<Box<dyn Any + Send>>,
    _seat: Option<Seat>,
}

/// The result of [`Pool::enter`].
#[derive(Debug)]
pub enum Entered {
    /// The request has a place.
    Now(Place),
    /// The request waits because of this limit.
    Later(Waiting, Obstacle),
    /// The request would have to wait because of this limit, but the queue is full.
    Never(Obstacle),
}

/// The error for a request that has found the queue full, or has lost its seat to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

/// The open requests of one endpoint: those of this node, and those of all other nodes.
pub type EndpointCounts = Arc<[AtomicU32; 2]>;

/// One pool on this node, for all workers.
#[derive(Debug)]
pub struct Pool {
    key: u64,
    shared: Arc<Shared>,
    gate: Mutex<Gate<Parked>>,
    /// Whether the pool is in the node's list of urgent reports.
    is_listed: AtomicBool,
    endpoints: Mutex<Vec<(u64, EndpointCounts)>>,
}

impl Pool {
    pub(crate) fn new(key: u64, shared: &Arc<Shared>) -> Arc<Pool> {
        let lease = Lease::new(shared.epoch, shared.members());
        Arc::new(Pool {
            key,
            shared: Arc::clone(shared),
            gate: Mutex::new(Gate::new(lease, time::now())),
            is_listed: AtomicBool::new(false),
            endpoints: Mutex::default(),
        })
    }

    /// Changes the gate, and then admits the requests that have room.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut Gate<Parked>, Instant) -> R) -> R {
        let now = time::now();
        let mut gate = self.gate.lock();
        let result = change(&mut gate, now);
        self.settle(gate, now);
        result
    }

    #[inline]
    fn settle(self: &Arc<Self>, mut gate: MutexGuard<'_, Gate<Parked>>, now: Instant) {
        admit_waiting(&mut gate, now);
        let is_urgent = gate.is_urgent
            && gate
                .settings
                .limit
                .is_some_and(|limit| gate.lease.is_shared(limit));
        drop(gate);
        if is_urgent && !self.is_listed.swap(true, Ordering::AcqRel) {
            self.shared.hurry(self);
        }
    }

    /// Applies the current limits. Call it regularly while requests wait, because a share can grow with time.
    pub fn configure(self: &Arc<Self>, settings: Settings) {
        self.change(|gate, _| {
            gate.is_urgent |= gate.settings.limit != settings.limit;
            gate.settings = settings;
            gate.lease.members = self.shared.members();
        });
    }

    /// Sets the hashes and the counts of the service's endpoints. The pool reports the first count of each, and updates
    /// the second while it is full.
    pub fn set_endpoints(&self, endpoints: Vec<(u64, EndpointCounts)>) {
        *self.endpoints.lock() = endpoints;
    }

    /// Returns a place if there is one for a request that cannot wait.
    pub fn try_enter(self: &Arc<Self>, applicant: Applicant) -> Option<Place> {
        self.change(|gate, now| {
            admit_waiting(gate, now);
            gate.try_enter(applicant, now)
                .ok()
                .map(|()| self.place(applicant, now))
        })
    }

    /// Gives a request a place, or lets it wait. `waiter` is called only if it must wait.
    pub fn enter(
        self: &Arc<Self>,
        applicant: Applicant,
        waiter: impl FnOnce() -> Waiter,
    ) -> Entered {
        self.change(|gate, now| {
            admit_waiting(gate, now);
            let Err(obstacle) = gate.try_enter(applicant, now) else {
                return Entered::Now(self.place(applicant, now));
            };
            let is_crowded = obstacle == Obstacle::Node && gate.is_crowded(applicant.lane);
            match self.park(gate, applicant, waiter(), is_crowded, now) {
                Ok(waiting) => Entered::Later(waiting, obstacle),
                Err(Full) => {
                    gate.note_refusal(Exit::Shed, now);
                    Entered::Never(obstacle)
                }
            }
        })
    }

    /// Lets a request wait until [`Pool::release_blocked`] releases it.
    ///
    /// # Errors
    ///
    /// Fails if too many requests are waiting.
    pub fn block(self: &Arc<Self>, applicant: Applicant, waiter: Waiter) -> Result<Waiting, Full> {
        let applicant = Applicant {
            lane: Lane::Blocked,
            ..applicant
        };
        self.change(|gate, now| self.park(gate, applicant, waiter, false, now))
    }

    fn park(
        self: &Arc<Self>,
        gate: &mut Gate<Parked>,
        applicant: Applicant,
        waiter: Waiter,
        is_crowded: bool,
        now: Instant,
    ) -> Result<Waiting, Full> {
        let take_seat = || self.shared.seats.take(&waiter.groups);
        let seat = if is_crowded { None } else { take_seat() };
        let seat = seat.or_else(|| {
            drop(gate.displace_for(applicant, now)?);
            take_seat()
        });
        let parked = |admitted| {
            Some(Parked {
                admitted,
                details: waiter.details,
                _seat: Some(seat?),
            })
        };
        let (sender, admitted) = oneshot::channel();
        let ticket = gate.enqueue(applicant, waiter.arrived, parked(sender).ok_or(Full)?, now);
        Ok(Waiting {
            pool: Arc::clone(self),
            ticket: Some(ticket),
            admitted,
        })
    }

    /// Returns one of a caller's `limit` places, or `None` if all are in use.
    pub(crate) async fn enter_as_caller(self: &Arc<Self>, limit: u32) -> Option<Place> {
        let applicant = Applicant {
            caller: 1,
            priority: Priority::Normal,
            lane: Lane::Owner,
        };
        let entered = self.change(|gate, now| {
            gate.settings.limit = Some(Limit::Caller(limit));
            gate.lease.members = self.shared.members();
            admit_waiting(gate, now);
            let usage = gate.usage(now);
            if usage.open + usage.waiting >= limit {
                return Entered::Never(Obstacle::Cluster);
            } else if gate.try_enter(applicant, now).is_ok() {
                return Entered::Now(self.place(applicant, now));
            }
            // The wait is short and the limit bounds the number, so these requests need no seat.
            let (sender, admitted) = oneshot::channel();
            let ticket = gate.enqueue(
                applicant,
                now,
                Parked {
                    admitted: sender,
                    details: None,
                    _seat: None,
                },
                now,
            );
            Entered::Later(
                Waiting {
                    pool: Arc::clone(self),
                    ticket: Some(ticket),
                    admitted,
                },
                Obstacle::Cluster,
            )
        });
        let mut waiting = match entered {
            Entered::Now(place) => return Some(place),
            Entered::Later(waiting, _) => waiting,
            Entered::Never(_) => return None,
        };
        if let Ok(place) = tokio::time::timeout(CALLER_WAIT, waiting.place()).await {
            return place.ok();
        }
        // The arbiter or another node is slow or dead, which is no reason to refuse the caller.
        let ticket = waiting.ticket?;
        let is_admitted = self.change(|gate, now| gate.admit_if_unused(ticket, now));
        (is_admitted || waiting.admitted.try_recv().is_ok()).then(|| {
            waiting.ticket = None;
            self.place(applicant, time::now())
        })
    }

    fn place(self: &Arc<Self>, applicant: Applicant, since: Instant) -> Place {
        Place {
            pool: Arc::clone(self),
            applicant,
            since,
            is_finished: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
        }
    }

    /// Releases up to `count` of the requests that wait for an endpoint, and returns their number. It releases them in
    /// their order if `is_open`, and otherwise those whose details satisfy `is_outdated`.
    pub fn release_blocked<D: 'static>(
        &self,
        count: usize,
        is_open: bool,
        is_outdated: impl Fn(&mut D) -> bool,
    ) -> usize {
        let mut gate = self.gate.lock();
        let queue = gate.blocked();
        let released = if is_open {
            std::iter::from_fn(|| queue.pop())
                .take(count)
                .map(|(.., parked)| parked)
                .collect()
        } else {
            queue.extract(count, |parked| {
                parked
                    .details
                    .as_mut()
                    .and_then(|details| details.downcast_mut())
                    .is_some_and(&is_outdated)
            })
        };
        let count = released.len();
        released.into_iter().for_each(Parked::admit);
        count
    }

    /// Calls `inspect` with the details of each request that waits for an endpoint.
    pub fn inspect_blocked<D: 'static>(&self, inspect: impl FnMut(&D)) {
        let mut gate = self.gate.lock();
        let all = gate.blocked().values();
        all.filter_map(|parked| parked.details.as_ref()?.downcast_ref())
            .for_each(inspect);
    }

    /// Returns the pool's state on this node.
    pub fn usage(&self) -> Usage {
        self.gate.lock().usage(time::now())
    }

    /// Returns true if requests wait for a place on this node, or on another that needs this node's places.
    pub fn has_waiting_anywhere(&self) -> bool {
        let gate = self.gate.lock();
        gate.waiting() > 0
            || gate
                .lease
                .grant(time::now())
                .is_some_and(|grant| grant.is_wanted)
    }

    /// Returns true if the backend's workers are all busy, as far as this node knows it.
    pub fn is_saturated(&self) -> bool {
        let is_full = self.gate.lock().lease.is_full(time::now());
        is_full
            || self
                .usage()
                .limit
                .is_some_and(|limit| self.open_everywhere() >= limit - limit.div_ceil(3))
    }

    /// Returns the number of open requests on all nodes, as far as this node knows it.
    pub(crate) fn open_everywhere(&self) -> u32 {
        let now = time::now();
        let gate = self.gate.lock();
        gate.usage(now).open.saturating_add(
            gate.lease
                .grant(now)
                .map_or(0, |grant| grant.open_elsewhere),
        )
    }

    pub(crate) fn report(&self, now: Instant) -> Option<PlaceReport> {
        self.is_listed.store(false, Ordering::Release);
        let report = self.gate.lock().report(now)?;
        let endpoints = self.endpoints.lock();
        let open = endpoints
            .iter()
            .map(|(hash, counts)| (*hash, counts[0].load(Ordering::Relaxed)));
        let is_full = report.grant.as_ref().is_some_and(|grant| grant.is_full);
        let open = open
            .take(if is_full { ENDPOINTS_MAX } else { 0 })
            .filter(|(_, count)| *count > 0);
        Some(PlaceReport {
            pool: self.key,
            endpoints: open.collect(),
            ..report
        })
    }

    pub(crate) fn apply(self: &Arc<Self>, grant: PlaceGrant) {
        self.note_elsewhere(Some(&grant));
        self.change(|gate, now| gate.apply(grant, now));
    }

    fn note_elsewhere(&self, grant: Option<&PlaceGrant>) {
        for (hash, counts) in self.endpoints.lock().iter().take(ENDPOINTS_MAX) {
            let elsewhere = grant.and_then(|grant| grant.endpoints.get(hash));
            counts[1].store(elsewhere.copied().unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Forgets what has ended. Returns true if the pool has no state worth keeping.
    pub(crate) fn rest(&self, now: Instant) -> bool {
        let mut gate = self.gate.lock();
        let has_grant = gate.lease.grant(now).is_some();
        let is_resting = gate.rest(now);
        drop(gate);
        if !has_grant {
            self.note_elsewhere(None);
        }
        is_resting
    }
}

#[inline]
fn admit_waiting(gate: &mut Gate<Parked>, now: Instant) {
    while let Some(parked) = gate.next(now) {
        parked.admit();
    }
}

impl Parked {
    fn admit(self) {
        // This cannot fail, because a request that leaves first removes its entry.
        let _ = self.admitted.send(());
    }
}

/// A request in a queue. Dropping this guard means that its client has left.
#[derive(Debug)]
pub struct Waiting {
    pool: Arc<Pool>,
    /// The position, until the wait has ended.
    ticket: Option<Ticket>,
    admitted: oneshot::Receiver<()>,
}

impl Waiting {
    /// Waits until the request has a place. Cancelling the future does not end the wait.
    ///
    /// # Errors
    ///
    /// Fails if another request has displaced this one.
    pub async fn place(&mut self) -> Result<Place, Full> {
        let applicant = self.ticket.ok_or(Full)?.applicant;
        self.released().await?;
        Ok(self.pool.place(applicant, time::now()))
    }

    /// Like [`Waiting::place`], for a request that waits for an endpoint.
    ///
    /// # Errors
    ///
    /// Fails if another request has displaced this one.
    pub async fn released(&mut self) -> Result<(), Full> {
        let result = (&mut self.admitted).await;
        self.ticket = None;
        result.map_err(|_| Full)
    }

    /// Ends the wait because the request has waited for as long as the service allows.
    pub fn expire(mut self) {
        self.leave(Exit::Shed);
    }

    fn leave(&mut self, exit: Exit) {
        let Some(ticket) = self.ticket.take() else {
            return;
        };
        let applicant = ticket.applicant;
        self.pool.change(|gate, now| {
            let was_admitted =
                gate.remove(ticket, exit, now).is_none() && self.admitted.try_recv().is_ok();
            if was_admitted && applicant.lane != Lane::Blocked {
                gate.finish(applicant, Exit::Unused, now);
                gate.release(applicant.lane);
            }
        });
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.leave(Exit::Left);
    }
}

/// A request's place, which becomes free when this guard is dropped.
#[derive(Debug)]
pub struct Place {
    pool: Arc<Pool>,
    applicant: Applicant,
    since: Instant,
    /// Whether the backend has responded.
    is_used: AtomicBool,
    /// Whether the place no longer counts for the cluster's limit.
    is_finished: AtomicBool,
}

impl Place {
    /// Records that the backend has responded, so that the request's time says something about the backend.
    pub fn note_response(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Records that the client or the rule has given up, while the backend had the request.
    pub fn note_abandoned(&self) {
        self.pool.change(Gate::note_abandoned);
    }

    /// Records that the request no longer occupies a worker. It still counts for the node's own limits.
    pub fn finish(&self) {
        self.pool.change(|gate, now| self.finish_in(gate, now));
    }

    fn finish_in(&self, gate: &mut Gate<Parked>, now: Instant) {
        if !self.is_finished.swap(true, Ordering::Relaxed) {
            let exit = if self.is_used.load(Ordering::Relaxed) {
                Exit::Completed(self.since)
            } else {
                Exit::Unused
            };
            gate.finish(self.applicant, exit, now);
        }
    }
}

/// Places are equal only if they are the same.
impl PartialEq for Place {
    fn eq(&self, other: &Place) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Place {}

impl Drop for Place {
    fn drop(&mut self) {
        let mut gate = self.pool.gate.lock();
        gate.release(self.applicant.lane);
        if !*self.is_finished.get_mut() || gate.waiting() > 0 {
            let now = time::now();
            self.finish_in(&mut gate, now);
            self.pool.settle(gate, now);
        }
    }
}
