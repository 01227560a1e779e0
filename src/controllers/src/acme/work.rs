//! The work on one certificate, and the documents that record its start and its result.

use std::sync::Arc;

use bytes::Bytes;
use raftgate_identity::secrets::Keyring;
use raftgate_model::Stored as _;
use raftgate_model::acme::{
    DnsCheck, HOUR, Issued, LastChallenge, Order, Pause, RenewalRequest, Schedule, predecessor_id,
};
use raftgate_model::spec::Chain;
use raftgate_model::{Status, Timestamp};
use raftgate_table::acme::{Issuer, open_copies, secret_location};

use super::failure::{Effect, Failure};
use super::{limit, timing};

/// The milliseconds for which a finalized order is kept if the CA names no expiry.
const ORDER_LIFETIME: u64 = 24 * HOUR;
/// The milliseconds after which an order that the CA does not finish is shown as a problem.
const SLOW_ORDER: u64 = 600_000;

pub(super) type Changes = Vec<(String, Option<Bytes>)>;

/// A kind of work. Variants that come first are started first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Resume,
    Renew,
    Obtain,
    CheckDns,
    CheckWindow,
}

impl Task {
    /// Returns true if the task places a new order.
    pub(super) fn is_order(self) -> bool {
        matches!(self, Task::Renew | Task::Obtain)
    }

    /// Returns true if the task only queries, and is not an attempt to obtain a certificate.
    pub(super) fn is_check(self) -> bool {
        matches!(self, Task::CheckDns | Task::CheckWindow)
    }
}

/// The work on one certificate. While it runs, nothing else writes that certificate's documents.
#[derive(Clone)]
pub(super) struct Work {
    pub(super) task: Task,
    pub(super) issuer: Arc<Issuer>,
    pub(super) id: String,
    pub(super) hosts: Vec<String>,
    pub(super) schedule: Schedule,
    /// Whether the hosts have a valid certificate.
    pub(super) is_renewal: bool,
    /// Whether a client has asked for a new certificate.
    pub(super) is_requested: bool,
    /// Whether the order gets only the budget of failing certificates.
    pub(super) is_failing: bool,
    /// The last result for the host's DNS records, if they must be checked.
    pub(super) check: Option<DnsCheck>,
    /// Whether `schedule.orders` ends with an order that has not been sent to the CA yet.
    pub(super) has_reservation: bool,
}

/// A certificate that has passed all checks.
pub(super) struct Obtained {
    pub(super) issued: Issued,
    pub(super) starts_at: Timestamp,
    pub(super) expires_at: Timestamp,
}

