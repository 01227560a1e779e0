//! Notifies systemd, and recognises the supervisors that would take the old process's exit for the node's end.

use std::convert::Infallible;
use std::fmt::Display;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;
use std::{env, fs, process};

/// The process names of containers' init programs and of supervisors, cut to the kernel's 15 bytes.
const SUPERVISORS: [&str; 10] = [
    "tini",
    "docker-init",
    "dumb-init",
    "catatonit",
    "podman-init",
    "runsv",
    "s6-supervise",
    "supervise",
    "supervise-daemo",
    "supervisord",
];

/// Sends a line of `sd_notify(3)`, if systemd expects any.
pub(in crate::server) fn notify(state: &str) {
    let Ok(path) = env::var("NOTIFY_SOCKET") else {
        return;
    };
    let address = path.strip_prefix('@').map_or_else(
        || SocketAddr::from_pathname(&path),
        SocketAddr::from_abstract_name,
    );
    let sent = address
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::error!(%error, state, "cannot notify systemd");
    }
}

/// Lets `systemctl start` return if the node needs other nodes, which the user may have yet to start. Never completes.
pub(in crate::server) async fn announce_wait(cold_start_wait: Duration) -> Infallible {
    tokio::time::sleep(cold_start_wait + Duration::from_secs(1)).await;
    notify("READY=1\nSTATUS=waiting for the other nodes");
    std::future::pending().await
}

/// Returns the reason why this process must not be replaced. Call it early, while the parent is the original one.
pub(super) fn obstacle() -> Option<&'static str> {
    let has = |name| env::var_os(name).is_some();
    let mut parent = field_of(parent_id(), "Name:").unwrap_or_default();
    // A script ends with the old process too.
    if ["sh", "bash", "dash"].contains(&parent.as_str()) || parent.ends_with(".sh") {
        parent = field_of(parent_id(), "PPid:")
            .and_then(|pid| field_of(pid, "Name:"))
            .unwrap_or_default();
    }
    let is_main = |pid: u32| env::var("SYSTEMD_EXEC_PID") == Ok(pid.to_string());
    let is_in_container = has("KUBERNETES_SERVICE_HOST")
        || ["/.dockerenv", "/run/.containerenv"]
            .iter()
            .any(|path| Path::new(path).exists());
    let is_unit = is_main(process::id()) || parent_id() == 1 && has("INVOCATION_ID");
    // A job of an interactive shell has its own process group, and that shell outlives it.
    let is_part_of_init =
        parent_id() == 1 && field_of(process::id(), "NSpgid:") != Some(process::id().to_string());
    if is_unit {
        (!has("NOTIFY_SOCKET")).then_some(
            "its systemd unit lacks Type=notify; add that, and run `systemctl restart` once",
        )
    } else if is_main(parent_id()) {
        Some("its systemd unit runs it through another program; let that use `exec`")
    } else if process::id() == 1 || is_in_container && is_part_of_init {
        Some("its container would end with the old process; replace the container instead")
    } else {
        SUPERVISORS.contains(&parent.as_str()).then_some(
            "its supervisor would take the old process's exit for the end; restart it there",
        )
    }
}

/// Returns the last word of a line in a process's status.
fn field_of(pid: impl Display, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().last().map(str::to_owned)
}
