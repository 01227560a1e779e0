//! Gives the files that root has written in a data directory to the owner of that directory.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::{fs, io};

/// The entries that neither a recovery nor a restore writes.
const UNTOUCHED: [&str; 2] = ["lost+found", "tls"];

/// Changes the owners when it is dropped, because even a declined recovery may have created files.
#[derive(Debug)]
pub(super) struct KeepOwner<'a>(pub(super) &'a Path);

impl Drop for KeepOwner<'_> {
    fn drop(&mut self) {
        let dir = fs::metadata(self.0).ok();
        if let Some(dir) = dir.filter(|dir| dir.uid() != 0 && rustix::process::geteuid().is_root())
            && let Err(error) = give(self.0, &dir)
        {
            let dir = self.0.display();
            tracing::error!(%error, %dir, "cannot give the new files to the node's user; use `chown -R`");
        }
    }
}

fn give(dir: &Path, owner: &fs::Metadata) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if UNTOUCHED.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        // Neither kind of link may lead to a file outside the directory.
        let file = entry.metadata()?;
        if file.is_dir() {
            give(&entry.path(), owner)?;
        }
        if file.uid() == 0 && (file.is_dir() || file.nlink() == 1) {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}
