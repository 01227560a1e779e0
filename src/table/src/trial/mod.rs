//! The trials that one node takes part in.
//!
//! A node adds a [`Trial`] when the leader first requests it. The publisher then compiles its
//! table ([`TrialCompiler`]), and publishes it inside each snapshot, so both are swapped together. The
//! workers draw requests while the trial has a grant, and report their counts.
//!
//! A grant is a lease on this node's own clock. It lasts [`GRANT_TIME`] from a time that the node has
//! reported earlier, so a delayed query cannot extend it. That time is the oldest report of any
//! worker, so a stuck worker ends the grant too.

mod compiler;
mod reach;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use raftgate_base::time;
use raftgate_model::trial::{Tally, TrialId};
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_observe::KnownBug;
use tokio::sync::watch;

pub use self::compiler::TrialCompiler;

use self::reach::Reach;
use super::{Service, ServiceId, Snapshot};

/// The time for which a grant lasts.
pub const GRANT_TIME: Duration = Duration::from_secs(3);
/// The percentage that each group gets until all nodes serve the trial.
pub const FIRST_SHARE: u8 = 5;
/// The time without a query after which a node forgets a trial.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The trials of one process.
#[derive(Debug)]
pub struct Trials {
    /// A random number, by which the leader notices a restart.
    pub process: u64,
    /// The start of the clock that reports and grants refer to.
    origin: Instant,
    requested: watch::Sender<Vec<Arc<Trial>>>,
}

impl Default for Trials {
    fn default() -> Trials {
        Trials {
            process: uuid::Uuid::new_v4().as_u64_pair().1,
            origin: time::now(),
            requested: watch::Sender::default(),
        }
    }
}

impl Trials {
    /// Returns a trial, and has it compiled if it is new.
    pub fn request(&self, id: TrialId, slow_after: Duration, now: Instant) -> Arc<Trial> {
        let mut trial = Arc::new(Trial {
            id,
            slow_after,
            ordered_at: now,
            origin: self.origin,
            share: AtomicU8::new(0),
            until: AtomicU64::new(0),
            facts: Mutex::new(Facts {
                requested_at: now,
                failure: None,
                workers: Vec::new(),
            }),
        });
        self.requested.send_if_modified(|all| {
            let known = all.iter().find(|known| known.id == id).cloned();
            let is_new = known.is_none();
            match known {
                Some(known) => trial = known,
                None => all.push(Arc::clone(&trial)),
            }
            is_new
        });
        trial.facts().requested_at = now;
        trial
    }

    /// Subscribes to the requested trials.
    pub fn subscribe(&self) -> watch::Receiver<Vec<Arc<Trial>>> {
        self.requested.subscribe()
    }

    /// Returns true if the leader has recently had this node take part in a trial.
    pub fn is_requested(&self) -> bool {
        !self.requested.borrow().is_empty()
    }

    /// Forgets the trials that the leader no longer requests.
    pub fn sweep(&self, now: Instant) {
        self.requested.send_if_modified(|all| {
            let count = all.len();
            all.retain(|trial| {
                now < trial.facts().requested_at + IDLE_TIMEOUT || trial.share_at(now) > 0
            });
            all.len() < count
        });
    }
}

/// A trial's grant and counts on this node.
#[derive(Debug)]
pub struct Trial {
    /// The trial's ID.
    pub id: TrialId,
    /// The time after which a request without response headers is slow.
    pub slow_after: Duration,
    /// The time of the leader's first order.
    pub ordered_at: Instant,
    origin: Instant,
    share: AtomicU8,
    /// The end of the grant, in microseconds since `origin`.
    until: AtomicU64,
    facts: Mutex<Facts>,
}

#[derive(Debug)]
struct Facts {
    requested_at: Instant,
    failure: Option<String>,
    /// The time and the counts of each worker's latest report.
    workers: Vec<Option<(Instant, Tally)>>,
}