impl Work {
    /// Returns the names that the CA validates. A wildcard shares its name with its domain.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.hosts.iter().map(|host| host.trim_start_matches("*."))
    }

    /// Returns the longest of `pauses` that delays an order.
    pub(super) fn pause<'a>(&self, pauses: &'a [Pause]) -> Option<&'a Pause> {
        self.issuer.pause(pauses, &self.hosts, self.is_renewal)
    }

    /// Starts an attempt, and returns the documents that record this.
    pub(super) fn begin(&mut self, status: &Status, now: Timestamp) -> Changes {
        let Work {
            schedule, issuer, ..
        } = self;
        if self.task.is_order() && schedule.validity.is_none() && schedule.refusals == 0 {
            // A proxy passes on only the kind of challenge with which the check has probed it.
            let probe = self.check.as_ref().and_then(|check| check.probe.as_ref());
            let last = LastChallenge::read(status, issuer.name.as_str()).map(|it| it.kind);
            let last = probe.map(|probe| probe.kind).or(last);
            let position = issuer
                .spec
                .challenges
                .iter()
                .position(|it| Some(*it) == last);
            schedule.challenge = position.unwrap_or(0);
        }
        schedule.server.clone_from(&issuer.spec.server);
        self.has_reservation = self.task.is_order() && !schedule.is_exempt_at(now);
        timing::begin(schedule, issuer.revision.0, self.is_requested, now);
        schedule.orders.extend(self.has_reservation.then_some(now));
        let mut changes = vec![schedule.put(&self.id), RenewalRequest::remove(&self.id)];
        changes.extend(self.check.take().map(|_| DnsCheck::remove(&self.id)));
        changes
    }

    /// Returns the documents that record a new certificate.
    pub(super) fn succeed(
        &mut self,
        new: &Obtained,
        status: &Status,
        keyring: &Keyring,
    ) -> Changes {
        let now = new.issued.issued_at;
        let mut changes = vec![Order::remove(&self.id), new.issued.put(&self.id)];
        if new.starts_at > now {
            changes.extend(
                self.as_predecessor(status, keyring, now)
                    .into_iter()
                    .flatten(),
            );
        }
        let order = Order::read(status, &self.id);
        if let Some(challenge) = order.as_ref().and_then(|it| it.challenges.last()) {
            let kind = challenge.kind;
            changes.push(LastChallenge { kind }.put(self.issuer.name.as_str()));
        }
        timing::succeed(&mut self.schedule, new.expires_at, now);
        changes.push(self.schedule.put(&self.id));
        changes
    }

    /// Returns the documents that keep the present certificate until it expires, if it is valid.
    fn as_predecessor(
        &self,
        status: &Status,
        keyring: &Keyring,
        now: Timestamp,
    ) -> Option<Changes> {
        let mut old = Issued::read(status, &self.id)?;
        let chain = Chain::read(&old.chain).ok()?;
        if chain.not_before > now.seconds() {
            return None;
        }
        let id = predecessor_id(&self.id);
        let key = open_copies(keyring, &Issued::key(&self.id), &old.private_key).ok()?;
        let key = std::str::from_utf8(&key).ok()?;
        old.private_key = vec![
            keyring
                .seal(secret_location(&Issued::key(&id)), key, None)
                .ok()?,
        ];
        let schedule = Schedule {
            validity: Some((old.issued_at, Timestamp::of_seconds(chain.not_after))),
            ..Schedule::default()
        };
        Some(vec![old.put(&id), schedule.put(&id)])
    }

    /// Returns the documents that record an attempt without a certificate.
    pub(super) fn fail(
        &mut self,
        mut failure: Failure,
        status: &Status,
        now: Timestamp,
    ) -> Changes {
        if self.has_reservation {
            self.schedule.orders.pop();
        }
        let order = Order::read(status, &self.id);
        let mut changes =
            Vec::from_iter(limit::pause(self, &failure, now).map(|it| it.put(&it.id())));
        if let Some(order) = &order {
            if self.is_stale(order, now) && failure.effect != Effect::Refusal {
                failure.effect = Effect::Refusal;
                failure.message += "; the order is abandoned";
            }
            if self.ends(order, &failure) {
                changes.push(Order::remove(&self.id));
            }
            if failure.effect == Effect::Refusal && !order.challenges.is_empty() {
                self.schedule.challenge += 1;
            }
        }
        if let Effect::Wait(until) = failure.effect {
            timing::wait(&mut self.schedule, until, failure.retry_after);
            let answered_at = order.and_then(|it| it.progress.answered_at);
            if answered_at.is_some_and(|at| at.plus_millis(SLOW_ORDER) < now) {
                self.schedule.message = Some(failure.message);
            }
        } else {
            timing::fail(&mut self.schedule, &failure, now);
        }
        changes.push(self.schedule.put(&self.id));
        changes
    }

    /// Returns true if a new order is more promising than further waiting.
    fn is_stale(&self, Order { progress, .. }: &Order, now: Timestamp) -> bool {
        // A time in the future comes from a wrong clock.
        let is_old = |at: Timestamp| at.0.abs_diff(now.0) > HOUR;
        let Some(finalized_at) = progress.finalized_at else {
            return progress.answered_at.is_some_and(is_old);
        };
        let is_urgent = self
            .schedule
            .validity
            .is_some_and(|(start, end)| now.plus_millis(end.0.saturating_sub(start.0) / 12) > end);
        let is_expired = match progress.expires_at {
            Some(expires_at) => expires_at < now,
            None => finalized_at.0.abs_diff(now.0) > ORDER_LIFETIME,
        };
        is_expired || (is_old(finalized_at) && (is_urgent || self.is_requested))
    }

    /// Returns true if the failure ends the order. A finalized order survives interruptions,
    /// because its certificate may exist. The CA may have lost any other without saying so.
    fn ends(&self, order: &Order, failure: &Failure) -> bool {
        match failure.effect {
            Effect::Refusal | Effect::LostOrder => true,
            Effect::Wait(_) => false,
            Effect::Interruption => order.progress.finalized_at.is_none() && self.is_exhausted(),
        }
    }

    /// Returns true if this is the last of the interrupted attempts that one order gets.
    pub(super) fn is_exhausted(&self) -> bool {
        let interruptions = self.schedule.interruptions;
        interruptions.is_multiple_of(Schedule::INTERRUPTIONS_MAX)
    }
}
