//! Compares the wanted certificates with their schedules, and chooses the work that is due.
//!
//! This module has no clock and no I/O, so a test can simulate weeks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use raftgate_model::Stored as _;
use raftgate_model::acme::{
    Budget, HOUR, Issued, LastChallenge, Order, Pause, RenewalRequest, Schedule,
};
use raftgate_model::{Status, Timestamp};
use raftgate_table::Snapshot;
use raftgate_table::acme::{Source, Wanted};

use super::timing;
use super::work::{Changes, Task, Work};

/// The maximum number of jobs at one CA. A slow CA therefore does not delay another.
const JOBS_MAX: usize = 6;
/// The number of jobs at one CA from which new hosts wait, so that renewals find a slot.
const NEW_JOBS_MAX: usize = 4;
/// The milliseconds for which an order that awaits validation keeps others away from its hosts.
const VALIDATION_MAX: u64 = 600_000;

/// The result of one pass.
pub(super) struct Plan {
    /// The documents that must be in the log before the work starts.
    pub(super) changes: Changes,
    pub(super) work: Vec<Work>,
    /// The time at which more work is due.
    pub(super) wake_at: Timestamp,
}

/// The times that a leader remembers between passes.
#[derive(Default)]
pub(super) struct Arrivals {
    /// The time at which this leader first saw each wanted certificate, by ID.
    wanted: BTreeMap<String, Timestamp>,
    last_pass: Timestamp,
    /// The time of the first pass since the clock last jumped.
    steady_since: Timestamp,
}

