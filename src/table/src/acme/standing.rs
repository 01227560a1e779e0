//! Reads how far a wanted certificate has come, and predicts its next attempt.
//!
//! The leader and the admin API both start from a [`Standing`], so a stated time is the one at which the leader acts.

use std::collections::BTreeMap;
use std::fmt;

use raftgate_model::acme::{
    Budget, DnsCheck, DnsFault, HOUR, Order, Pause, RenewalRequest, Schedule,
};
use raftgate_model::{Status, Stored as _, Timestamp};

use super::{Issuer, Source, Wanted};
use crate::Snapshot;

/// The documents about one certificate at one CA.
#[derive(Debug, Clone)]
pub struct Standing {
    /// The schedule.
    pub schedule: Schedule,
    /// Whether the hosts have a valid certificate.
    pub is_renewal: bool,
    /// Whether the hosts have never had a certificate.
    pub is_new: bool,
    /// Whether a client has asked for a new certificate.
    pub is_requested: bool,
    /// Whether the CA has an open order.
    pub has_order: bool,
    /// Whether the host's DNS records must be right before an order.
    pub needs_dns: bool,
    /// The last result for these records.
    pub check: Option<DnsCheck>,
}

impl Standing {
    /// Returns the fault that keeps the host from being ordered.
    pub fn dns_fault(&self) -> Option<&DnsFault> {
        self.check.as_ref()?.fault.as_ref()
    }

    /// Returns true if the order gets only the budget of failing certificates. A client's request ends that.
    pub fn is_failing(&self) -> bool {
        self.schedule.is_failing() && !self.is_requested
    }

    /// Returns the time of the next step, which is a check of the DNS records if the host is unchecked.
    /// The last such
    /// check began `checked_at`.
    pub fn due(&self, issuer: &Issuer, checked_at: Option<Timestamp>) -> Timestamp {
        let failed = self
            .check
            .as_ref()
            .filter(|check| check.fault.is_some() && !self.is_requested);
        let next_check = failed
            .zip(checked_at)
            .map(|(check, at)| check.next_after(at));
        self.schedule
            .due(issuer.revision.0, self.is_requested)
            .max(next_check.unwrap_or_default())
    }

    /// Returns true if the next step is a check of the DNS records.
    pub fn is_unchecked(&self) -> bool {
        self.needs_dns
            && self
                .check
                .as_ref()
                .is_none_or(|check| check.fault.is_some())
    }
}

/// The event for which a certificate waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// The attempt is due, or in flight.
    Nothing,
    /// The next check of the DNS records.
    Dns,
    /// The time for the renewal.
    Renewal,
    /// The end of the back-off.
    BackOff,
    /// The end of the CA's `Retry-After`.
    RetryAfter,
    /// The end of a [`Pause`] with this message.
    Pause(String),
    /// Room in the issuer's budget.
    Budget,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Wait::Nothing => "its turn at the CA",
            Wait::Dns => "the next check of its DNS records",
            Wait::Renewal => "the time of its renewal",
            Wait::BackOff => "the end of the delay after its last failure",
            Wait::RetryAfter => "the time that the CA has asked for",
            Wait::Pause(message) => return write!(f, "the end of a limit: {message}"),
            Wait::Budget => "its share of the issuer's `maxOrdersPerHour`",
        })
    }
}

/// The next attempt for a certificate.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The state before the attempt.
    pub standing: Standing,
    /// The time, unless other certificates arrive or leave until then.
    pub at: Timestamp,
    /// The reason for that time.
    pub wait: Wait,
}

impl Attempt {
    fn delay(&mut self, until: Timestamp, wait: Wait) {
        if until > self.at {
            self.at = until;
            self.wait = wait;
        }
    }
}

