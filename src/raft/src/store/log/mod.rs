//! The Raft log, which implements openraft's log storage.
//!
//! [`LogStore`] applies each change to the in-memory [`tail`] immediately and adds it to a
//! [`queue`]. A single [`writer`] thread stores the change in sled ([`sled_file`], behind
//! [`database`]), using the layout in [`keys`]. `append` returns once the entries are in memory,
//! and its callback runs once they are durable. [`LogReader`] reads recent entries from memory and
//! older ones from disk.

pub(crate) mod database;
mod disk_watch;
mod file;
pub(crate) mod keys;
mod queue;
mod reader;
pub(crate) mod sled_file;
mod tail;
pub(crate) mod writer;

use std::any::Any;
use std::io;
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader as _, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};
use raftgate_observe::{Metrics, crash_point};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use self::database::Database;
pub(crate) use self::disk_watch::DiskWatch;
pub use self::file::{Batch, Key, LogFile, Pairs};
use self::queue::{Job, Queue, Waiter};
pub use self::reader::LogReader;
pub(crate) use self::tail::Tail;

use super::blocking::Blocking;
use super::failure::Failure;
use super::types::{Entry, LogId, Payload, TypeConfig, Vote};

/// The maximum size of appended entries waiting to be written, in KiB.
///
/// Beyond this, `append` blocks, which also delays heartbeats. A node with a stuck disk therefore
/// loses its leadership.
const WAITING_KIB_MAX: usize = 64 * 1024;

/// The estimated size of an entry without its command.
const ENTRY_BYTES: usize = 64;

/// The state shared by the log store, its readers and the writer.
pub(crate) struct LogShared {
    tail: Mutex<Tail>,
    queue: Queue,
    disk: DiskWatch,
    /// The database, or `None` once the log is closed.
    database: Mutex<Option<Arc<Database>>>,
    failure: Failure,
    budget: Arc<Semaphore>,
    blocking: Blocking,
    metrics: Metrics,
    ended: watch::Sender<bool>,
    #[cfg(test)]
    syncs_held: watch::Sender<bool>,
    /// The channel on which the `PublishOnAppend` known bug publishes uncommitted state.
    #[cfg(feature = "known-bugs")]
    early: std::sync::OnceLock<watch::Sender<raftgate_model::State>>,
}

impl LogShared {
    pub(crate) fn new(
        tail: Tail,
        database: Arc<Database>,
        blocking: Blocking,
        failure: Failure,
        metrics: Metrics,
    ) -> LogShared {
        LogShared {
            tail: Mutex::new(tail),
            queue: Queue::default(),
            disk: DiskWatch::default(),
            database: Mutex::new(Some(database)),
            failure,
            budget: Arc::new(Semaphore::new(WAITING_KIB_MAX)),
            blocking,
            metrics,
            ended: watch::Sender::new(false),
            #[cfg(test)]
            syncs_held: watch::Sender::new(false),
            #[cfg(feature = "known-bugs")]
            early: std::sync::OnceLock::new(),
        }
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock()
    }

    fn fail(&self, reason: &str) {
        self.failure.set(reason);
    }

    fn database(&self) -> io::Result<Arc<Database>> {
        let database = self.database.lock();
        database.clone().ok_or_else(|| self.stopped())
    }

    fn forget_database(&self) {
        self.database.lock().take();
    }

    /// Returns the error for work submitted after the log has closed or failed.
    fn stopped(&self) -> io::Error {
        let reason = self
            .failure
            .reason()
            .unwrap_or_else(|| "the log is closed".to_owned());
        io::Error::other(reason)
    }

    #[cfg(feature = "known-bugs")]
    pub(crate) fn publish_early_to(&self, states: watch::Sender<raftgate_model::State>) {
        let _ = self.early.set(states);
    }

    /// Injects a known bug by publishing the state as if `entries` were committed.
    #[cfg(feature = "known-bugs")]
    fn publish_early(&self, entries: &[Entry]) {
        let Some(states) = self
            .early
            .get()
            .filter(|_| raftgate_observe::KnownBug::PublishOnAppend.is_on())
        else {
            return;
        };
        let mut state = states.borrow().clone();
        for entry in entries {
            if let Payload::Normal(proposal) = &entry.payload
                && let Ok(command) = super::decode_command(&proposal.0)
            {
                state.apply(&command);
            }
        }
        states.send_replace(state);
    }

    /// Removes the entries up to `upto`, which a snapshot covers.
    pub(crate) fn purge(&self, upto: LogId) -> io::Result<()> {
        if self.tail().purge(upto) {
            self.push(Job::Purge(upto))?;
        }
        Ok(())
    }

    /// Queues the job built by `job` and waits until it is durable.
    async fn wait_for(&self, job: impl FnOnce(Waiter) -> Job) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.push(job(Waiter::Done(sender)))?;
        receiver.await.unwrap_or_else(|_| Err(self.stopped()))
    }

    /// Queues a job, unless the log is closed or any part of the store has failed.
    fn push(&self, job: Job) -> io::Result<()> {
        let queued = if self.failure.reason().is_some() {
            Err(job)
        } else {
            self.queue.push(job)
        };
        queued.map_err(|job| {
            let error = self.stopped();
            job.fail(&error.to_string());
            error
        })
    }
}

