//! Compares the wanted certificates with their schedules, and chooses the work that is due.
//!
//! This module has no clock and no I/O, so a test can simulate weeks.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use raftgate_model::Stored as _;
use raftgate_model::acme::{
    Budget, DnsCheck, HOUR, Issued, LastChallenge, Order, Pause, RenewalRequest, Schedule,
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
/// The maximum number of hosts whose DNS records are checked at one time.
const CHECKS_MAX: usize = 128;
/// The milliseconds after which a host that has passed its check and then waited is checked again.
const CHECK_LIFETIME: u64 = 300_000;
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
    /// The time at which this leader last began to check each waiting host's DNS records, by ID.
    checked: BTreeMap<String, Timestamp>,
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
        // A clock that has jumped back must not delay a check.
        arrivals.checked.retain(|_, at| *at <= self.now);
        let candidates = self.candidates(&arrivals.checked);
        let checks = candidates
            .iter()
            .filter(|(_, work)| work.task == Task::CheckDns || work.check.is_some());
        let checks = BTreeSet::from_iter(checks.map(|(_, work)| work.id.as_str()));
        arrivals
            .checked
            .retain(|id, _| checks.contains(id.as_str()));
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
        let unneeded = self
            .status
            .under(DnsCheck::PREFIX)
            .filter(|(id, _)| !checks.contains(id));
        changes.extend(unneeded.map(|(id, _)| DnsCheck::remove(id)));
        let mut busy = self.busy_hosts(&candidates);
        let (mut due, later): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|(at, _)| *at <= self.now);
        due.sort_by_key(|(at, work)| (work.task, work.is_failing, *at));

        let mut budgets = BTreeMap::new();
        let mut slots = BTreeMap::<String, usize>::new();
        let (checking, at_ca): (Vec<&Work>, Vec<_>) = self
            .running
            .iter()
            .partition(|work| work.task == Task::CheckDns);
        for work in at_ca {
            *slots.entry(work.issuer.spec.server.clone()).or_default() += 1;
        }
        let mut checking = checking.len();
        let mut wake_at = later
            .into_iter()
            .map(|(at, _)| at)
            .min()
            .unwrap_or(Timestamp(u64::MAX));
        let mut started = Vec::new();
        for (_, mut work) in due {
            if work.task == Task::CheckDns {
                if checking < CHECKS_MAX && !self.is_running(&work.id) {
                    checking += 1;
                    arrivals.checked.insert(work.id.clone(), self.now);
                    started.push(work);
                }
                continue;
            }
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
                let since = arrivals.wanted.get(&work.id).copied().unwrap_or(self.now);
                let earliest = budget.earliest(
                    spec.orders_per_hour_max,
                    work.is_renewal,
                    work.is_failing,
                    since,
                );
                let is_counted = !work.schedule.is_exempt_at(self.now);
                if is_counted && earliest > self.now {
                    wake_at = wake_at.min(earliest);
                    continue;
                }
                if work.names().any(|name| busy.contains(name)) {
                    continue;
                }
                if is_counted {
                    budget.add(work.is_renewal, work.is_failing, self.now);
                }
                if work
                    .check
                    .as_ref()
                    .is_some_and(|check| check.since.0.abs_diff(self.now.0) > CHECK_LIFETIME)
                {
                    work.task = Task::CheckDns;
                }
            }
            *used += 1;
            if !work.task.is_check() {
                busy.extend(work.names().map(str::to_owned));
                changes.extend(work.begin(self.status, self.now));
            }
            started.push(work);
        }
        Plan {
            changes,
            work: started,
            wake_at,
        }
    }

    fn is_running(&self, id: &str) -> bool {
        self.running.iter().any(|work| work.id == id)
    }

    /// Returns the next work on each wanted certificate, with the time at which it is due.
    fn candidates(&self, checked: &BTreeMap<String, Timestamp>) -> Vec<(Timestamp, Work)> {
        let mut candidates = Vec::new();
        for wanted in self.table.wanted_certificates_at(self.now) {
            let Ok(source) = wanted.source.clone() else {
                continue;
            };
            let served = self.table.certificate_of_at(&wanted, self.now);
            let (at, work) = self.next_work(source, &wanted, checked);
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
                candidates.push(self.next_work(source, &wanted, checked));
            }
        }
        // Two issuers of one CA may want the same certificate. Only the first one orders it.
        let mut seen = BTreeSet::new();
        candidates.retain(|(_, work)| seen.insert(work.id.clone()));
        candidates
    }

    fn next_work(
        &self,
        source: Source,
        wanted: &Wanted,
        checked: &BTreeMap<String, Timestamp>,
    ) -> (Timestamp, Work) {
        let standing = self.table.standing(self.status, wanted, &source, self.now);
        let (issuer, id) = source;
        let mut at = standing.due(&issuer, checked.get(&id).copied());
        let mut work = Work {
            task: match standing {
                _ if standing.has_order => Task::Resume,
                _ if standing.is_unchecked() => Task::CheckDns,
                _ if standing.is_renewal => Task::Renew,
                _ => Task::Obtain,
            },
            issuer,
            id,
            hosts: wanted.hosts.clone(),
            is_failing: standing.is_failing(),
            schedule: standing.schedule,
            is_renewal: standing.is_renewal,
            is_requested: standing.is_requested,
            check: standing.check,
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
            .filter(|work| !work.task.is_check());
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