impl Snapshot {
    /// Reads the documents about `wanted` at `source`. `status` may be newer than this table's.
    pub fn standing(
        &self,
        status: &Status,
        wanted: &Wanted,
        (issuer, id): &Source,
        now: Timestamp,
    ) -> Standing {
        let schedule = Schedule::read(status, id)
            .unwrap_or_default()
            .plausible_at(now);
        let served = self.certificate_of_at(wanted, now);
        let is_new = served.is_none() && schedule.validity.is_none();
        let has_order = status.get(&Order::key(id)).is_some();
        let needs_dns =
            is_new && !has_order && issuer.spec.points_to.is_some() && wanted.is_of_route();
        let check = needs_dns.then(|| DnsCheck::read(status, id)).flatten();
        Standing {
            schedule,
            is_renewal: served.is_some_and(|served| served.is_valid_at(now.seconds())),
            is_new,
            is_requested: status.get(&RenewalRequest::key(id)).is_some(),
            has_order,
            needs_dns,
            check: check.filter(|check| check.issuer_revision == issuer.revision.0),
        }
    }

    /// Returns the next attempt for each of `all` that has a source. The orders that are due share the budget in the
    /// leader's order. The certificate with the ID `requested` counts as requested by a client.
    pub fn attempts(
        &self,
        all: &[Wanted],
        requested: Option<&str>,
        now: Timestamp,
    ) -> Vec<Option<Attempt>> {
        let status = self.status();
        let pauses = Vec::from_iter(
            Pause::all(status)
                .map(|(_, pause)| pause)
                .filter(|pause| pause.is_active(now)),
        );
        let mut queue = Vec::new();
        let mut attempts = Vec::from_iter(all.iter().enumerate().map(|(index, wanted)| {
            let source @ (issuer, id) = wanted.source.as_ref().ok()?;
            let mut standing = self.standing(status, wanted, source, now);
            standing.is_requested |= requested == Some(id);
            let due = standing.due(issuer, Some(now));
            let Standing { schedule, .. } = &standing;
            let wait = match schedule.message {
                _ if standing.dns_fault().is_some() => Wait::Dns,
                _ if due == schedule.retry_after => Wait::RetryAfter,
                _ if due == schedule.renew_at => Wait::Renewal,
                Some(_) => Wait::BackOff,
                // The leader records each attempt in advance, as if it had been interrupted.
                None => Wait::Nothing,
            };
            let is_order = !standing.has_order && !standing.is_unchecked();
            let is_in_flight = wait == Wait::Nothing && due > now;
            let rank = (!standing.is_renewal, standing.is_failing(), due);
            let pause = issuer
                .pause(&pauses, &wanted.hosts, standing.is_renewal)
                .filter(|_| is_order);
            let mut attempt = Attempt {
                standing,
                at: now,
                wait: Wait::Nothing,
            };
            if !is_in_flight {
                attempt.delay(due, wait);
                if let Some(pause) = pause {
                    attempt.delay(pause.until, Wait::Pause(pause.message.clone()));
                }
                let is_near = !attempt.standing.is_renewal || attempt.at < now.plus_millis(HOUR);
                let is_counted = is_order && !attempt.standing.schedule.is_exempt_at(attempt.at);
                queue.extend((is_counted && is_near).then_some((rank, index, &issuer.spec)));
            }
            Some(attempt)
        }));
        queue.sort_by_key(|(rank, index, _)| (*rank, *index));
        let mut budgets = BTreeMap::new();
        for ((is_first, is_failing, due), index, spec) in queue {
            let schedules = Schedule::all(status).map(|(_, schedule)| schedule.plausible_at(now));
            let budget = budgets
                .entry(&spec.server)
                .or_insert_with(|| Budget::of(&spec.server, schedules, now));
            let Some(attempt) = &mut attempts[index] else {
                continue;
            };
            let earliest = budget.earliest(
                spec.orders_per_hour_max,
                !is_first,
                is_failing,
                Timestamp::default(),
            );
            attempt.delay(earliest, Wait::Budget);
            // Failed new hosts come last, so their future orders delay only each other.
            if due <= now || (is_first && is_failing) {
                budget.add(!is_first, is_failing, attempt.at);
            }
        }
        attempts
    }
}
