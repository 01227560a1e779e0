//! Opens a data directory, reading and verifying all of it before anything is served.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use raftgate_model::{NodeId, State};
use raftgate_observe::Metrics;
use tokio::sync::watch;
use tracing::info;

use super::blocking::Blocking;
use super::failure::Failure;
use super::format::{DiskMark, DiskVote};
use super::level::LevelLimit;
use super::log::database::Database;
use super::log::keys::{COMMITTED, PURGED};
use super::log::sled_file::SledFile;
use super::log::writer::{Files, Writer};
use super::log::{LogCloser, LogFile, LogShared, LogStore, Tail, entry_bytes};
use super::open_error::{OpenError, is_transient};
use super::recovery;
use super::samples::Samples;
use super::sidecar::{DirectoryLock, FloorFile, IdentityFile, Slots, sync_directory};
use super::snapshot::{AllDamaged, Loaded, SnapshotDirectory};
use super::snapshot_trigger::{LOG_BYTES_MIN, SnapshotTrigger};
use super::state_machine::{AppliedState, Snapshots, StateMachine};
use super::types::{LogId, Vote};

/// Options for opening a store.
#[derive(Debug)]
pub struct StoreOptions {
    /// The data directory, which is created if it is missing.
    pub dir: PathBuf,
    /// The configured node ID. If absent, the ID comes from the directory's identity or from the
    /// cluster that the node joins.
    pub node_id: Option<NodeId>,
    /// The configured name of the cluster.
    pub cluster_name: String,
    /// The newest state that the store accepts.
    pub limit: LevelLimit,
    /// The metrics that the store updates.
    pub metrics: Metrics,
}

impl StoreOptions {
    /// Returns the options of a store that accepts every level of this version.
    pub fn new(
        dir: &Path,
        node_id: Option<NodeId>,
        cluster_name: &str,
        metrics: Metrics,
    ) -> StoreOptions {
        StoreOptions {
            dir: dir.to_path_buf(),
            node_id,
            cluster_name: cluster_name.to_owned(),
            limit: LevelLimit::PROGRAM,
            metrics,
        }
    }
}

/// An open store.
#[derive(Debug)]
pub struct Opened {
    /// openraft's log storage.
    pub log: LogStore,
    /// openraft's state machine, already loaded with the newest snapshot.
    pub state_machine: StateMachine,
    /// The file that identifies this directory's cluster and node.
    pub identity: IdentityFile,
    /// The state and its log ID, updated after each batch.
    pub applied: watch::Receiver<AppliedState>,
    /// The state without its log ID, updated after each batch.
    pub states: watch::Receiver<State>,
    /// The reason for a storage failure. After such a failure, this process no longer takes part in
    /// Raft.
    pub failed: watch::Receiver<Option<String>>,
    /// The handle that other components use to report that Raft has stopped permanently.
    pub failure: Failure,
    /// The directory that stores local and received snapshots.
    pub snapshots: SnapshotDirectory,
    /// The trigger that decides when to take a snapshot and how much of the log to purge.
    pub advisor: SnapshotTrigger,
    /// The handle that closes the log at shutdown.
    pub closer: LogCloser,
    /// Digests of the state at recent log IDs.
    pub samples: Samples,
    /// A flag that makes this node's state diverge from the other nodes.
    #[cfg(test)]
    pub(crate) tamper: super::Tamper,
    /// A switch that pauses applying entries on this node.
    #[cfg(test)]
    pub(crate) brake: watch::Sender<bool>,
    /// The place where blocking disk work runs.
    pub blocking: Blocking,
    /// Whether the directory contains no Raft data: no vote, log or snapshot.
    pub is_empty: bool,
    /// Whether the cluster has formed. Any log entry or snapshot implies this, because a log starts
    /// with the first membership.
    pub is_formed: bool,
}

