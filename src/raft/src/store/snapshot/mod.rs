//! Stores snapshots as separate files next to the log, because sled does not sync large values.
//!
//! A snapshot is used only after it has been written to a temporary file, synced and renamed, and
//! the directory has been synced. The *previous* snapshot is kept, and the log is purged only up to
//! it ([`super::SnapshotTrigger`]). If the newest snapshot is damaged at startup, the node uses the
//! previous one and the log. A received snapshot is fully verified before it replaces anything.

mod file;
mod incoming;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raftgate_model::State;
use raftgate_observe::crash_point;
use tracing::warn;

pub use file::SnapshotFile;
pub(super) use file::{MAGIC, write_to};
pub use incoming::{IncomingSnapshot, ReceiveError};

use super::types::SnapshotMeta;

/// The number of snapshots kept: the newest and the previous one.
const KEPT: usize = 2;

const SUFFIX: &str = "snapshot";
const TEMPORARY_SUFFIX: &str = "tmp";

/// The directory of this node's snapshots. Clones share the same state.
#[derive(Debug, Clone)]
pub struct SnapshotDirectory {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    /// The valid snapshots, oldest first, at most [`KEPT`].
    kept: Mutex<Vec<SnapshotFile>>,
    /// The counter used to name temporary files.
    next_temporary: AtomicU64,
}

/// The result of opening the snapshot directory.
pub(crate) struct Loaded {
    pub(crate) directory: SnapshotDirectory,
    /// The newest valid snapshot and its state.
    pub(crate) newest: Option<(SnapshotFile, State)>,
}

/// The error returned if snapshots exist but none can be loaded.
#[derive(Debug)]
pub(crate) struct AllDamaged {
    pub(crate) reasons: Vec<String>,
}

impl SnapshotDirectory {
    /// Opens or creates the directory, removes leftovers from a crash, and loads the newest valid
    /// snapshot. Damaged files are kept for inspection. Blocks.
    pub(crate) fn open(path: &Path) -> io::Result<Result<Loaded, AllDamaged>> {
        crate::store::make_private_directory(path)?;
        let mut paths = Vec::new();
        for entry in fs::read_dir(path)? {
            let path = entry?.path();
            match path.extension().and_then(|suffix| suffix.to_str()) {
                Some(TEMPORARY_SUFFIX) => fs::remove_file(&path)?,
                Some(SUFFIX) => paths.push(path),
                _ => {}
            }
        }
        // A crash may have come between a snapshot's rename and this sync.
        crate::store::sidecar::sync_directory(path)?;
        paths.sort();
        let loaded = load_newest(path, &paths);
        if let Ok(loaded) = &loaded {
            loaded.directory.remove_left_over(&paths)?;
        }
        Ok(loaded)
    }

    /// Removes old snapshots left by a crash between adding a new snapshot and deleting the oldest.
    /// Removes nothing if a recent snapshot is damaged.
    fn remove_left_over(&self, found: &[PathBuf]) -> io::Result<()> {
        let kept = self.kept();
        let newest_are_kept = found
            .iter()
            .rev()
            .zip(kept.iter().rev())
            .all(|(path, kept)| path == kept.path());
        if newest_are_kept {
            let left_over = found.len().saturating_sub(kept.len());
            found[..left_over].iter().try_for_each(fs::remove_file)?;
        }
        Ok(())
    }

    /// Returns the newest snapshot.
    pub fn newest(&self) -> Option<SnapshotFile> {
        self.kept().last().cloned()
    }

    /// Returns the second newest snapshot.
    pub fn previous(&self) -> Option<SnapshotFile> {
        let kept = self.kept();
        kept.len()
            .checked_sub(2)
            .and_then(|index| kept.get(index).cloned())
    }

    /// Starts receiving a snapshot from a peer into a temporary file. Blocks.
    pub fn receive(&self) -> io::Result<IncomingSnapshot> {
        IncomingSnapshot::create(self.temporary_path())
    }

