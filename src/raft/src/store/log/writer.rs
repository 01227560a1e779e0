//! The log writer, which runs on one thread, or as one task in a simulation.
//!
//! The writer takes all queued jobs in order and combines appends into one batch with a single sync
//! (group commit). A vote or truncation first commits the pending batch. After each commit, the
//! writer overwrites the low-water mark in place and only then notifies the waiters. Between
//! commits, it removes purged entries in small steps, so that a long purge never delays an append.
//!
//! Any error or panic is fatal: the writer publishes the failure, fails all waiters and stops. A
//! sync is never retried, because the kernel reports a lost page only once. The process must be
//! restarted.

use std::collections::VecDeque;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use raftgate_observe::crash_point;
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use super::database::Database;
use super::file::{Batch, Key};
use super::keys::{COMMITTED, PURGED, encode_entry, encode_log_id, index_of};
use super::queue::{Job, Taken, Waiter};
use super::{LogShared, panic_message};
use crate::store::blocking::Blocking;
use crate::store::format::{DiskLogId, DiskMark, DiskVote};
use crate::store::sidecar::{DirectoryLock, FloorFile, Slots};
use crate::store::snapshot_trigger::SnapshotTrigger;
use crate::store::types::{Entry, LogId, Vote};

/// The size at which a batch is committed even if more jobs are queued.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum time that writing a committed log ID is delayed so that it can share a sync with an
/// append.
pub(super) const COMMITTED_DELAY: Duration = Duration::from_millis(50);
/// The maximum time between writing the mark and syncing it.
const MARK_DELAY: Duration = Duration::from_millis(100);
/// The idle time after which the writer tests the disk, so that a hang is noticed without writes.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The number of keys removed in one step.
const REMOVED_KEYS: usize = 512;
/// The minimum interval between updates of the disk size metric.
const DISK_BYTES_INTERVAL: Duration = Duration::from_secs(5);

/// The small files next to the log.
pub(crate) struct Files {
    pub(crate) floor: FloorFile,
    pub(crate) vote: Slots<DiskVote>,
    pub(crate) mark: Slots<DiskMark>,
    /// The directory lock, held for as long as the writer runs.
    pub(crate) lock: DirectoryLock,
}