/// Opens the data directory, loads the newest valid snapshot and starts the log writer thread.
/// Blocks.
pub fn open(options: StoreOptions) -> Result<Opened, OpenError> {
    let dir = options.dir.as_path();
    let file_error = |what: &'static str| {
        move |source: io::Error| OpenError::File {
            path: dir.to_path_buf(),
            what,
            source,
        }
    };
    if recovery::is_interrupted(dir).map_err(file_error("directory"))? {
        return Err(OpenError::Interrupted {
            path: dir.to_path_buf(),
        });
    }
    make_directory(dir).map_err(file_error("directory"))?;
    let examined = examine(&options)?;
    let (writer, opened) = assemble(
        options.metrics,
        options.limit,
        examined,
        Blocking::Threads,
        LOG_BYTES_MIN,
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(file_error("thread"))?;
    let run = move || runtime.block_on(writer.run());
    thread::Builder::new()
        .name("raftgate-log".to_owned())
        .spawn(run)
        .map_err(file_error("thread"))?;
    Ok(opened)
}

fn make_directory(dir: &Path) -> io::Result<()> {
    super::make_private_directory(dir).map_err(|error| match dir.exists() && !dir.is_dir() {
        true => io::Error::new(
            io::ErrorKind::NotADirectory,
            "it is a file; data_dir must be a directory used only by this node",
        ),
        false => error,
    })
}

/// The settings that a simulation uses in place of sled and threads.
#[derive(Debug)]
pub struct Simulated {
    /// The file that stores the log.
    pub file: Arc<dyn LogFile>,
    /// The log size that must be exceeded before a snapshot is taken.
    pub snapshot_log_bytes: u64,
}

/// Like [`open`], but runs everything as tasks on the current runtime. Used for simulations.
pub fn open_simulated(options: StoreOptions, simulated: Simulated) -> Result<Opened, OpenError> {
    let dir = options.dir.as_path();
    make_directory(dir).map_err(|source| OpenError::File {
        path: dir.to_path_buf(),
        what: "directory",
        source,
    })?;
    let examined = examine_with(&options, Blocking::Here, || Ok(simulated.file))?;
    let (writer, opened) = assemble(
        options.metrics,
        options.limit,
        examined,
        Blocking::Here,
        simulated.snapshot_log_bytes,
    );
    tokio::spawn(writer.run());
    Ok(opened)
}

/// The contents of a data directory that passed verification.
pub(super) struct Examined {
    pub(super) identity: IdentityFile,
    pub(super) vote: Option<Vote>,
    /// The state of the newest valid snapshot.
    pub(super) current: AppliedState,
    pub(super) database: Database,
    pub(super) log: LoadedLog,
    pub(super) files: Files,
    directory: SnapshotDirectory,
    mark: DiskMark,
}

/// Locks the data directory, then reads and verifies its contents. Blocks.
pub(super) fn examine(options: &StoreOptions) -> Result<Examined, OpenError> {
    examine_with(options, Blocking::Threads, || {
        Ok(Arc::new(SledFile::open(&options.dir.join("log"))?))
    })
}