    /// Writes a snapshot of `state` and keeps it as the newest. Blocks until it is durable.
    pub(crate) fn write(&self, meta: &SnapshotMeta, state: &State) -> io::Result<SnapshotFile> {
        let temporary = self.temporary_path();
        file::write(&temporary, meta, state)?;
        crash_point("snapshot-written");
        self.keep(&temporary, meta)
    }

    /// Verifies a received snapshot, stores it as the newest and returns its state. Blocks until
    /// the snapshot is durable.
    ///
    /// openraft reinstalls the newest snapshot on every startup, so a snapshot that is already
    /// stored is read but not stored again.
    pub(crate) fn install(
        &self,
        meta: &SnapshotMeta,
        snapshot: &SnapshotFile,
    ) -> io::Result<State> {
        if snapshot.meta() != meta {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "snapshot: its header does not match the sender's metadata",
            ));
        }
        let state = snapshot.load()?;
        if !self
            .kept()
            .iter()
            .any(|kept| kept.path() == snapshot.path())
        {
            let temporary = self.temporary_path();
            if snapshot.path().parent() == Some(&self.shared.path) {
                fs::rename(snapshot.path(), &temporary)?;
            } else {
                fs::copy(snapshot.path(), &temporary)?;
            }
            File::open(&temporary)?.sync_all()?;
            self.keep(&temporary, meta)?;
        }
        Ok(state)
    }

    /// Renames a synced temporary file to its final name, and deletes all but the two newest
    /// snapshots.
    fn keep(&self, temporary: &Path, meta: &SnapshotMeta) -> io::Result<SnapshotFile> {
        let path = self.shared.path.join(file::name(meta.last_log_id));
        fs::rename(temporary, &path)?;
        crash_point("snapshot-renamed");
        File::open(&self.shared.path)?.sync_all()?;
        let snapshot = SnapshotFile::open(&path)?;
        let mut kept = self.kept();
        kept.retain(|old| old.path() != path);
        kept.push(snapshot.clone());
        // A locally built snapshot may finish after a newer one was installed, so sort by log ID.
        kept.sort_by_key(|kept| kept.meta().last_log_id);
        let excess = kept.len().saturating_sub(KEPT);
        for old in kept.drain(..excess) {
            fs::remove_file(old.path())?;
        }
        Ok(snapshot)
    }

    fn temporary_path(&self) -> PathBuf {
        let number = self.shared.next_temporary.fetch_add(1, Ordering::Relaxed);
        self.shared
            .path
            .join(format!("{number}.{TEMPORARY_SUFFIX}"))
    }

    fn kept(&self) -> parking_lot::MutexGuard<'_, Vec<SnapshotFile>> {
        self.shared.kept.lock()
    }
}

/// Loads the last valid snapshot in `paths`. The preceding snapshot is kept if its header is
/// readable, but is fully verified only when needed.
fn load_newest(directory: &Path, paths: &[PathBuf]) -> Result<Loaded, AllDamaged> {
    let mut reasons = Vec::new();
    let mut newest: Option<(SnapshotFile, State)> = None;
    let mut kept = Vec::new();
    for path in paths.iter().rev() {
        if kept.len() == KEPT {
            break;
        }
        let loaded = SnapshotFile::open(path).and_then(|file| {
            if newest.is_none() {
                newest = Some((file.clone(), file.load()?));
            }
            Ok(file)
        });
        match loaded {
            Ok(file) => kept.insert(0, file),
            Err(error) => {
                warn!(path = %path.display(), %error, "snapshot is damaged; trying the previous one");
                reasons.push(format!("{}: {error}", path.display()));
            }
        }
    }
    if newest.is_none() && !reasons.is_empty() {
        return Err(AllDamaged { reasons });
    }
    let shared = Shared {
        path: directory.to_path_buf(),
        kept: Mutex::new(kept),
        next_temporary: AtomicU64::new(0),
    };
    Ok(Loaded {
        directory: SnapshotDirectory {
            shared: Arc::new(shared),
        },
        newest,
    })
}
