//! Replaces the contents of a data directory in steps that can be resumed after any interruption.
//!
//! The directory itself may not be renamable, because it can be a mount point or its parent can
//! belong to another user. Files are therefore moved one by one through its `recovering`
//! subdirectory, whose contents determine the next step:
//!
//! | in `recovering` | next step |
//! |---|---|
//! | no `old` | nothing was replaced yet; the next attempt removes any leftovers |
//! | `old`, `new` | move a file from the data directory to `old`; after the last one, rename `new` to `moving` |
//! | `old`, `moving` | move a file from `moving` to the data directory; after the last one, remove `moving` |
//! | `old` | give `old` its final name, next to the data directory if possible, otherwise inside it |
//!
//! No node starts while `old` exists ([`is_begun`]). Files that the store does not own, such as
//! certificates, are left in place.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::sidecar::{IdentityFile, sync_directory};

/// The store's files, except for the lock. The identity is last, because a node cannot start from
/// the other files without it.
pub(super) const CONTENT: [&str; 5] = ["log", "snapshots", "vote", "mark", "identity"];

const KEPT: &str = "before-recovery";

/// The result of one replacement step.
#[derive(Debug)]
pub(super) enum Step {
    /// More steps remain.
    More,
    /// The replacement is complete, and the old contents are at this path.
    Last(PathBuf),
}

struct Paths {
    work: PathBuf,
    new: PathBuf,
    moving: PathBuf,
    old: PathBuf,
}

impl Paths {
    fn of(dir: &Path) -> Paths {
        let work = dir.join("recovering");
        Paths {
            new: work.join("new"),
            moving: work.join("moving"),
            old: work.join("old"),
            work,
        }
    }
}

/// Returns true if a replacement is in progress, so `dir` may mix old and new contents.
pub(super) fn is_begun(dir: &Path) -> bool {
    Paths::of(dir).old.exists()
}

/// Starts a replacement. `write` is passed an empty directory, in which it must write and sync the
/// new contents. Blocks on disk I/O.
pub(super) fn begin(dir: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let Paths { work, new, old, .. } = Paths::of(dir);
    if old.exists() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "another replacement is still in progress",
        ));
    }
    match fs::remove_dir_all(&work) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::create_dir_all(&new)?,
    }
    write(&new)?;
    sync_directory(&work)?;
    sync_directory(dir)?;
    // This directory may end up next to the data directory, outside its protection.
    super::make_private_directory(&old)?;
    sync_directory(&work)
}

/// Performs the next step durably. Returns `None` if no replacement is in progress. Blocks.
pub(super) fn advance(dir: &Path) -> io::Result<Option<Step>> {
    let Paths {
        work,
        new,
        moving,
        old,
    } = Paths::of(dir);
    let first_in = |place: &Path| CONTENT.into_iter().find(|name| place.join(name).exists());
    if !old.exists() {
        return Ok(None);
    }
    if new.exists() {
        match first_in(dir) {
            Some(name) => rename(&dir.join(name), &old.join(name))?,
            None => rename(&new, &moving)?,
        }
    } else if moving.exists() {
        match first_in(&moving) {
            Some(name) => rename(&moving.join(name), &dir.join(name))?,
            None => fs::remove_dir(&moving).and_then(|()| sync_directory(&work))?,
        }
    } else {
        let kept = keep(dir, &old)?;
        fs::remove_dir(&work)?;
        return Ok(Some(Step::Last(kept)));
    }
    Ok(Some(Step::More))
}

/// Moves the old contents to their final location and returns it.
fn keep(dir: &Path, old: &Path) -> io::Result<PathBuf> {
    let identity = IdentityFile::open(old)?;
    let cluster_id = identity
        .get()
        .map(|identity| identity.cluster_id.to_string())
        .unwrap_or_default();
    let [sibling, within] = kept_names(dir, &cluster_id);
    // This fails if `dir` is a mount point or its parent belongs to another user.
    if !sibling.exists() && fs::rename(old, &sibling).is_ok() {
        sync_directory(parent(&sibling))?;
        sync_directory(parent(old))?;
        return Ok(sibling);
    }
    rename(old, &within)?;
    Ok(within)
}

/// Returns the two possible locations for the old contents: next to the data directory, and inside
/// it.
pub(super) fn kept_names(dir: &Path, cluster_id: &str) -> [PathBuf; 2] {
    let name = format!("{KEPT}-{cluster_id}");
    [sibling(dir, &name), dir.join(name)]
}

/// Returns the sibling path `NAME.suffix` of the directory `NAME`.
pub(super) fn sibling(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_os_string();
    name.push(".");
    name.push(suffix);
    dir.with_file_name(name)
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Renames `from` to `to` and syncs both parent directories.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(parent(to))?;
    if parent(from) == parent(to) {
        Ok(())
    } else {
        sync_directory(parent(from))
    }
}
