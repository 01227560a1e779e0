//! Compares the wanted certificates with their schedules, and starts the jobs that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::{Id, JoinSet};

use super::job::Job;
use super::{Context, now, timing};
use crate::controller::WriteError;
use crate::model::acme::{
    Account, Issued, Order, RenewalRequest, Schedule, SealedCopies, Stored, recent_orders,
};
use crate::model::{Published, Revision, Status, Timestamp};
use crate::table::acme::{Wanted, secret_location};

const JOBS_MAX: usize = 4;
/// The longest sleep, which bounds the effect of a jump of the wall clock.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The length of the pause after a pass, as a multiple of the time that the pass has computed.
const PAUSE_FACTOR: u32 = 4;
/// The maximum number of documents in one command.
const BATCH_MAX: usize = 100;
/// The maximum number of sealed copies of one secret.
const COPIES_MAX: usize = 3;

type Changes = Vec<(String, Option<Bytes>)>;

/// The work of a job. Variants that come first are started first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Resume,
    Renew,
    Obtain,
    CheckWindow,
}

pub(super) struct Planner {
    context: Rc<Context>,
    jobs: JoinSet<()>,
    /// The certificate's ID and hosts for each running job.
    running: BTreeMap<Id, (String, Vec<String>)>,
    /// The state's revision when earlier leaders lost the ability to write.
    fenced_at: Option<Revision>,
    /// The sealing key's fingerprint and the number of keys when the secrets were last resealed.
    sealed_with: (Option<String>, usize),
}

impl Planner {
    pub(super) fn new(context: Rc<Context>) -> Planner {
        Planner {
            context,
            jobs: JoinSet::new(),
            running: BTreeMap::new(),
            fenced_at: None,
            sealed_with: (None, 0),
        }
    }