impl Trial {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock()
    }

    fn micros(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.origin).as_micros() as u64
    }

    /// Returns the percentage of the affected requests that each group gets.
    pub fn share_at(&self, now: Instant) -> u8 {
        match self.micros(now) < self.until.load(Relaxed) || KnownBug::GrantNeverExpires.is_on() {
            true => self.share.load(Relaxed),
            false => 0,
        }
    }

    /// Grants a share. `reported` is the time in an earlier [`Trial::report`].
    pub fn grant(&self, share: u8, reported: u64, now: Instant) {
        let start = reported.min(self.micros(now));
        self.share.store(share.min(50), Relaxed);
        self.until
            .store(start + GRANT_TIME.as_micros() as u64, Relaxed);
    }

    /// Records that this node cannot serve the trial.
    pub fn fail(&self, reason: impl Into<String>) {
        self.share.store(0, Relaxed);
        self.facts().failure.get_or_insert(reason.into());
    }

    /// Stores the counts of the worker `index`, which is one of `count`.
    pub fn note_worker(&self, index: usize, count: usize, tally: Tally, now: Instant) {
        let workers = &mut self.facts().workers;
        workers.resize(count.max(index + 1), None);
        workers[index] = Some((now, tally));
    }

    /// Returns the time up to which all workers have counted, and their counts. Returns `None` until
    /// all workers have the trial's table.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot serve the trial.
    pub fn report(&self) -> Result<Option<(u64, Tally)>, String> {
        let facts = self.facts();
        if let Some(failure) = &facts.failure {
            return Err(failure.clone());
        }
        let mut sum = Tally::default();
        let reports = facts.workers.iter().map(|report| {
            let (time, tally) = report.as_ref()?;
            sum += tally;
            Some(self.micros(*time))
        });
        // `None` is less than any time.
        let oldest = reports.min().flatten();
        Ok(oldest.map(|oldest| (oldest, sum)))
    }
}

/// The table of a trial, for the revision of the snapshot that contains it.
#[derive(Debug, Clone)]
pub struct TrialTable {
    /// The grant and the counts.
    pub trial: Arc<Trial>,
    /// The revision with the trial's changes.
    pub table: Arc<Snapshot>,
    reach: Arc<Reach>,
}

impl TrialTable {
    /// Returns the trial's own versions of services.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        let affected = self.reach.services.iter();
        let affected = affected.filter_map(|name| self.table.service(name));
        affected.filter(|service| service.id.trial().is_some())
    }
}

impl ServiceId {
    /// Returns the trial if this is its version of the service.
    #[inline]
    pub fn trial(&self) -> Option<TrialId> {
        TrialId::of_revision(self.created_revision)
    }
}

impl Snapshot {
    /// Returns the tables of the trials that this node has compiled.
    #[inline]
    pub fn trial_tables(&self) -> &[TrialTable] {
        &self.trial_tables
    }

    /// Adds the tables of trials before the snapshot is published.
    pub fn set_trial_tables(&mut self, tables: Vec<TrialTable>) {
        self.trial_tables = tables;
    }

    /// Returns the trial whose table this is.
    #[inline]
    pub fn trial(&self) -> Option<TrialId> {
        self.trial
    }

    /// Returns this table and those of its trials.
    pub fn with_trials(&self) -> impl Iterator<Item = &Snapshot> {
        let of_trials = self.trial_tables.iter().map(|tried| &*tried.table);
        [self].into_iter().chain(of_trials)
    }

    /// Returns the table of the trial that has changed a service, or else this table.
    pub fn table_of(&self, service: &ServiceId) -> &Snapshot {
        let trial = service.trial();
        let mut tables = self.with_trials();
        tables.find(|table| table.trial == trial).unwrap_or(self)
    }

    /// Returns true if this is the table of a trial that has changed the policy.
    pub fn is_policy_on_trial(&self, policy: &Name) -> bool {
        self.trial.is_some_and(|trial| {
            let key = ResourceKey::new(Kind::Policy, policy.clone());
            let resource = self.source.get(&key);
            resource.is_some_and(|resource| resource.revision == trial.revision())
        })
    }

    /// Returns true if this table's requests must not count against the health of a service, because
    /// they belong to a trial, and other requests use the same service.
    #[inline]
    pub fn spares_health_of(&self, service: &Service) -> bool {
        self.trial.is_some() && service.id.trial().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_lasts_from_the_report_of_the_slowest_worker() {
        let trials = Trials::default();
        let at = |seconds| trials.origin + Duration::from_secs(seconds);
        let trial = trials.request(TrialId(1), GRANT_TIME, at(0));
        assert_eq!(trial.report(), Ok(None));
        trial.note_worker(1, 2, Tally::default(), at(2));
        assert_eq!(trial.report(), Ok(None));
        trial.note_worker(0, 2, Tally::default(), at(1));
        let (reported, _) = trial.report().unwrap().unwrap();
        trial.grant(5, reported, at(2));
        assert_eq!([3, 4].map(|time| trial.share_at(at(time))), [5, 0]);

        trial.grant(5, reported, at(10));
        assert_eq!(trial.share_at(at(10)), 0, "a delayed query grants nothing");
        trial.grant(5, u64::MAX, at(10));
        assert_eq!([12, 13].map(|time| trial.share_at(at(time))), [5, 0]);

        trials.sweep(at(14));
        assert_eq!(trials.subscribe().borrow().len(), 1);
        trials.sweep(at(15));
        assert!(trials.subscribe().borrow().is_empty());
    }
}