/// openraft's log storage. Dropping it closes the log, like [`LogCloser::close`].
pub struct LogStore {
    shared: Arc<LogShared>,
}

impl std::fmt::Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore")
            .field("tail", &*self.shared.tail())
            .finish_non_exhaustive()
    }
}

impl LogStore {
    /// Reads all entries that have not been purged.
    pub async fn entries(&mut self) -> io::Result<Vec<Entry>> {
        self.get_log_reader().await.try_get_log_entries(..).await
    }

    pub(crate) fn new(shared: Arc<LogShared>) -> LogStore {
        LogStore { shared }
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.shared.queue.close();
    }
}

/// A handle that closes the log and waits for the writer to finish.
#[derive(Clone)]
pub struct LogCloser {
    shared: Arc<LogShared>,
}

impl std::fmt::Debug for LogCloser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogCloser").finish_non_exhaustive()
    }
}

impl LogCloser {
    pub(crate) fn new(shared: Arc<LogShared>) -> LogCloser {
        LogCloser { shared }
    }

    pub(crate) fn disk(&self) -> &DiskWatch {
        &self.shared.disk
    }

    /// Returns the ID of the last entry, which may not be durable yet.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.shared.tail().last()
    }

    pub(crate) fn synced_log_id(&self) -> Option<LogId> {
        let tail = self.shared.tail();
        tail.synced.min(tail.last())
    }

    /// Returns the log ID that a candidate must reach, if this node has lost entries.
    pub(crate) fn floor(&self) -> Option<LogId> {
        self.shared.tail().floor
    }

    /// Raises or removes the floor, and waits until that is durable.
    pub(crate) async fn save_floor(&self, floor: Option<LogId>) -> io::Result<()> {
        self.shared
            .wait_for(|waiter| Job::Floor { floor, waiter })
            .await
    }

    /// Waits until a restart would apply all entries that have been applied so far.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        // openraft saves the committed log ID before it applies the entries.
        self.shared.wait_for(Job::Sync).await
    }

    /// Makes every later sync of the log fail.
    #[cfg(test)]
    pub(crate) fn break_disk(&self) {
        self.shared
            .database()
            .unwrap()
            .broken
            .store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Delays every sync of the log while `is_held` is true.
    #[cfg(test)]
    pub(crate) fn hold_syncs(&self, is_held: bool) {
        self.shared.syncs_held.send_replace(is_held);
    }

    /// Stops accepting work, writes pending jobs, syncs the log and the mark, closes the database
    /// and unlocks the data directory. Call this after Raft has stopped.
    pub async fn close(&self) {
        self.shared.queue.close();
        // This cannot fail, because `self.shared` keeps the sender alive.
        let _ = self.shared.ended.subscribe().wait_for(|ended| *ended).await;
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.shared.tail();
        Ok(LogState {
            last_purged_log_id: tail.purged(),
            last_log_id: tail.last(),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let stored = self.shared.tail().vote();
        // The stored vote already promises everything that its election does. Waiting for the disk
        // would delay the new leader's first heartbeats.
        if stored.is_some_and(|stored| stored.leader_id == vote.leader_id) {
            self.shared.tail().set_vote(*vote);
            return self.shared.push(Job::Elected(*vote));
        }
        self.shared
            .wait_for(|waiter| Job::Vote {
                vote: *vote,
                waiter,
            })
            .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.tail().set_committed(committed);
        self.shared.push(Job::Committed(
            committed,
            Instant::now() + writer::COMMITTED_DELAY,
        ))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.tail().committed())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let kib = entries
            .iter()
            .map(entry_bytes)
            .sum::<usize>()
            .div_ceil(1024)
            .clamp(1, WAITING_KIB_MAX);
        let budget = Arc::clone(&self.shared.budget);
        let permit = budget
            .acquire_many_owned(kib as u32)
            .await
            .map_err(io::Error::other)?;
        {
            let mut tail = self.shared.tail();
            for entry in &entries {
                tail.push(entry.clone(), entry_bytes(entry))
                    .map_err(io::Error::other)?;
            }
        }
        #[cfg(feature = "known-bugs")]
        self.shared.publish_early(&entries);
        crash_point("append-queued");
        self.shared.push(Job::Append {
            entries,
            waiter: Waiter::Callback(callback),
            permit,
        })
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let last = {
            let mut tail = self.shared.tail();
            if !tail.truncate(last_log_id) {
                return Ok(());
            }
            tail.last()
        };
        self.shared
            .wait_for(|waiter| Job::Truncate {
                after: last,
                waiter,
            })
            .await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.shared.purge(log_id)
    }
}

/// Estimates the memory used by an entry.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    let payload = match &entry.payload {
        Payload::Normal(proposal) => proposal.0.len(),
        Payload::Blank | Payload::Membership(_) => 0,
    };
    payload + ENTRY_BYTES
}

/// Returns the message of a panic payload.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}
