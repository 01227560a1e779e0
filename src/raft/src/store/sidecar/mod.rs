//! Small files stored next to sled, which are needed because sled opens a truncated log without an
//! error.
//!
//! | file | contents | synced |
//! |---|---|---|
//! | `lock` | empty; locked while a process uses the directory | - |
//! | `identity` | cluster ID, node ID, incarnation, cluster name | when written, with a new file and a rename |
//! | `vote` | the authoritative vote, stored twice so that damage cannot restore an older one | before the vote is sent |
//! | `floor` | the log ID that a candidate must reach, while this member lacks entries that it had acknowledged | before the loss is reported |
//! | `mark` | the last and purged log IDs at the log's last sync | every 100 ms while it changes, at shutdown, and before a truncation |

mod floor;
mod identity;
mod slots;

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

pub(crate) use floor::FloorFile;
pub use identity::{Identity, IdentityFile};
pub(crate) use slots::Slots;

/// The maximum time to wait for the lock to be released after its previous holder has exited.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An exclusive lock on the data directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: File,
}

impl DirectoryLock {
    /// Acquires the lock, or returns `None` if another process holds it.
    ///
    /// Retries briefly, because a child of the previous holder keeps the descriptor open until it
    /// calls exec.
    pub fn take(directory: &Path) -> io::Result<Option<DirectoryLock>> {
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(directory.join("lock"))?;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Some(DirectoryLock { _file: file })),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    thread::sleep(LOCK_POLL_INTERVAL)
                }
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
