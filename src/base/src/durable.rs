//! Replaces a file so that a crash leaves either its old or its new content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// The mode of a file with a secret.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file that anyone may read.
pub const PUBLIC: u32 = 0o644;

/// Replaces the file at `path`, and syncs it and its directory.
pub fn replace(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    replace_with(path, &temporary, mode, |file| {
        file.write_all(bytes.as_ref())
    })
}

/// Replaces the file at `path` with `temporary`, if `fill` succeeds in writing that.
pub fn replace_with(
    path: &Path,
    temporary: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // An interrupted call may have left a file with other permissions.
    let _ = fs::remove_file(temporary);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(temporary)?;
    // The umask may have removed bits. Some network file systems have no modes.
    let _ = file.set_permissions(fs::Permissions::from_mode(mode));
    fill(&mut file)
        .and_then(|()| file.sync_all())
        .and_then(|()| rename(temporary, path))
        .inspect_err(|_| drop(fs::remove_file(temporary)))
}

/// Renames a file within its directory, and syncs that.
pub fn rename(from: &Path, path: &Path) -> io::Result<()> {
    fs::rename(from, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