/// The input of one pass.
pub(super) struct Pass<'a> {
    table: &'a Snapshot,
    status: &'a Status,
    running: &'a [&'a Work],
    now: Timestamp,
    schedules: BTreeMap<&'a str, Schedule>,
    pauses: Vec<Pause>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        table: &'a Snapshot,
        status: &'a Status,
        running: &'a [&'a Work],
        now: Timestamp,
    ) -> Pass<'a> {
        let pauses = Pause::all(status).map(|(_, pause)| pause);
        let schedules = Schedule::all(status).map(|(id, stored)| (id, stored.plausible_at(now)));
        Pass {
            table,
            status,
            running,
            now,
            schedules: schedules.collect(),
            pauses: pauses.filter(|pause| pause.is_active(now)).collect(),
        }
    }

    pub(super) fn plan(&self, arrivals: &mut Arrivals) -> Plan {
        let candidates = self.candidates();
        let arrival = |(_, work): &(Timestamp, Work)| {
            let known = arrivals.wanted.get(&work.id).copied();
            (work.id.clone(), known.unwrap_or(self.now))
        };
        arrivals.wanted = candidates.iter().map(arrival).collect();
        if replace(&mut arrivals.last_pass, self.now)
            .0
            .abs_diff(self.now.0)
            > HOUR
        {
            arrivals.steady_since = self.now;
        }
        let mut changes = self.obsolete(arrivals);
        let mut busy = self.busy_hosts(&candidates);
        let (mut due, later): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|(at, _)| *at <= self.now);
        due.sort_by_key(|(at, work)| (work.task, work.schedule.is_failing(), *at));

        let mut budgets = BTreeMap::new();
        let mut slots = BTreeMap::<String, usize>::new();
        for work in self.running {
            *slots.entry(work.issuer.spec.server.clone()).or_default() += 1;
        }
        let mut started = Vec::new();
        for (_, mut work) in due {
            let spec = &work.issuer.spec;
            let used = slots.entry(spec.server.clone()).or_default();
            let slots_max = if work.is_renewal {
                JOBS_MAX
            } else {
                NEW_JOBS_MAX
            };
            if *used >= slots_max || self.is_running(&work.id) {
                continue;
            }
            if work.task.is_order() {
                let budget = budgets
                    .entry(spec.server.clone())
                    .or_insert_with(|| Budget::of(&spec.server, self.schedules.values(), self.now));
                let is_failing = work.schedule.is_failing();
                let since = arrivals.wanted.get(&work.id).copied().unwrap_or(self.now);
                if work.names().any(|name| busy.contains(name))
                    || !budget.allows(spec.orders_per_hour_max, work.is_renewal, is_failing, since)
                {
                    continue;
                }
                budget.add(is_failing, self.now);
            }
            *used += 1;
            if work.task != Task::CheckWindow {
                busy.extend(work.names().map(str::to_owned));
                changes.extend(work.begin(self.status, self.now));
            }
            started.push(work);
        }
        let wake_at = later.into_iter().map(|(at, _)| at).min();
        Plan {
            changes,
            work: started,
            wake_at: wake_at.unwrap_or(Timestamp(u64::MAX)),
        }
    }

    fn is_running(&self, id: &str) -> bool {
        self.running.iter().any(|work| work.id == id)
    }

    /// Returns the next work on each wanted certificate, with the time at which it is due.
    fn candidates(&self) -> Vec<(Timestamp, Work)> {
        let mut candidates = Vec::new();
        for wanted in self.table.wanted_certificates_at(self.now) {
            let Ok(source) = wanted.source.clone() else {
                continue;
            };
            let served = self.table.certificate_of_at(&wanted, self.now);
            let is_renewal = served.is_some_and(|it| it.is_valid_at(self.now.seconds()));
            let (at, work) = self.next_work(source, &wanted, is_renewal);
            let is_in_trouble =
                work.schedule.message.is_some() || work.pause(&self.pauses).is_some();
            let nears_expiry = served.is_some_and(|it| {
                let sixth = it.not_after.saturating_sub(it.not_before) / 6;
                it.not_after.saturating_sub(sixth) <= self.now.seconds()
            });
            candidates.push((at, work));
            if is_in_trouble
                && nears_expiry
                && let Some(Ok(source)) = self.table.fallback_source(&wanted)
            {
                candidates.push(self.next_work(source, &wanted, is_renewal));
            }
        }
        // Two issuers of one CA may want the same certificate. Only the first one orders it.
        let mut seen = BTreeSet::new();
        candidates.retain(|(_, work)| seen.insert(work.id.clone()));
        candidates
    }

    fn next_work(&self, source: Source, wanted: &Wanted, is_renewal: bool) -> (Timestamp, Work) {
        let (issuer, id) = source;
        let schedule = self.schedules.get(id.as_str()).cloned().unwrap_or_default();
        let is_requested = self.status.get(&RenewalRequest::key(&id)).is_some();
        let mut at = schedule.due(issuer.revision.0, is_requested);
        let mut work = Work {
            task: match self.status.get(&Order::key(&id)) {
                Some(_) => Task::Resume,
                None if is_renewal => Task::Renew,
                None => Task::Obtain,
            },
            issuer,
            id,
            hosts: wanted.hosts.clone(),
            schedule,
            is_renewal,
            is_requested,
            has_reservation: false,
        };
        let pause_end = work.pause(&self.pauses).map(|pause| pause.until);
        if work.task.is_order() {
            at = at.max(pause_end.unwrap_or_default());
        }
        let check_at = work
            .schedule
            .check_at
            .filter(|_| work.schedule.renew_at > self.now);
        let check_at = check_at.map(|it| it.max(pause_end.unwrap_or_default()));
        if let Some(check_at) = check_at.filter(|check_at| *check_at < at) {
            work.task = Task::CheckWindow;
            at = check_at;
        }
        (at, work)
    }

    /// Returns the names whose challenges a new order would replace.
    fn busy_hosts(&self, candidates: &[(Timestamp, Work)]) -> BTreeSet<String> {
        let awaits_validation = |work: &&Work| {
            Order::read(self.status, &work.id).is_some_and(|Order { progress, .. }| {
                let is_recent = |at: Timestamp| at.0.abs_diff(self.now.0) < VALIDATION_MAX;
                progress.finalized_at.is_none() && progress.answered_at.is_some_and(is_recent)
            })
        };
        let waiting = candidates
            .iter()
            .map(|(_, work)| work)
            .filter(awaits_validation);
        let running = self
            .running
            .iter()
            .copied()
            .filter(|it| it.task != Task::CheckWindow);
        let names = waiting.chain(running).flat_map(Work::names);
        names.map(str::to_owned).collect()
    }

    /// Returns the changes that remove the documents that are no longer needed. A certificate stays
    /// until it expires, because its resource may come back.
    fn obsolete(&self, arrivals: &Arrivals) -> Changes {
        let is_unwanted = |id: &str| !arrivals.wanted.contains_key(id) && !self.is_running(id);
        // A certificate that seems to have expired long ago may only show that the clock has jumped.
        let is_steady = arrivals.steady_since.plus_millis(HOUR) < self.now;
        let is_doubtful = |(_, end): (_, Timestamp)| !is_steady && end.plus_millis(HOUR) < self.now;
        let mut changes = Changes::new();
        for prefix in [Order::PREFIX, RenewalRequest::PREFIX] {
            let unwanted = self.status.under(prefix).filter(|(id, _)| is_unwanted(id));
            changes.extend(unwanted.map(|(id, _)| (format!("{prefix}{id}"), None)));
        }
        for (id, schedule) in &self.schedules {
            if is_unwanted(id)
                && timing::needed_until(schedule) < self.now
                && !schedule.validity.is_some_and(is_doubtful)
            {
                changes.extend([Schedule::remove(id), Issued::remove(id)]);
            }
        }
        // A running job may be about to write the same pause again.
        let ended = Pause::all(self.status).filter(|(_, it)| !it.is_active(self.now));
        let ended = ended.filter(|_| self.running.is_empty());
        changes.extend(ended.map(|(id, _)| Pause::remove(id)));
        for (name, _) in self.status.under(LastChallenge::PREFIX) {
            if self.table.acme_issuers().all(|it| it.name.as_str() != name) {
                changes.push(LastChallenge::remove(name));
            }
        }
        changes
    }
}
