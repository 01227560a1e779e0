//! A node's share of a pool, and the times at which the node reports to the pool's arbiter.
//!
//! A grant's lifetime counts from the report that it responds to. It therefore ends before the arbiter forgets the
//! node, even if the grant was delayed or the process was paused.

use std::time::{Duration, Instant};

use raftgate_base::pb::peer::PlaceGrant;

/// The lifetime of a grant.
pub(crate) const LIFETIME: Duration = Duration::from_millis(1500);
/// The longest interval between the reports of a pool that is in use.
pub(crate) const RENEWAL: Duration = Duration::from_millis(400);
/// The interval between the reports of a busy pool whose limit is learned.
pub(crate) const SAMPLING: Duration = Duration::from_millis(50);
/// The time for the first grant, after which a node assumes that it is cut off.
const FIRST_GRANT: Duration = Duration::from_millis(200);
/// The time for which a learned limit outlasts its grant.
const LEARNED_LIFETIME: Duration = Duration::from_secs(10);
/// The times without a request after which a node stops reporting a service's pool, and a caller's.
const SERVICE_IDLE: Duration = Duration::from_secs(10);
const CALLER_IDLE: Duration = Duration::from_secs(1);

/// The number of a pool's places in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The places of a service. Unless the pool is full, each node may exceed its share by one, so that few requests
    /// depend on the arbiter.
    Service(u32),
    /// Like `Service`, but the arbiter learns the number.
    Learned,
    /// The places of a key of `concurrency`, which no node exceeds.
    Caller(u32),
}

/// The share of one node in one pool.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The origin of the times in reports.
    epoch: Instant,
    /// The number of the cluster's members.
    pub(crate) members: u32,
    grant: Option<(PlaceGrant, Instant)>,
    /// The end of the arbiter's announcement that the pool is full.
    full_until: Instant,
    /// The times of the first and the latest request since the pool was last idle.
    used: Option<(Instant, Instant)>,
    reported_at: Option<Instant>,
}

impl Lease {
    pub(crate) fn new(epoch: Instant, members: u32) -> Lease {
        Lease {
            epoch,
            members,
            grant: None,
            full_until: epoch,
            used: None,
            reported_at: None,
        }
    }

    /// Returns a time in microseconds since the epoch.
    pub(crate) fn micros(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_micros() as u64
    }

    /// Returns the grant, unless it has ended.
    pub(crate) fn grant(&self, now: Instant) -> Option<&PlaceGrant> {
        self.grant
            .as_ref()
            .filter(|(_, end)| now < *end)
            .map(|(grant, _)| grant)
    }

    /// Returns the places of the whole pool, or `None` while there is no limit.
    pub(crate) fn total(&self, limit: Limit, now: Instant) -> Option<u32> {
        match limit {
            Limit::Service(places) | Limit::Caller(places) => Some(places),
            Limit::Learned => {
                let (grant, end) = self.grant.as_ref()?;
                (grant.limit > 0 && now < *end + LEARNED_LIFETIME).then_some(grant.limit)
            }
        }
    }

    /// Returns the number of requests that this node may have at the backend.
    pub(crate) fn share(&self, limit: Limit, now: Instant) -> u32 {
        let Some(total) = self.total(limit, now) else {
            return u32::MAX;
        };
        if self.members == 1 {
            return total;
        }
        let extra = u32::from(!matches!(limit, Limit::Caller(_)) && !self.is_full(now));
        match self.grant(now) {
            // The arbiter may not know yet that the limit has fallen.
            Some(grant) => grant.places.saturating_add(extra).min(total),
            None if self
                .used
                .is_some_and(|(first, _)| now >= first + FIRST_GRANT) =>
            {
                total.div_ceil(self.members)
            }
            None => extra,
        }
    }

    /// Returns true if the arbiter has announced that the pool is full.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        now < self.full_until
    }

    /// Records a request. Returns true if it is the first since the pool was idle.
    pub(crate) fn note_use(&mut self, now: Instant) -> bool {
        let first = self.used.map(|(first, _)| first);
        self.used = Some((first.unwrap_or(now), now));
        first.is_none()
    }

    /// Stops the reports of a pool without requests, if it has had none for a while. Returns true if they have
    /// stopped.
    pub(crate) fn rest(&mut self, limit: Option<Limit>, now: Instant) -> bool {
        let idle = if matches!(limit, Some(Limit::Caller(_))) {
            CALLER_IDLE
        } else {
            SERVICE_IDLE
        };
        self.used.take_if(|(_, latest)| now >= *latest + idle);
        self.used.is_none() && !self.is_full(now)
    }

    /// Returns true if the arbiter must know of the pool.
    pub(crate) fn is_shared(&self, limit: Limit) -> bool {
        self.used.is_some() && (self.members > 1 || limit == Limit::Learned)
    }

    /// Returns true if the latest report is at least `interval` old.
    pub(crate) fn is_due(&self, interval: Duration, now: Instant) -> bool {
        self.reported_at.is_none_or(|at| now >= at + interval)
    }

    /// Records a report, and returns its time.
    pub(crate) fn note_report(&mut self, now: Instant) -> u64 {
        self.reported_at = Some(now);
        self.micros(now)
    }

    /// Applies a grant or an announcement. Returns true if the arbiter waits to learn that the share has fallen.
    pub(crate) fn apply(&mut self, grant: PlaceGrant, now: Instant) -> bool {
        let order = |grant: &PlaceGrant| (grant.report_sent_at, grant.number);
        let is_announcement = grant.process == 0;
        if !is_announcement
            && self
                .grant
                .as_ref()
                .is_some_and(|(known, _)| order(known) > order(&grant))
        {
            return false;
        }
        self.full_until = if grant.is_full { now + LIFETIME } else { now };
        if is_announcement {
            return false;
        }
        let has_fallen = self
            .grant(now)
            .is_some_and(|known| grant.places < known.places);
        let reported_at =
            self.epoch + Duration::from_micros(grant.report_sent_at.min(self.micros(now)));
        self.grant = Some((grant, reported_at + LIFETIME));
        has_fallen
    }
}
