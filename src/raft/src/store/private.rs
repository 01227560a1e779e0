//! Keeps other local users out of the data directory.
//!
//! The directories carry the protection, so the modes of the files in them do not matter. The log
//! and the snapshots are protected separately, because a node may be unable to change the data
//! directory itself, such as a volume that belongs to root.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::process::{getegid, geteuid};

const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;
const STICKY: u32 = 0o1000;
const SET_GROUP: u32 = 0o2000;

/// Creates `dir` if it is missing, and removes the access of other users to it. Blocks.
///
/// # Errors
///
/// Fails if the directory cannot be created, but not if its mode cannot be changed, because some
/// network file systems have no modes.
pub fn make_private_directory(dir: &Path) -> io::Result<()> {
    let is_new = !dir.exists();
    fs::create_dir_all(dir)?;
    let found = fs::metadata(dir)?;
    let mode = found.mode() & 0o7777;
    // A sticky directory, such as /tmp, is not the node's own.
    if mode & STICKY != 0 || (!is_new && mode & OTHERS == 0) {
        return Ok(());
    }
    // A group that was chosen for the directory keeps its access. Kubernetes marks the volumes of a
    // pod's `fsGroup` with the set-group-ID bit, which new subdirectories inherit.
    let has_chosen_group = mode & SET_GROUP != 0 || found.gid() != getegid().as_raw();
    let removed = if has_chosen_group {
        OTHERS
    } else {
        GROUP | OTHERS
    };
    if let Err(error) = fs::set_permissions(dir, Permissions::from_mode(mode & !removed))
        && found.uid() == geteuid().as_raw()
    {
        tracing::warn!(path = %dir.display(), %error, "cannot close this directory to other users");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode_of(dir: &Path) -> u32 {
        fs::metadata(dir).unwrap().mode() & 0o7777
    }

    #[test]
    fn others_lose_their_access_and_a_chosen_group_keeps_it() {
        for (before, after) in [
            (0o755, 0o700),
            (0o777, 0o700),
            (0o711, 0o700),
            (0o750, 0o750),
            (0o2775, 0o2770),
            (0o1777, 0o1777),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(&dir, Permissions::from_mode(before)).unwrap();
            make_private_directory(dir.path()).unwrap();
            assert_eq!(mode_of(dir.path()), after, "{before:o}");
        }
    }

    #[test]
    fn a_new_directory_is_open_only_to_the_group_of_a_volume() {
        let volume = tempfile::tempdir().unwrap();
        let plain = volume.path().join("plain/data");
        make_private_directory(&plain).unwrap();
        assert_eq!(mode_of(&plain), 0o700);

        fs::set_permissions(&volume, Permissions::from_mode(0o2777)).unwrap();
        let [usual, data] = ["usual", "data"].map(|name| volume.path().join(name));
        fs::create_dir(&usual).unwrap();
        make_private_directory(&data).unwrap();
        assert_eq!(mode_of(&data), mode_of(&usual) & !OTHERS);
    }
}
