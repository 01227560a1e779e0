//! The temporary directory of one run of the suite.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// The start of a directory's name. A random number follows.
const PREFIX: &str = "raftgate-jepsen-";

/// A directory that is locked while its run lasts.
///
/// A process ID could not show that, because runs in different PID namespaces may share the parent.
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Creates a directory in `parent`, and removes those of runs that were killed.
    pub(crate) fn create(parent: &Path) -> anyhow::Result<Self> {
        remove_abandoned(parent)?;
        let path = parent.join(format!("{PREFIX}{}", fastrand::u32(..)));
        // Other runs must not see the final name before it is locked.
        let unlocked = path.with_extension("new");
        fs::create_dir(&unlocked).with_context(|| format!("create {}", unlocked.display()))?;
        let lock = lock(&unlocked).with_context(|| format!("lock {}", unlocked.display()))?;
        fs::rename(&unlocked, &path).with_context(|| format!("create {}", path.display()))?;
        Ok(Self { path, _lock: lock })
    }

    /// Removes the directory with its contents.
    pub(crate) fn remove(self) -> anyhow::Result<()> {
        remove(&self.path)
    }
}

fn lock(directory: &Path) -> std::io::Result<File> {
    let file = File::open(directory)?;
    file.try_lock()?;
    Ok(file)
}

fn remove(directory: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("remove {}", directory.display())),
    }
}

fn remove_abandoned(parent: &Path) -> anyhow::Result<()> {
    let entries = fs::read_dir(parent).with_context(|| format!("read {}", parent.display()))?;
    for entry in entries.flatten() {
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        if number.is_some_and(|number| number.parse::<u32>().is_ok())
            && let Ok(_lock) = lock(&entry.path())
        {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_dead_suites_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = Scratch::create(parent.path()).unwrap();
        let [dead, notes] = ["1", "notes"].map(|end| parent.path().join(format!("{PREFIX}{end}")));
        fs::create_dir(&dead).unwrap();
        fs::create_dir(&notes).unwrap();

        Scratch::create(parent.path()).unwrap().remove().unwrap();

        assert!(running.path.exists() && notes.exists());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 2);
    }
}
