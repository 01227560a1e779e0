//! The content of a data directory, replaced by another one: in steps that can be interrupted anywhere, and then go on.
//!
//! A data directory may be a mount point, or its parent may belong to another user, so that neither can be renamed. Therefore the files are
//! moved one by one, within the directory `recovering` of the data directory. What is there says which step comes next:
//!
//! | in `recovering` | next step |
//! |---|---|
//! | no `old` | nothing was replaced yet; what an interrupted attempt has written is removed by the next one |
//! | `old`, `new` | move a file of the data directory to `old`; after the last one, rename `new` to `moving` |
//! | `old`, `moving` | move a file of `moving` to the data directory; after the last one, remove `moving` |
//! | `old` | give `old` its final name, beside the data directory if it can be moved there, else in it |
//!
//! While there is an `old`, no node starts ([`is_begun`]). Files that no store writes, such as certificates, stay where they are.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::sidecar::{IdentityFile, sync_directory};

/// What a store writes into its data directory, apart from the lock. Without an identity no node starts on the rest: it comes last.
pub(super) const CONTENT: [&str; 5] = ["log", "snapshots", "vote", "mark", "identity"];

const KEPT: &str = "before-recovery";

/// What a step did.
#[derive(Debug)]
pub(super) enum Step {
    /// There is another one.
    More,
    /// It was the last one. The old content is kept here.
    Last(PathBuf),
}

struct Places {
    work: PathBuf,
    new: PathBuf,
    moving: PathBuf,
    old: PathBuf,
}

impl Places {
    fn of(dir: &Path) -> Places {
        let work = dir.join("recovering");
        Places {
            new: work.join("new"),
            moving: work.join("moving"),
            old: work.join("old"),
            work,
        }
    }
}

/// Whether the content of `dir` is partly the old one and partly the new one.
pub(super) fn is_begun(dir: &Path) -> bool {
    Places::of(dir).old.exists()
}

/// Begins a replacement by what `write` writes into an empty directory, synced. Blocks.
pub(super) fn begin(dir: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let Places { work, new, old, .. } = Places::of(dir);
    if old.exists() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "another replacement is not finished",
        ));
    }
    match fs::remove_dir_all(&work) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs::create_dir_all(&new)?,
    }
    write(&new)?;
    sync_directory(&work)?;
    sync_directory(dir)?;
    fs::create_dir(&old)?;
    sync_directory(&work)
}

/// Takes the next step, durably; `None` if no replacement was begun. Blocks.
pub(super) fn advance(dir: &Path) -> io::Result<Option<Step>> {
    let Places {
        work,
        new,
        moving,
        old,
    } = Places::of(dir);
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

/// Moves the old content to where it stays.
fn keep(dir: &Path, old: &Path) -> io::Result<PathBuf> {
    let identity = IdentityFile::open(old)?;
    let cluster_id = identity
        .get()
        .map(|identity| identity.cluster_id.to_string())
        .unwrap_or_default();
    let [beside, within] = kept_names(dir, &cluster_id);
    // A mount point cannot be left, and the parent may belong to another user.
    if !beside.exists() && fs::rename(old, &beside).is_ok() {
        sync_directory(parent(&beside))?;
        sync_directory(parent(old))?;
        return Ok(beside);
    }
    rename(old, &within)?;
    Ok(within)
}

/// Where the content of a member of that cluster may be kept: beside the data directory, and in it.
pub(super) fn kept_names(dir: &Path, cluster_id: &str) -> [PathBuf; 2] {
    let name = format!("{KEPT}-{cluster_id}");
    [beside(dir, &name), dir.join(name)]
}

/// `NAME.suffix` beside `NAME`.
pub(super) fn beside(dir: &Path, suffix: &str) -> PathBuf {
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

/// Renames, durably, what has no other name yet.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(parent(to))?;
    if parent(from) == parent(to) {
        Ok(())
    } else {
        sync_directory(parent(from))
    }
}