/// Implements [`examine`] for any log file. If threads are allowed, the snapshot and the log are
/// read in parallel, because each takes a second to read when there are a million routes.
fn examine_with(
    options: &StoreOptions,
    blocking: Blocking,
    open_log: impl FnOnce() -> io::Result<Arc<dyn LogFile>> + Send,
) -> Result<Examined, OpenError> {
    let dir = options.dir.as_path();
    let file_error = |what: &'static str| {
        move |source: io::Error| OpenError::File {
            path: dir.to_path_buf(),
            what,
            source,
        }
    };
    let lock = DirectoryLock::take(dir).map_err(file_error("lock"))?;
    let lock = lock.ok_or_else(|| OpenError::Locked {
        path: dir.to_path_buf(),
    })?;
    let identity = open_identity(options)?;
    let node_id = identity
        .get()
        .map(|known| known.node_id)
        .or(options.node_id);
    let (vote_file, vote) = Slots::<DiskVote>::open(&dir.join("vote"), b"vote")
        .map_err(small_file_error(dir, node_id, "vote"))?;
    let (mark_file, mark) = Slots::<DiskMark>::open(&dir.join("mark"), b"mark")
        .map_err(small_file_error(dir, node_id, "mark"))?;
    let (floor_file, floor) =
        FloorFile::open(dir).map_err(small_file_error(dir, node_id, "floor"))?;
    let vote = vote.map(Vote::from);
    let mark = mark.unwrap_or_default();
    let open_snapshots = || SnapshotDirectory::open(&dir.join("snapshots"));
    let (snapshots, log) = match blocking {
        Blocking::Here => (open_snapshots(), read_log(open_log, vote)),
        Blocking::Threads => thread::scope(|scope| {
            let log = scope.spawn(|| read_log(open_log, vote));
            (
                open_snapshots(),
                log.join().unwrap_or_else(|panic| resume_unwind(panic)),
            )
        }),
    };
    let Loaded { directory, newest } =
        snapshots
            .map_err(file_error("snapshots"))?
            .map_err(|AllDamaged { reasons }| OpenError::Snapshots {
                path: dir.to_path_buf(),
                node_id,
                reasons,
            })?;
    let current = newest.map_or_else(AppliedState::default, |(file, state)| AppliedState {
        state,
        log_id: file.meta().last_log_id,
        membership: file.meta().last_membership.clone(),
    });
    if let Err(level) = options.limit.check(&current.state) {
        return Err(OpenError::TooNew {
            path: dir.to_path_buf(),
            level,
        });
    }
    let log_error = |reason: String| OpenError::Log {
        path: dir.to_path_buf(),
        node_id,
        reason,
    };
    let (database, mut log) = log.map_err(|(what, error)| match is_transient(&error) {
        true => file_error("log")(error),
        false => log_error(format!("{what}{error}")),
    })?;
    check(&log, vote, mark, current.log_id).map_err(log_error)?;
    sync_directory(dir).map_err(file_error("directory"))?;
    sync_directory(
        dir.parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new(".")),
    )
    .map_err(file_error("parent directory"))?;
    info!(path = %dir.display(), first = ?log.tail.first_index(), last = ?log.tail.last(), snapshot =
        ?current.log_id, "store opened");
    log.tail.floor = floor;
    let files = Files {
        floor: floor_file,
        vote: vote_file,
        mark: mark_file,
        lock,
    };
    Ok(Examined {
        identity,
        vote,
        current,
        database,
        log,
        files,
        directory,
        mark,
    })
}

/// Converts an error from a sidecar file. A damaged file counts as lost data.
fn small_file_error(
    dir: &Path,
    node_id: Option<NodeId>,
    what: &'static str,
) -> impl FnOnce(io::Error) -> OpenError {
    let path = dir.to_path_buf();
    move |source| match source.kind() {
        io::ErrorKind::InvalidData => OpenError::Log {
            path,
            node_id,
            reason: format!("the file {what:?} is damaged: {source}"),
        },
        _ => OpenError::File { path, what, source },
    }
}

fn open_identity(options: &StoreOptions) -> Result<IdentityFile, OpenError> {
    let path = options.dir.clone();
    let identity = IdentityFile::open(&options.dir).map_err(small_file_error(
        &options.dir,
        options.node_id,
        "identity",
    ))?;
    if let Some(present) = identity.get() {
        if let Some(configured) = options
            .node_id
            .filter(|configured| *configured != present.node_id)
        {
            return Err(OpenError::OtherNode {
                path,
                found: present.node_id,
                configured,
            });
        }
        if present.cluster_name != options.cluster_name {
            let found = present.cluster_name.clone();
            let configured = options.cluster_name.clone();
            return Err(OpenError::OtherCluster {
                path,
                found,
                configured,
            });
        }
        // These files are created before the identity, so a missing file means that data was lost.
        if let Some(missing) = ["vote", "mark"]
            .iter()
            .find(|name| !path.join(name).exists())
        {
            let reason = format!("the file {missing:?} is missing");
            return Err(OpenError::Log {
                path,
                node_id: Some(present.node_id),
                reason,
            });
        }
    }
    Ok(identity)
}

