//! Chooses how to isolate nodes on this machine, and runs the suite in its own namespaces.
//!
//! As root, the suite re-executes itself in new network, mount and PID namespaces. Its interfaces,
//! mounts and processes disappear when it exits or is killed, and its faults cannot affect the
//! host.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context as _;

use super::shell::{exists, run};

/// The method that isolates nodes from each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Network namespaces, and a disk image for each node.
    Namespaces,
    /// Loopback addresses, with a proxy for each link.
    Loopback,
}

/// The programs that namespace isolation requires.
const TOOLS: [&str; 10] = [
    "setpriv",
    "unshare",
    "nsenter",
    "ip",
    "nft",
    "mount",
    "mkfs.ext4",
    "fsfreeze",
    "fallocate",
    "findmnt",
];

impl Isolation {
    /// Returns the best isolation method that the machine supports, and a description that includes
    /// the reason for any fallback.
    pub(crate) fn choose() -> (Isolation, String) {
        match refusal() {
            None => (
                Isolation::Namespaces,
                "network namespaces with nftables, an ext4 image for each node".to_owned(),
            ),
            Some(reason) => (
                Isolation::Loopback,
                format!("loopback addresses with a TCP proxy for each link ({reason})"),
            ),
        }
    }

    /// Returns the name used in the test's description.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Isolation::Namespaces => "namespaces",
            Isolation::Loopback => "loopback",
        }
    }
}

fn refusal() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("namespaces need root".to_owned());
    }
    let missing: Vec<&str> = TOOLS.into_iter().filter(|tool| !exists(tool)).collect();
    if !missing.is_empty() {
        return Some(format!("not installed: {}", missing.join(", ")));
    }
    let trial = "mount -t tmpfs none /mnt && ip link add trial type bridge && nft add table inet \
                 trial && ls /dev/loop-control";
    let tried = unshare()
        .args(["sh", "-c", trial])
        .stdin(Stdio::null())
        .output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(format!(
            "the check for namespace support failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
        Err(error) => Some(format!("the check for namespace support failed: {error}")),
    }
}

/// Builds a command prefix that runs a program in new namespaces. All of the program's descendants
/// are killed when the program exits or its parent dies.
fn unshare() -> Command {
    let mut command = Command::new("setpriv");
    command.args([
        "--pdeathsig",
        "KILL",
        "unshare",
        "--net",
        "--mount",
        "--propagation",
        "private",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "--",
    ]);
    command
}

/// Builds the command that re-executes the suite in new namespaces.
pub(crate) fn inside(executable: &Path) -> Command {
    let mut command = unshare();
    command.arg(executable);
    command
}

/// Sets up the new namespaces by enabling loopback, and mounting a private `/run/netns` and the
/// [`memory_directory`] of `scratch`.
pub(crate) async fn prepare_inside(scratch: &Path) -> anyhow::Result<()> {
    run("ip", &["link", "set", "lo", "up"]).await?;
    mount_tmpfs(Path::new("/run/netns")).await?;
    mount_tmpfs(&memory_directory(scratch)).await
}

/// Returns the part of `scratch` that is kept in memory inside the namespaces.
pub(crate) fn memory_directory(scratch: &Path) -> PathBuf {
    scratch.join("memory")
}

async fn mount_tmpfs(directory: &Path) -> anyhow::Result<()> {
    let text = directory.to_string_lossy();
    std::fs::create_dir_all(directory).with_context(|| format!("create {text}"))?;
    run("mount", &["-t", "tmpfs", "none", &text])
        .await
        .map(drop)
}
