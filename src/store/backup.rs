//! Backups: a State in the form of a snapshot, and a new cluster that begins with one.
//!
//! The file is a snapshot ([`super::snapshot`]) that covers no log and has no members, so that it is checked as one: every chunk by its
//! checksum, the whole by State's digests. Secrets stand in it as they are stored, sealed.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::new_cluster::found;
use super::path_error::PathError;
use super::sidecar::{DirectoryLock, Identity};
use super::snapshot::{SnapshotFile, write_to};
use super::types::{ClusterId, Incarnation, LeaderId, LogId, Member, SnapshotMeta};
use crate::model::limits::FEATURE_LEVEL_MAX;
use crate::model::{NodeId, State};

/// Why nothing was restored.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The file cannot be read, is cut short or damaged, or is none.
    #[error("backup {path}: {source}")]
    Backup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// A later version wrote it.
    #[error(
        "backup {path}: it is at feature level {found}, this version knows up to {known}: restore it with a later version"
    )]
    FeatureLevel {
        /// The file.
        path: PathBuf,
        /// The backup's level.
        found: u32,
        /// The highest level that this version knows.
        known: u32,
    },
    /// Something is there that would be lost.
    #[error("data directory {path}: it is not empty, and a backup is restored into an empty one")]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// Another process restores into it.
    #[error("data directory {path}: another process restores a backup into it")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The disk failed, or does not allow it.
    #[error(transparent)]
    File(#[from] PathError),
}

/// Writes what a new cluster can begin with of `state` ([`State::backup`]). Blocks.
///
/// # Errors
///
/// Those of `output`.
pub fn write_backup(state: &State, output: impl Write) -> io::Result<()> {
    write_to(output, &SnapshotMeta::default(), &state.backup())?.flush()
}

/// A backup that was read, and found whole.
#[derive(Debug)]
pub struct Backup {
    state: State,
}

impl Backup {
    /// Reads and checks the backup at `path`. Blocks.
    ///
    /// # Errors
    ///
    /// No file, one that is no backup, that is cut short or damaged, or one of a later version.
    pub fn read(path: &Path) -> Result<Backup, BackupError> {
        let loaded = SnapshotFile::open(path).and_then(|file| file.load());
        let state = loaded.map_err(|source| BackupError::Backup {
            path: path.to_path_buf(),
            source,
        })?;
        let found = state.feature_level();
        let known = FEATURE_LEVEL_MAX;
        if found > known {
            return Err(BackupError::FeatureLevel {
                path: path.to_path_buf(),
                found,
                known,
            });
        }
        // A node's own snapshot is read as well: what it knows of members and calls belongs to its cluster.
        Ok(Backup {
            state: state.backup(),
        })
    }

    /// What a cluster that begins with it begins with.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Makes `dir` the data directory of a new cluster whose only member is `node_id` under these addresses. It may be there already, and be
    /// empty: then it stays what it is, be it a mount point. Blocks; durable when this returns.
    ///
    /// # Errors
    ///
    /// Something is there, or the disk failed. Then it is as it was; where the process was killed, the next call goes on.
    pub fn restore(
        &self,
        dir: &Path,
        node_id: NodeId,
        cluster_name: &str,
        peer_address: String,
        admin_address: String,
    ) -> Result<ClusterId, BackupError> {
        let failed = |source| PathError::of("data directory", dir)(source);
        let was_there = dir.exists();
        fs::create_dir_all(dir).map_err(failed)?;
        check_unused(dir)?;
        let lock =
            DirectoryLock::take(dir)
                .map_err(failed)?
                .ok_or_else(|| BackupError::Locked {
                    path: dir.to_path_buf(),
                })?;
        // Who had the lock until now may have used it.
        check_unused(dir)?;
        let identity = Identity {
            cluster_id: ClusterId::random(),
            cluster_name: cluster_name.to_owned(),
            node_id,
            incarnation: Incarnation::random(),
        };
        let cluster_id = identity.cluster_id;
        let member = Member {
            peer_address,
            admin_address,
            incarnation: identity.incarnation,
        };
        let log_id = LogId::new(LeaderId { term: 1, node_id }, 0);
        let written = clear(dir).and_then(|()| found(dir, identity, member, &self.state, log_id));
        if let Err(source) = written {
            // What cannot be removed either is removed by the next call.
            let _ = clear(dir).and_then(|()| fs::remove_file(dir.join(LOCK)));
            if !was_there {
                let _ = fs::remove_dir(dir);
            }
            return Err(failed(source).into());
        }
        drop(lock);
        Ok(cluster_id)
    }
}

const LOCK: &str = "lock";

/// What is written before the identity, and the identity while it is written.
const BEGINNINGS: [&str; 4] = ["snapshots", "vote", "mark", "identity.tmp"];

/// Refuses a directory with anything in it but what a file system puts there, and what a call that was killed left. A node's own has a log.
fn check_unused(dir: &Path) -> Result<(), BackupError> {
    let failed = |source| PathError::of("data directory", dir)(source);
    for entry in fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if ![LOCK, "lost+found"]
            .into_iter()
            .chain(BEGINNINGS)
            .any(|known| name == known)
        {
            return Err(BackupError::NotEmpty {
                path: dir.to_path_buf(),
            });
        }
    }
    Ok(())
}

/// Removes what a call left that did not come to its end.
fn clear(dir: &Path) -> io::Result<()> {
    for path in BEGINNINGS.map(|name| dir.join(name)) {
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