/// The result of reading the whole log.
pub(super) struct LoadedLog {
    pub(super) tail: Tail,
    /// The size of each entry, in log order.
    byte_counts: Vec<u64>,
    /// The first log ID of each leader, from which the log ID at any index can be derived.
    log_ids: Vec<LogId>,
}

impl LoadedLog {
    /// Returns the total size of the entries that a snapshot up to `last` does not cover.
    fn bytes_after(&self, last: Option<LogId>) -> u64 {
        let first = self.tail.first_index().unwrap_or_default();
        let covered = last.map_or(0, |last| (last.index + 1).saturating_sub(first));
        self.byte_counts
            .iter()
            .skip(usize::try_from(covered).unwrap_or(usize::MAX))
            .sum()
    }
}

/// Opens and reads the log. On failure, returns the error together with a message prefix that
/// identifies the failed step.
fn read_log(
    open_log: impl FnOnce() -> io::Result<Arc<dyn LogFile>>,
    vote: Option<Vote>,
) -> Result<(Database, LoadedLog), (&'static str, io::Error)> {
    let file = open_log().map_err(|error| ("the log in log/ cannot be opened: ", error))?;
    let database = Database::new(file);
    let log = load_log(&database, vote).map_err(|error| ("", error))?;
    Ok((database, log))
}

/// Reads every entry, so that damage is detected at startup and not when the entry is needed.
fn load_log(database: &Database, vote: Option<Vote>) -> io::Result<LoadedLog> {
    let purged = database.log_id(PURGED)?;
    let mut tail = Tail::new(purged, database.log_id(COMMITTED)?, vote);
    let mut byte_counts = Vec::new();
    let mut log_ids: Vec<LogId> = Vec::new();
    for entry in database.entries(purged.map_or(0, |purged| purged.index + 1)..=u64::MAX) {
        let (entry, disk_bytes) = entry?;
        let log_id = entry.log_id;
        let size = entry_bytes(&entry);
        tail.push(entry, size).map_err(io::Error::other)?;
        tail.evict(u64::MAX);
        byte_counts.push(disk_bytes as u64);
        if log_ids
            .last()
            .is_none_or(|last| last.leader_id != log_id.leader_id)
        {
            log_ids.push(log_id);
        }
    }
    Ok(LoadedLog {
        tail,
        byte_counts,
        log_ids,
    })
}

/// Checks that the vote, mark, snapshot and log are consistent.
///
/// Missing data may have been acknowledged to other nodes, so any inconsistency prevents startup.
fn check(
    log: &LoadedLog,
    vote: Option<Vote>,
    mark: DiskMark,
    snapshot: Option<LogId>,
) -> Result<(), String> {
    let first = log.tail.first_index();
    let last = log.tail.last();
    let purged = log.tail.purged();
    let show =
        |log_id: Option<LogId>| log_id.map_or("nothing".to_owned(), |log_id| log_id.to_string());
    let mark_purged = mark.purged.map(LogId::from);
    if mark_purged > purged {
        return Err(format!(
            "the log is purged up to {}, but its mark says {}",
            show(purged),
            show(mark_purged)
        ));
    }
    if let Some(mark) = mark.last.map(LogId::from)
        && purged.is_none_or(|purged| purged.index < mark.index)
    {
        let first = first.unwrap_or(u64::MAX);
        let leader_start = log
            .log_ids
            .iter()
            .rev()
            .find(|start| start.index <= mark.index);
        let is_in_range = last.is_some_and(|last| last.index >= mark.index) && first <= mark.index;
        if !is_in_range || leader_start.is_none_or(|start| start.leader_id != mark.leader_id) {
            return Err(format!(
                "the log ends at {}, but its mark says that it reached {mark}",
                show(last)
            ));
        }
    }
    if let (Some(purged), Some(first)) = (purged, first)
        && first != purged.index + 1
    {
        return Err(format!(
            "the log begins at {first}, but it was purged up to {purged}"
        ));
    }
    if purged.map(|purged| purged.index) > snapshot.map(|snapshot| snapshot.index) {
        return Err(format!(
            "the log is purged up to {}, but the snapshot only covers {}",
            show(purged),
            show(snapshot)
        ));
    }
    let vote_term = vote.map_or(0, |vote| vote.leader_id.term);
    let last_term = last.map_or(0, |last| last.leader_id.term);
    if vote_term < last_term {
        return Err(format!(
            "the vote is from term {vote_term}, but the log reaches term {last_term}"
        ));
    }
    Ok(())
}

