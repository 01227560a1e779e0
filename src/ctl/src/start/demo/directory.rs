//! The temporary directory of a demo.
//!
//! A demo holds a lock (flock) on its directory until its process exits, for whatever reason. A
//! process ID would be less reliable, because the system reuses IDs. An unlocked directory must
//! have been left behind by a demo that could not clean up, so the next demo removes it. A
//! directory gets its final name only after it is locked, so another demo cannot remove it between
//! creation and locking.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::process::geteuid;
use uuid::Uuid;

/// The name prefix of demo directories.
const PREFIX: &str = "raftgate-demo-";

/// A locked directory that is removed, with its contents, on drop.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates a directory in `parent`, after removing any abandoned demo directories that this
    /// user left there.
    pub(super) fn make(parent: &Path) -> io::Result<Directory> {
        sweep(parent)?;
        let id = Uuid::new_v4();
        let unnamed = parent.join(format!(".{PREFIX}{id}"));
        fs::create_dir(&unnamed)?;
        let lock = open(&unnamed)?;
        lock.lock()?;
        let path = parent.join(format!("{PREFIX}{id}"));
        fs::rename(&unnamed, &path)?;
        Ok(Directory { path, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Ignore errors, because the next demo retries the removal.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Removes abandoned demo directories in `parent`. Skips directories that cannot be opened, locked
/// or removed.
fn sweep(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        let Ok(directory) = open(&entry.path()) else {
            continue;
        };
        let is_own = directory
            .metadata()
            .is_ok_and(|metadata| metadata.uid() == geteuid().as_raw());
        if is_own && directory.try_lock().is_ok() {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

/// Opens a directory without following a symbolic link.
fn open(path: &Path) -> io::Result<File> {
    let flags = (OFlags::DIRECTORY | OFlags::NOFOLLOW).bits();
    OpenOptions::new()
        .read(true)
        .custom_flags(flags.cast_signed())
        .open(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_directories_of_killed_demos_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let alive = Directory::make(parent.path()).unwrap();
        // A killed process leaves its files behind, but its locks are released.
        let killed = parent.path().join("raftgate-demo-killed");
        let linked = parent.path().join("linked");
        let foreign = parent.path().join("raftgate");
        for path in [&killed, &linked, &foreign] {
            fs::create_dir(path).unwrap();
            fs::write(path.join("node1.toml"), "").unwrap();
        }
        let link = parent.path().join("raftgate-demo-link");
        symlink(&linked, &link).unwrap();
        let file = parent.path().join("raftgate-demo-file");
        fs::write(&file, "").unwrap();

        let next = Directory::make(parent.path()).unwrap();
        assert!(!killed.exists());
        for path in [
            alive.path(),
            next.path(),
            &link,
            &linked.join("node1.toml"),
            &foreign.join("node1.toml"),
            &file,
        ] {
            assert!(path.exists(), "{path:?}");
        }
        let gone = [alive.path().to_owned(), next.path().to_owned()];
        drop((alive, next));
        assert!(gone.iter().all(|path| !path.exists()));
    }
}
