//! The sled log file, with the workarounds that make it durable.
//!
//! `flush()` writes sled's buffers but calls `sync_file_range`, which is not an fsync (sled#1452).
//! A commit therefore applies the batch, calls `flush()`, and then calls fdatasync on a second
//! descriptor for `<path>/db`. `conf`, the directory and its parent are synced once after opening,
//! because losing `conf` alone prevents recovery. `flush_async` can deadlock (sled#1241, #1308), so
//! all calls block and run on separate threads. The periodic flusher stays enabled, because sled
//! does not reclaim space without it.
//!
//! Damage in the middle of the file makes sled panic, so every call that could encounter it
//! converts the panic to an error.

use std::fs::{self, File};
use std::future::ready;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use raftgate_observe::{KnownBug, delay_sync};
use sled::Db;

use super::file::{Batch, Key, LogFile, Pairs};
use super::panic_message;
use crate::store::sidecar::sync_directory;

/// The size of sled's page cache. It can be small, because recent entries are read from memory.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
const FLUSH_EVERY_MS: u64 = 500;
/// The maximum time to wait for sled's file lock to be released.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An open sled database that stores the log.
#[derive(Debug)]
pub(crate) struct SledFile {
    db: Db,
    sync_file: File,
}

/// Opens the database, retrying while sled's file lock is held.
///
/// This process already holds the data directory lock, so sled's lock can only be held briefly: by
/// a database that this process is closing, or by a child process between fork and exec.
fn open_unlocked(config: &sled::Config) -> io::Result<Db> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match catch("open", || Ok(config.open()?)) {
            Err(error)
                if error.to_string().contains("could not acquire lock")
                    && Instant::now() < deadline =>
            {
                thread::sleep(LOCK_POLL_INTERVAL);
            }
            opened => return opened,
        }
    }
}

impl SledFile {
    /// Opens or creates the database in `path`. Blocks.
    pub(crate) fn open(path: &Path) -> io::Result<SledFile> {
        crate::store::make_private_directory(path)?;
        remove_unfinished_snapshots(path)?;
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_EVERY_MS));
        let db = open_unlocked(&config)?;
        let sync_file = File::options().write(true).open(path.join("db"))?;
        sync_file.sync_all()?;
        File::open(path.join("conf"))?.sync_all()?;
        sync_directory(path)?;
        sync_directory(path.parent().unwrap_or(Path::new(".")))?;
        Ok(SledFile { db, sync_file })
    }

    fn flush_and_sync(&self) -> io::Result<()> {
        self.db.flush()?;
        delay_sync();
        if KnownBug::FlushWithoutSync.is_on() {
            return Ok(());
        }
        self.sync_file.sync_data()
    }
}

impl LogFile for SledFile {
    fn apply(&self, batch: Batch) -> io::Result<()> {
        let mut changes = sled::Batch::default();
        for (key, value) in batch.changes {
            match value {
                Some(value) => changes.insert(key, value),
                None => changes.remove(key),
            }
        }
        Ok(self.db.apply_batch(changes)?)
    }

    fn apply_in_order(&self, batch: Batch) -> io::Result<()> {
        // An atomic batch makes sled write a further buffer, which wakes all seven threads of its pool.
        for (key, value) in batch.changes {
            match value {
                Some(value) => self.db.insert(key, value)?,
                None => self.db.remove(key)?,
            };
        }
        Ok(())
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        ready(self.flush_and_sync()).boxed()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = catch("read", || Ok(self.db.get(key)?))?;
        Ok(value.map(|value| value.to_vec()))
    }

    fn pairs(&self, keys: RangeInclusive<Key>, backwards: bool) -> Pairs {
        let mut pairs = self.db.range(keys);
        Box::new(std::iter::from_fn(move || {
            let pair = catch("read", || {
                Ok(if backwards {
                    pairs.next_back()
                } else {
                    pairs.next()
                }
                .transpose()?)
            });
            pair.map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec())))
                .transpose()
        }))
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        Ok(self.db.size_on_disk()?)
    }
}

/// Runs `work` and converts a sled panic to an error.
fn catch<T>(operation: &str, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "log: {operation}: sled panicked: {}",
                panic_message(panic.as_ref())
            ),
        ))
    })
}

/// Removes partial sled snapshots left by a crash, which can prevent recovery (sled#1527).
fn remove_unfinished_snapshots(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