fn assemble(
    metrics: Metrics,
    limit: LevelLimit,
    examined: Examined,
    blocking: Blocking,
    snapshot_log_bytes: u64,
) -> (Writer, Opened) {
    let Examined {
        identity,
        vote,
        current,
        database,
        log,
        files,
        directory,
        mark,
    } = examined;
    let is_formed = log.tail.last().is_some() || current.log_id.is_some();
    let is_empty = vote.is_none() && !is_formed;
    // A crash can come between the installation of a snapshot and the purge. openraft then compares log IDs,
    // and so would keep a shorter log that ends in a higher term.
    let unpurged = current.log_id.filter(|snapshot| {
        log.tail
            .last()
            .is_some_and(|last| last.index < snapshot.index)
    });
    let failure = Failure::new(metrics.clone());
    let trigger = SnapshotTrigger::new(
        log.bytes_after(current.log_id),
        snapshot_log_bytes,
        &directory,
        metrics.clone(),
    );
    let database = Arc::new(database);
    let shared = Arc::new(LogShared::new(
        log.tail,
        Arc::clone(&database),
        blocking,
        failure.clone(),
        metrics.clone(),
    ));
    let writer = Writer::new(Arc::clone(&shared), database, files, mark, trigger.clone());
    if let Some(Err(error)) = unpurged.map(|snapshot| shared.purge(snapshot)) {
        failure.set(&error.to_string());
    }
    let failed = failure.subscribe();
    let snapshots = Snapshots {
        directory: directory.clone(),
        trigger: trigger.clone(),
        failure: failure.clone(),
        metrics,
        blocking,
    };
    let state_machine = StateMachine::new(current, limit, snapshots);
    #[cfg(feature = "known-bugs")]
    shared.publish_early_to(state_machine.early());
    let opened = Opened {
        applied: state_machine.applied(),
        states: state_machine.states(),
        samples: state_machine.samples(),
        #[cfg(test)]
        tamper: state_machine.tamper(),
        #[cfg(test)]
        brake: state_machine.brake(),
        closer: LogCloser::new(Arc::clone(&shared)),
        log: LogStore::new(shared),
        state_machine,
        identity,
        failed,
        failure,
        snapshots: directory,
        advisor: trigger,
        blocking,
        is_empty,
        is_formed,
    };
    (writer, opened)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_advises_freeing_space_instead_of_replacing_the_node() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::new(directory.path(), Some(1), "test", Metrics::new());
        let message = |kind| {
            let error = examine_with(&options, Blocking::Here, || Err(io::Error::from(kind)))
                .err()
                .expect("the log cannot be opened");
            error.to_string()
        };
        for kind in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
            let text = message(kind);
            assert!(
                text.contains("free space") && !text.contains("must not vote"),
                "{text}"
            );
        }
        assert!(message(io::ErrorKind::InvalidData).contains("must not vote again"));
    }
}