    pub(super) async fn run(mut self) {
        let mut published = self.context.live.published();
        let versions = |it: &Published| (it.revision, it.status_version);
        loop {
            let seen = versions(&published.borrow_and_update());
            let sleep = self.pass().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot write the status of certificates");
                RETRY_DELAY
            });
            tokio::select! {
                Some(ended) = self.jobs.join_next_with_id() => {
                    let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                    self.running.remove(&id);
                }
                Ok(_) = published.wait_for(|it| versions(it) != seen) => {}
                () = tokio::time::sleep(sleep) => {}
            }
        }
    }

    /// Does what is due, and returns the time until something else is.
    async fn pass(&mut self) -> Result<Duration, WriteError> {
        let table = self.context.live.load();
        if !table.uses_acme() {
            // This pause keeps a cluster without ACME from waking the thread for each revision.
            tokio::time::sleep(Duration::from_millis(100)).await;
            return Ok(SLEEP_MAX);
        }
        if self.fenced_at.is_none() {
            self.context.write(Vec::new()).await?;
            self.fenced_at = Some(self.context.leader.states().borrow().revision());
        }
        if Some(table.revision) < self.fenced_at {
            return Ok(SLEEP_MAX);
        }
        let started = Instant::now();
        let wanted = table.wanted_certificates();
        drop(table);
        let status = self.context.status();
        let schedules: BTreeMap<&str, Schedule> = Schedule::all(&status).collect();
        let mut changes = self.obsolete(&wanted, &status, &schedules);
        let (jobs, wake_at) = self.due(wanted, &status, &schedules, &mut changes);
        let computed = started.elapsed();
        for batch in changes.chunks(BATCH_MAX) {
            self.context.write(batch.to_vec()).await?;
        }
        for (task, job) in jobs {
            let about = (job.id.clone(), job.hosts.clone());
            let handle = match task {
                Task::CheckWindow => self.jobs.spawn_local(job.check_window()),
                _ => self.jobs.spawn_local(job.obtain()),
            };
            self.running.insert(handle.id(), about);
        }
        self.reseal().await?;
        tokio::time::sleep(computed * PAUSE_FACTOR).await;
        Ok(Duration::from_millis(wake_at.0.saturating_sub(now().0)).min(SLEEP_MAX))
    }

    fn is_running(&self, id: &str) -> bool {
        self.running.values().any(|(other, _)| other == id)
    }

    /// Returns the jobs to start and the time when another one is due. Adds the documents that must
    /// be in the log first to `changes`.
    fn due(
        &self,
        wanted: Vec<Wanted>,
        status: &Status,
        schedules: &BTreeMap<&str, Schedule>,
        changes: &mut Changes,
    ) -> (Vec<(Task, Job)>, Timestamp) {
        let now = now();
        let mut wake_at = Timestamp(u64::MAX);
        let mut due = Vec::new();
        let mut seen = BTreeSet::new();
        for Wanted { source, hosts, .. } in wanted {
            // Two issuers of one CA may want the same certificate. Only the first one orders it.
            let Some((issuer, id)) = source.ok().filter(|(_, id)| seen.insert(id.clone())) else {
                continue;
            };
            let schedule = schedules.get(id.as_str()).cloned().unwrap_or_default();
            let is_requested = status.get(&RenewalRequest::key(&id)).is_some();
            let order_at = schedule.due(issuer.revision.0, is_requested);
            let check_at = schedule.check_at.filter(|_| schedule.renew_at > now);
            let (task, at) = match check_at.filter(|at| *at < order_at) {
                Some(check_at) => (Task::CheckWindow, check_at),
                None if status.get(&Order::key(&id)).is_some() => (Task::Resume, order_at),
                None if schedule.validity.is_some() => (Task::Renew, order_at),
                None => (Task::Obtain, order_at),
            };
            if at > now {
                wake_at = wake_at.min(at);
            } else {
                let job = Job::new(
                    Rc::clone(&self.context),
                    Arc::clone(&issuer),
                    id,
                    hosts,
                    schedule,
                );
                due.push((task, at, is_requested, job));
            }
        }
        due.sort_by_key(|(task, at, ..)| (*task, *at));

        let mut counts = recent_orders(schedules.values(), now);
        let mut busy: BTreeSet<String> = self
            .running
            .values()
            .flat_map(|(_, hosts)| hosts.clone())
            .collect();
        let mut jobs = Vec::new();
        for (task, _, is_requested, mut job) in due {
            let spec = &job.issuer.spec;
            let count = counts.entry(spec.server.clone()).or_default();
            let is_order = matches!(task, Task::Renew | Task::Obtain);
            // Concurrent orders for one host would replace each other's challenges.
            if self.running.len() + jobs.len() >= JOBS_MAX
                || job.hosts.iter().any(|host| busy.contains(host))
                || (is_order && *count >= spec.orders_per_hour_max)
            {
                continue;
            }
            if task != Task::CheckWindow {
                job.schedule.server.clone_from(&spec.server);
                timing::begin(&mut job.schedule, job.issuer.revision.0, is_requested, now);
                job.schedule.orders.extend(is_order.then_some(now));
                job.has_reservation = is_order;
                *count += usize::from(is_order);
                changes.extend([job.schedule.put(&job.id), RenewalRequest::remove(&job.id)]);
            }
            busy.extend(job.hosts.clone());
            jobs.push((task, job));
        }
        (jobs, wake_at)
    }

    /// Returns the changes that remove the documents of certificates that are no longer wanted. A
    /// certificate stays until it expires, because its resource may come back.
    fn obsolete(
        &self,
        wanted: &[Wanted],
        status: &Status,
        schedules: &BTreeMap<&str, Schedule>,
    ) -> Changes {
        let sources = wanted.iter().flat_map(|wanted| &wanted.source);
        let ids: BTreeSet<&str> = sources.map(|(_, id)| id.as_str()).collect();
        let is_unwanted = |id: &str| !ids.contains(id) && !self.is_running(id);
        let mut changes = Changes::new();
        for prefix in [Order::PREFIX, RenewalRequest::PREFIX] {
            let unwanted = status.under(prefix).filter(|(id, _)| is_unwanted(id));
            changes.extend(unwanted.map(|(id, _)| (format!("{prefix}{id}"), None)));
        }
        for (id, schedule) in schedules {
            if is_unwanted(id) && timing::needed_until(schedule) < now() {
                changes.extend([Schedule::remove(id), Issued::remove(id)]);
            }
        }
        changes
    }

    /// Adds a copy with the current sealing key to each secret that lacks one. This waits until no
    /// job is running, because a job may replace the same document.
    async fn reseal(&mut self) -> Result<(), WriteError> {
        let keyring = self.context.live.keyring();
        let keys = (keyring.fingerprint(&[]), keyring.key_ids().count());
        if keys == self.sealed_with || !self.running.is_empty() {
            return Ok(());
        }
        let status = self.context.status();
        let mut changes = self.resealed(&status, |it: &mut Issued| &mut it.private_key);
        changes.extend(self.resealed(&status, |it: &mut Account| &mut it.credentials));
        for batch in changes.chunks(BATCH_MAX) {
            self.context.write(batch.to_vec()).await?;
        }
        self.sealed_with = keys;
        Ok(())
    }

    fn resealed<T: Stored>(
        &self,
        status: &Status,
        secret: fn(&mut T) -> &mut SealedCopies,
    ) -> Changes {
        let keyring = self.context.live.keyring();
        let reseal = |(id, mut document): (&str, T)| {
            let key = T::key(id);
            let copies = secret(&mut document);
            let plain = self.context.open(&key, copies)?;
            let copy = keyring.seal(secret_location(&key), &plain, None).ok()?;
            if copies.iter().any(|other| other.key_id == copy.key_id) {
                return None;
            }
            copies.insert(0, copy);
            copies.truncate(COPIES_MAX);
            Some(document.put(id))
        };
        T::all(status).filter_map(reseal).collect()
    }
}
