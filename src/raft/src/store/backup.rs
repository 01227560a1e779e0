//! Writes backups, and restores them as a new cluster.
//!
//! A backup is a [snapshot](super::snapshot) without a log ID or members. It is verified like a
//! snapshot: each chunk against its checksum, and the whole file against the state's digests.
//! Secrets remain sealed.

use std::fs;
use std::io::{self, Read as _, Write};
use std::path::{Path, PathBuf};

use raftgate_model::access::{AccessChange, Token};
use raftgate_model::{Command, CommandBody, Name, NodeId, State};
use thiserror::Error;

use super::level::{LevelLimit, NewerLevel};
use super::new_cluster::create_cluster;
use super::path_error::PathError;
use super::sidecar::{DirectoryLock, Identity};
use super::snapshot::{MAGIC, SnapshotFile, write_to};
use super::types::{ClusterId, Incarnation, LeaderId, LogId, Member, SnapshotMeta};

/// An error from restoring a backup.
#[derive(Debug, Error)]
pub enum BackupError {
    /// The file is unreadable, truncated, damaged or not a backup.
    #[error("backup {path}: {source}")]
    Backup {
        /// The path of the backup.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The backup was written by a newer version.
    #[error("backup {path}: it is {level}: restore it with a newer version")]
    TooNew {
        /// The path of the backup.
        path: PathBuf,
        /// The backup's level.
        level: NewerLevel,
    },
    /// The data directory contains files that would be lost.
    #[error(
        "data directory {path}: it is not empty; a backup can only be restored into an empty \
         directory, so save its keys with `raftgate secrets export`, and move its content away"
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// Another process is restoring into the data directory.
    #[error("data directory {path}: another process is restoring a backup into it")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] PathError),
}

/// Writes a backup of `state` (see [`State::backup`]) to `output`. Blocks.
///
/// # Errors
///
/// Returns an error if writing to `output` fails.
pub fn write_backup(state: &State, output: impl Write) -> io::Result<()> {
    write_to(output, &SnapshotMeta::default(), &state.backup())?.flush()
}

/// A backup that has been read and verified.
#[derive(Debug)]
pub struct Backup {
    state: State,
}

impl Backup {
    /// Returns true if the file starts like a backup, or is a blank file named like one. Blocks.
    pub fn is_in(path: &Path) -> bool {
        // The last byte of the magic number is the format's version.
        let mut start = [0; MAGIC.len() - 1];
        // Reading would consume the start of a pipe.
        if !path.is_file()
            || fs::File::open(path)
                .and_then(|mut file| file.read(&mut start))
                .is_err()
        {
            return false;
        }
        let has_name = path
            .extension()
            .is_some_and(|extension| extension == "backup");
        MAGIC.starts_with(&start) || (has_name && start.iter().all(|&byte| byte == 0))
    }

    /// Reads and verifies the backup at `path`. Blocks.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is missing, truncated, damaged, not a backup, or from a newer
    /// version.
    pub fn read(path: &Path) -> Result<Backup, BackupError> {
        let loaded = SnapshotFile::open(path).and_then(|file| file.load());
        let state = loaded.map_err(|source| BackupError::Backup {
            path: path.to_path_buf(),
            source,
        })?;
        if let Err(level) = LevelLimit::PROGRAM.check(&state) {
            return Err(BackupError::TooNew {
                path: path.to_path_buf(),
                level,
            });
        }
        // A node's snapshot file is also accepted, so strip the member and request records that are
        // specific to its cluster.
        Ok(Backup {
            state: state.backup(),
        })
    }

    /// Returns the initial state of a cluster restored from this backup.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the backup of a cluster that has stored nothing.
    pub fn empty() -> Backup {
        Backup {
            state: State::default(),
        }
    }

    /// Applies a command before the restore.
    pub fn apply(&mut self, command: &Command) {
        self.state.apply(command);
    }

    /// Gives the first admin account a token, because a backup contains none. Returns the account's
    /// name, or `None` if the backup has no accounts.
    pub fn add_admin_token(&mut self, token: Token) -> Option<Name> {
        let account = self.state.access().admins().next()?.name.clone();
        self.state.apply(&Command {
            proposed_at: token.created_at,
            actor: "restore".to_owned(),
            body: CommandBody::ChangeAccess {
                account: account.clone(),
                change: AccessChange::AddToken(token),
                idempotency: None,
            },
        });
        Some(account)
    }

    /// Initialises `dir` as the data directory of a new cluster whose only member is `node_id`.
    /// Blocks until the result is durable.
    ///
    /// An existing empty directory is used in place, so it may be a mount point.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory is not empty or the disk fails, and leaves the directory
    /// unchanged. If the process is killed, the call can be repeated.
    pub fn restore(
        &self,
        dir: &Path,
        node_id: NodeId,
        cluster_name: &str,
        peer_address: String,
        admin_address: String,
    ) -> Result<ClusterId, BackupError> {
        let failed = |source| PathError::of("data directory", dir)(source);
        let existed = dir.exists();
        super::make_private_directory(dir).map_err(failed)?;
        check_unused(dir)?;
        let lock =
            DirectoryLock::take(dir)
                .map_err(failed)?
                .ok_or_else(|| BackupError::Locked {
                    path: dir.to_path_buf(),
                })?;
        // Check again, because the previous lock holder may have filled the directory.
        check_unused(dir)?;
        let identity = Identity {
            cluster_id: ClusterId::after(&self.state),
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
        let written =
            clear(dir).and_then(|()| create_cluster(dir, identity, member, &self.state, log_id));
        if let Err(source) = written {
            // If the cleanup fails too, the next call removes the leftovers.
            let _ = clear(dir).and_then(|()| fs::remove_file(dir.join(LOCK)));
            if !existed {
                let _ = fs::remove_dir(dir);
            }
            return Err(failed(source).into());
        }
        drop(lock);
        Ok(cluster_id)
    }
}

const LOCK: &str = "lock";

/// The files that a restore can leave behind if it is interrupted before the identity is written.
const LEFTOVERS: [&str; 4] = ["snapshots", "vote", "mark", "identity.tmp"];

/// Fails unless `dir` contains only `lost+found` and leftovers from an interrupted restore. A
/// node's data directory always fails this check, because it contains a log.
fn check_unused(dir: &Path) -> Result<(), BackupError> {
    let failed = |source| PathError::of("data directory", dir)(source);
    for entry in fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if ![LOCK, "lost+found", "tls"]
            .into_iter()
            .chain(LEFTOVERS)
            .any(|known| name == known)
        {
            return Err(BackupError::NotEmpty {
                path: dir.to_path_buf(),
            });
        }
    }
    Ok(())
}

/// Removes the leftovers of an interrupted restore.
fn clear(dir: &Path) -> io::Result<()> {
    for path in LEFTOVERS.map(|name| dir.join(name)) {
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
