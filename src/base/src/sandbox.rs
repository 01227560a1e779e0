//! Explains the errors that the sandbox of a systemd unit causes, and that look like those of a disk.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::{env, fs};

fn is_unit() -> bool {
    env::var_os("INVOCATION_ID").is_some()
}

/// Returns the fix for a failed write as the end of a sentence, or an empty text outside a unit.
pub fn write_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied if is_unit() => {
            "; the unit's user must own the directory, and `ReadWritePaths` must list it \
             (`systemctl edit raftgate`; it must be outside /home)"
        }
        _ => "",
    }
}

/// Returns the fix for a socket of `group` that cannot be opened, like [`write_advice`].
pub fn socket_advice(error: &io::Error, group: &str) -> String {
    if error.kind() == ErrorKind::PermissionDenied && is_unit() {
        format!("; add `SupplementaryGroups={group}` with `systemctl edit raftgate`")
    } else {
        String::new()
    }
}

/// Fails if `dir` is in the unit's `PrivateTmp`, which systemd deletes when the unit stops.
pub fn check_lasting(dir: &Path) -> io::Result<()> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    if is_private(&std::path::absolute(dir)?, &mounts) {
        return Err(io::Error::other(
            "the unit has `PrivateTmp`, so this directory is deleted when the node stops",
        ));
    }
    Ok(())
}

fn is_private(dir: &Path, mounts: &str) -> bool {
    let roots_and_places = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().zip(fields.next())
    });
    roots_and_places
        .filter(|(_, place)| dir.starts_with(place))
        .max_by_key(|(_, place)| place.len())
        .is_some_and(|(root, _)| root.contains("/systemd-private-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_mount_decides_whether_a_directory_is_private() {
        let mounts = "1 0 8:1 / / ro - ext4 /dev/sda1 rw\n2 1 8:1 \
                      /var/tmp/systemd-private-1-raftgate.service-a/tmp /var/tmp rw - ext4 \
                      /dev/sda1 rw\n3 2 8:1 /var/tmp/kept /var/tmp/kept rw - ext4 /dev/sda1 rw";
        for (dir, expected) in [
            ("/var/tmp/backups", true),
            ("/var/tmp/kept/backups", false),
            ("/var/tmpfiles", false),
        ] {
            assert_eq!(is_private(dir.as_ref(), mounts), expected, "{dir}");
        }
    }
}