/// The state of the log writer.
pub(crate) struct Writer {
    shared: Arc<LogShared>,
    database: Arc<Database>,
    files: Files,
    trigger: SnapshotTrigger,
    /// Jobs that were taken from the queue but not yet started.
    jobs: VecDeque<Job>,
    /// The waiters for jobs that have started but are not yet durable.
    waiters: Vec<Waiter>,
    batch: Batch,
    batch_bytes: usize,
    has_appends: bool,
    /// The last log ID once `batch` is applied.
    last: Option<LogId>,
    purged: Option<LogId>,
    /// The most recently written mark. `mark_due` is the deadline for syncing it.
    mark: DiskMark,
    mark_due: Option<Instant>,
    /// The deadline for committing a batch that contains no appends.
    committed_due: Option<Instant>,
    /// The index up to which purged entries still have to be removed.
    removing_upto: Option<u64>,
    disk_bytes_due: Instant,
    probe_due: Instant,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<LogShared>,
        database: Arc<Database>,
        files: Files,
        mark: DiskMark,
        trigger: SnapshotTrigger,
    ) -> Writer {
        let (last, purged) = {
            let tail = shared.tail();
            (tail.last(), tail.purged())
        };
        Writer {
            shared,
            database,
            files,
            trigger,
            jobs: VecDeque::new(),
            waiters: Vec::new(),
            batch: Batch::default(),
            batch_bytes: 0,
            has_appends: false,
            last,
            purged,
            mark,
            mark_due: None,
            committed_due: None,
            // Finish any purge that a crash interrupted.
            removing_upto: purged.map(|purged| purged.index),
            disk_bytes_due: Instant::now(),
            probe_due: Instant::now() + PROBE_INTERVAL,
        }
    }

    /// Runs until the queue is closed or the disk fails.
    pub(crate) async fn run(mut self) {
        let reason = match AssertUnwindSafe(self.write_until_closed())
            .catch_unwind()
            .await
        {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(panic) => Some(format!(
                "the log's writer panicked: {}",
                panic_message(panic.as_ref())
            )),
        };
        self.shared.disk.set_busy(false);
        match reason {
            None => info!("log closed"),
            Some(reason) => self.fail(&reason).await,
        }
        let Writer {
            shared,
            database,
            files,
            ..
        } = self;
        shared.forget_database();
        drop(database);
        drop(files.lock);
        shared.ended.send_replace(true);
    }

    async fn fail(&mut self, reason: &str) {
        error!(
            reason,
            "the log failed, so Raft has stopped permanently in this process"
        );
        self.shared.fail(reason);
        self.shared.queue.close();
        self.waiters
            .drain(..)
            .for_each(|waiter| waiter.complete(Err(io::Error::other(reason.to_owned()))));
        self.jobs.drain(..).for_each(|job| job.fail(reason));
        while let Taken::Jobs(jobs) = self.shared.queue.take(None).await {
            jobs.into_iter().for_each(|job| job.fail(reason));
        }
    }

    async fn write_until_closed(&mut self) -> io::Result<()> {
        loop {
            self.shared.disk.set_busy(false);
            match self.shared.queue.take(self.next_deadline()).await {
                Taken::Jobs(jobs) => self.jobs = jobs,
                Taken::Closed => return self.finish().await,
            }
            self.shared.disk.set_busy(true);
            if self.probe_due <= Instant::now() {
                // A sync alone returns immediately on a frozen file system.
                self.files.mark.write(&self.mark)?;
                self.sync_mark()?;
                self.committed_due = Some(self.probe_due);
            }
            while let Some(job) = self.jobs.pop_front() {
                self.begin(job).await?;
            }
            if self.has_appends || self.committed_due.is_some_and(|due| due <= Instant::now()) {
                self.commit().await?;
            }
            self.run_maintenance()?;
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        if self.removing_upto.is_some() {
            return Some(Instant::now());
        }
        // A committed log ID follows each append, and then need not wake this thread.
        let after_append = self.mark_due.map(|_| Instant::now() + COMMITTED_DELAY);
        [
            self.mark_due,
            after_append,
            self.committed_due,
            Some(self.probe_due),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    async fn begin(&mut self, job: Job) -> io::Result<()> {
        match job {
            Job::Append {
                entries,
                waiter,
                permit,
            } => {
                self.waiters.push(waiter);
                for entry in &entries {
                    self.append(entry)?;
                }
                drop(permit);
                if self.batch_bytes >= BATCH_BYTES_MAX {
                    self.commit().await
                } else {
                    Ok(())
                }
            }
            Job::Committed(committed, due) => {
                crash_point("committed-queued");
                self.committed_due.get_or_insert(due);
                self.put_log_id(COMMITTED, committed)
            }
            Job::Sync(waiter) => {
                if self.has_appends || self.committed_due.is_some() {
                    self.waiters.push(waiter);
                    self.committed_due = Some(Instant::now());
                } else {
                    waiter.complete(Ok(()));
                }
                Ok(())
            }
            Job::Purge(upto) => self.purge(upto).await,
            Job::Vote { vote, waiter } => {
                self.commit().await?;
                self.waiters.push(waiter);
                self.save_vote(&vote).await
            }
            Job::Elected(vote) => self.write_vote(&vote).await,
            Job::Floor { floor, waiter } => {
                let stored = self.shared.tail().floor;
                if floor > stored || (floor.is_none() && stored.is_some()) {
                    self.files.floor.write(floor)?;
                    self.shared.tail().floor = floor;
                }
                waiter.complete(Ok(()));
                Ok(())
            }
            Job::Truncate { after, waiter } => {
                self.commit().await?;
                self.waiters.push(waiter);
                self.truncate(after).await
            }
        }
    }

    fn append(&mut self, entry: &Entry) -> io::Result<()> {
        for (key, value) in encode_entry(entry)? {
            self.batch_bytes += value.len();
            self.batch.insert(&key, value);
        }
        self.last = Some(entry.log_id);
        self.has_appends = true;
        Ok(())
    }

    /// Adds a log ID to the batch, and schedules a commit in case no append follows.
    fn put_log_id(&mut self, key: &[u8], log_id: Option<LogId>) -> io::Result<()> {
        match log_id {
            Some(log_id) => self.batch.insert(key, encode_log_id(key, log_id)?),
            None => self.batch.remove(key),
        }
        self.committed_due
            .get_or_insert_with(|| Instant::now() + COMMITTED_DELAY);
        Ok(())
    }

    /// Makes the batch durable, writes the mark, and notifies the waiters.
    async fn commit(&mut self) -> io::Result<()> {
        if !self.has_appends && self.committed_due.is_none() {
            return Ok(());
        }
        let started = Instant::now();
        self.database.append(std::mem::take(&mut self.batch))?;
        crash_point("append-applied");
        #[cfg(test)]
        self.shared
            .syncs_held
            .subscribe()
            .wait_for(|is_held| !is_held)
            .await
            .map_err(io::Error::other)?;
        self.database.sync().await?;
        crash_point("append-synced");
        self.shared.disk.note_sync(started);
        self.shared
            .metrics
            .log_sync_duration
            .observe(started.elapsed().as_secs_f64());
        self.write_mark()?;
        crash_point("append-marked");
        self.trigger.add_log_bytes(self.batch_bytes as u64);
        debug!(last = ?self.last, bytes = self.batch_bytes, waiters = self.waiters.len(), "log synced");
        self.batch_bytes = 0;
        self.has_appends = false;
        self.committed_due = None;
        self.probe_due = Instant::now() + PROBE_INTERVAL;
        if let Some(last) = self.last {
            let mut tail = self.shared.tail();
            tail.synced = Some(last);
            tail.evict(last.index);
        }
        self.waiters
            .drain(..)
            .for_each(|waiter| waiter.complete(Ok(())));
        Ok(())
    }

    fn write_mark(&mut self) -> io::Result<()> {
        let mark = DiskMark {
            last: self.last.map(DiskLogId::from),
            purged: self.purged.map(DiskLogId::from),
        };
        if mark != self.mark {
            self.files.mark.write(&mark)?;
            self.mark = mark;
            self.mark_due
                .get_or_insert_with(|| Instant::now() + MARK_DELAY);
        }
        Ok(())
    }

    fn sync_mark(&mut self) -> io::Result<()> {
        self.mark_due = None;
        self.files.mark.sync()
    }

    /// Writes and syncs one of the vote's two copies.
    async fn write_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let started = Instant::now();
        self.files.vote.write(&DiskVote::from(vote))?;
        self.files.vote.sync()?;
        if self.shared.blocking == Blocking::Here {
            // Only the simulated file lets simulated time pass.
            self.database.sync().await?;
        }
        self.shared.disk.note_sync(started);
        Ok(())
    }

    /// Stores both copies, so that damage to one cannot restore an older vote.
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        crash_point("vote-begun");
        self.write_vote(vote).await?;
        crash_point("vote-once");
        self.write_vote(vote).await?;
        crash_point("vote-synced");
        self.shared.tail().set_vote(*vote);
        self.waiters
            .drain(..)
            .for_each(|waiter| waiter.complete(Ok(())));
        Ok(())
    }

    /// Lowers the mark, then removes entries from the end backwards.
    async fn truncate(&mut self, after: Option<LogId>) -> io::Result<()> {
        self.last = after;
        self.write_mark()?;
        self.sync_mark()?;
        crash_point("truncate-marked");
        let first_removed = after.map_or(0, |after| after.index + 1);
        while self.remove_from_end(first_removed)? {
            crash_point("truncate-half");
        }
        self.database.sync().await?;
        self.waiters
            .drain(..)
            .for_each(|waiter| waiter.complete(Ok(())));
        Ok(())
    }

    /// Makes the purged log ID durable. The entries are removed later, in small steps.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.put_log_id(PURGED, Some(upto))?;
        self.purged = Some(upto);
        self.last = self
            .last
            .filter(|last| last.index > upto.index)
            .or(Some(upto));
        self.commit().await?;
        crash_point("purge-noted");
        self.removing_upto = Some(upto.index);
        Ok(())
    }

    /// Removes the next few keys of the entries up to `last`. Returns false if none are left.
    ///
    /// The removal is not synced, because keys that reappear after a crash are removed again.
    fn remove_from_start(&self, last: u64) -> io::Result<bool> {
        self.remove(self.database.keys(0..=last, REMOVED_KEYS, false)?)
    }

    /// Removes as many whole entries from the end as fit into one step, and always at least one.
    /// Entries before `first` are never removed. Returns false if there is nothing left to remove.
    ///
    /// A crash must not leave a partial entry at the end of the log, because it would be treated as
    /// damage on the next startup.
    fn remove_from_end(&self, first: u64) -> io::Result<bool> {
        let mut keys = self.database.keys(first..=u64::MAX, REMOVED_KEYS, true)?;
        let newest = keys.first().and_then(|key| index_of(key));
        let oldest = keys.last().and_then(|key| index_of(key));
        if let (Some(newest), Some(oldest)) = (newest, oldest)
            && keys.len() == REMOVED_KEYS
        {
            if newest == oldest {
                keys = self.database.keys(newest..=newest, usize::MAX, true)?;
            } else {
                keys.retain(|key| index_of(key) != Some(oldest));
            }
        }
        self.remove(keys)
    }

    fn remove(&self, keys: Vec<Key>) -> io::Result<bool> {
        if keys.is_empty() {
            return Ok(false);
        }
        let mut batch = Batch::default();
        keys.iter().for_each(|key| batch.remove(key));
        self.database.apply(batch)?;
        Ok(true)
    }

    /// Runs periodic work between commits: syncs the mark, removes purged entries and updates
    /// metrics.
    fn run_maintenance(&mut self) -> io::Result<()> {
        let now = Instant::now();
        if self.mark_due.is_some_and(|due| due <= now) {
            self.sync_mark()?;
        }
        if let Some(upto) = self.removing_upto {
            if self.remove_from_start(upto)? {
                crash_point("purge-half");
            } else {
                self.removing_upto = None;
            }
        }
        if self.disk_bytes_due <= now {
            self.disk_bytes_due = now + DISK_BYTES_INTERVAL;
            // Measuring needs a free descriptor, and its failure says nothing about the data.
            match self.database.disk_bytes() {
                Ok(bytes) => self
                    .shared
                    .metrics
                    .log_disk_bytes
                    .set(i64::try_from(bytes).unwrap_or(i64::MAX)),
                Err(error) => warn!(%error, "cannot measure the size of the log"),
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> io::Result<()> {
        self.commit().await?;
        self.database.sync().await?;
        self.sync_mark()
    }
}
