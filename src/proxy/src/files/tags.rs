//! Computes entity tags that are the same on all nodes.
//!
//! Copies of a file rarely have the same time, and reproducible builds give different files the same
//! time. The tag is therefore a hash of the content, unless the file is too large for that.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use raftgate_model::Timestamp;
use rustix::fs::Stat;
use sha2::{Digest as _, Sha256};

use super::disk::{Handle, blocking};
use super::lookup::Opened;

const HASHED_BYTES_MAX: i64 = 16 * 1024 * 1024;
/// The number of hashes that a worker keeps. Each takes about 60 bytes.
const KEPT_MAX: usize = 65_536;

/// The facts of which one changes whenever a file does. No program can set the time of the change.
type Version = [u64; 4];

thread_local! {
    static HASHES: RefCell<foldhash::HashMap<Version, u128>> = RefCell::default();
}

/// Returns the strong entity tag of a file below `root`, with its quotes.
pub(crate) async fn of(file: &Opened, root: &Path) -> io::Result<String> {
    let Stat {
        st_size: size,
        st_mtime: modified,
        st_ctime: changed,
        ..
    } = file.stat;
    if size > HASHED_BYTES_MAX {
        return Ok(format!("\"{modified:x}-{size:x}\""));
    }
    let version = [
        file.stat.st_dev,
        file.stat.st_ino,
        changed.unsigned_abs(),
        size.unsigned_abs(),
    ];
    let hash = match HASHES.with_borrow(|hashes| hashes.get(&version).copied()) {
        Some(hash) => hash,
        None => {
            // Another write in the same second would have the same version.
            #[expect(clippy::disallowed_methods, reason = "the times of files are real")]
            let now = std::time::SystemTime::now();
            let is_settled = changed.abs_diff(Timestamp::of(now).seconds()) > 1;
            let handle = Arc::clone(&file.handle);
            let hash = blocking(root, move || hash(&handle, size.unsigned_abs())).await??;
            if is_settled {
                keep(version, hash);
            }
            hash
        }
    };
    Ok(format!("\"{hash:x}\""))
}

fn keep(version: Version, hash: u128) {
    HASHES.with_borrow_mut(|hashes| {
        if hashes.len() >= KEPT_MAX {
            hashes.retain(|_, _| fastrand::bool());
        }
        hashes.insert(version, hash);
    });
}

fn hash(file: &Handle, size: u64) -> io::Result<u128> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 64 * 1024];
    let mut offset = 0;
    while offset < size
        && let count @ 1.. = file.read(&mut buffer, offset)?
    {
        hasher.update(&buffer[..count]);
        offset += count as u64;
    }
    let digest = hasher.finalize();
    Ok(digest.first_chunk().copied().map_or(0, u128::from_be_bytes))
}
