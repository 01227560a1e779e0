//! Simulates a power cut with the ext4 shutdown ioctl.
//!
//! `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` aborts the journal without flushing it.
//! Every access then fails until the image is mounted again, and unsynced data is lost.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::Context as _;
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

/// The opcode is defined as `_IOR('X', 125, __u32)`, although the kernel reads the argument.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// The flag that shuts down without flushing the journal.
const NO_LOG_FLUSH: u32 = 2;

/// An open handle to a file system, so that its power can be cut without delay.
#[derive(Debug)]
pub(crate) struct Switch(File);

impl Switch {
    /// Opens the root of a mounted file system.
    pub(crate) fn open(mount: &Path) -> anyhow::Result<Switch> {
        Ok(Switch(
            File::open(mount).with_context(|| format!("open {}", mount.display()))?,
        ))
    }

    /// Cuts the power.
    #[expect(unsafe_code, reason = "there is no safe wrapper for this ioctl")]
    pub(crate) fn cut(&self) -> anyhow::Result<()> {
        // SAFETY: The opcode is specific to ext4, and the kernel reads one u32 through the pointer,
        // which `Setter` provides. Other file systems return ENOTTY.
        unsafe { ioctl(self.0.as_fd(), Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }
            .context("EXT4_IOC_SHUTDOWN")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opcode_matches_the_kernel() {
        assert_eq!(SHUTDOWN, 0x8004_587D);
    }

    #[test]
    fn other_file_systems_reject_the_ioctl() {
        let switch = Switch::open(Path::new("/proc")).unwrap();
        assert!(switch.cut().is_err());
    }
}
