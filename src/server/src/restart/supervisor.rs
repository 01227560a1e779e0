//! Notifies systemd, and checks that the parent process lets the node run on after the old process exits.

use std::convert::Infallible;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::parent_id;
use std::path::Path;
use std::time::Duration;
use std::{env, fs, process};

/// The process names of the shells whose interactive jobs may be replaced.
const SHELLS: [&str; 8] = ["sh", "ash", "dash", "bash", "ksh", "zsh", "fish", "tcsh"];
/// The link to the machine's initial PID namespace. A container has another one.
const FIRST_NAMESPACE: &str = "pid:[4026531836]";

/// Sends a line of `sd_notify(3)`, if systemd expects any.
pub(crate) fn notify(state: &str) {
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

/// Tells systemd after a delay that the node has started, although it has no table yet. Otherwise,
/// `systemctl start` would wait for nodes that the user has yet to start. The future never completes.
pub(crate) async fn announce_wait(cold_start_wait: Duration) -> Infallible {
    tokio::time::sleep(cold_start_wait + Duration::from_secs(1)).await;
    notify("READY=1\nSTATUS=waiting for the other nodes");
    std::future::pending().await
}

/// The reaction of this process's parent to its exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Supervision {
    /// The parent follows the new process, or waits for neither.
    Harmless,
    /// The parent would end the node, for this reason.
    Fatal(&'static str),
    /// The parent is unknown, so the user must confirm that a restart is safe.
    Unknown,
}

impl Supervision {
    /// Examines the parent. Call this early, because the process gets another parent if the first one exits.
    pub(super) fn find() -> Supervision {
        let has = |name| env::var_os(name).is_some();
        let is_main = |pid: u32| env::var("SYSTEMD_EXEC_PID") == Ok(pid.to_string());
        let is_unit = is_main(process::id()) || parent_id() == 1 && has("INVOCATION_ID");
        if is_unit && has("NOTIFY_SOCKET") {
            Supervision::Harmless
        } else if is_unit {
            Supervision::Fatal(
                "its systemd unit lacks Type=notify; add that, and run `systemctl restart` once",
            )
        } else if process::id() == 1 {
            Supervision::Fatal(
                "its container would end with the old process; replace the container instead",
            )
        } else if Facts::of(process::id())
            .zip(Facts::of(parent_id()))
            .is_some_and(is_background_job)
            && !may_be_in_container()
        {
            Supervision::Harmless
        } else if is_main(parent_id()) {
            Supervision::Fatal(
                "its systemd unit runs it through another program; let that use `exec`",
            )
        } else {
            Supervision::Unknown
        }
    }

    /// Returns the reason why this process must not be replaced now.
    pub(super) fn obstacle(self, is_unsupervised: bool) -> Option<&'static str> {
        match self {
            Supervision::Harmless => None,
            Supervision::Fatal(reason) => Some(reason),
            Supervision::Unknown if is_unsupervised || is_daemon() => None,
            Supervision::Unknown => Some(
                "its supervisor, script or container could mistake the old process's exit for the \
                 node's end; restart it there, or pass --unsupervised if nothing waits for that \
                 process",
            ),
        }
    }
}

/// Returns true if the machine's init has adopted this process.
fn is_daemon() -> bool {
    parent_id() == 1 && !may_be_in_container()
}

/// Returns true unless this is the machine's own PID namespace. A container ends with its first
/// process, which may wait for this one.
fn may_be_in_container() -> bool {
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    namespace != Path::new(FIRST_NAMESPACE)
        || env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        || ["/.dockerenv", "/run/.containerenv"]
            .iter()
            .any(|path| Path::new(path).exists())
}

/// The kernel's description of a process.
#[derive(Debug)]
struct Facts {
    name: String,
    group: String,
    /// The process group that reads from the terminal, if there is a terminal.
    foreground: Option<String>,
    /// Whether an argument is no option, such as a script or the command after `-c`.
    has_operand: bool,
}

impl Facts {
    fn of(pid: u32) -> Option<Facts> {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        Facts::parse(&read("stat")?, &read("cmdline")?)
    }

    fn parse(stat: &str, command_line: &str) -> Option<Facts> {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
        let [_state, _parent, group, _session, terminal, foreground, ..] =
            Vec::from_iter(rest.split_whitespace())[..]
        else {
            return None;
        };
        let mut arguments = command_line.split_terminator('\0').skip(1);
        Some(Facts {
            name: name.to_owned(),
            group: group.to_owned(),
            foreground: (terminal != "0").then(|| foreground.to_owned()),
            has_operand: arguments.any(|argument| !argument.starts_with('-')),
        })
    }
}

/// Returns true if the process is a background job of a shell that reads its commands from a terminal.
fn is_background_job((own, parent): (Facts, Facts)) -> bool {
    SHELLS.contains(&parent.name.as_str())
        && parent.foreground.is_some_and(|group| group != own.group)
        && !parent.has_operand
        && own.group != parent.group
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_background_job_of_an_interactive_shell_is_known_to_outlive_its_process() {
        for (parent, command_line, expected) in [
            ("7 (bash) S 1 7 7 34816 7", "-bash\0", true),
            ("1 (zsh) S 0 1 1 34816 7", "zsh\0-l\0", true),
            ("7 (bash) S 1 7 7 34816 7", "bash\0start.sh\0", false),
            (
                "7 (sh) S 1 7 7 34816 7",
                "sh\0-mc\0raftgate serve; exit\0",
                false,
            ),
            ("7 (bash) S 1 7 7 34816 9", "bash\0", false),
            ("7 (bash) S 1 7 7 0 -1", "bash\0", false),
            ("9 (bash) S 1 9 7 34816 7", "bash\0", false),
            ("1 (tini) S 0 1 1 34816 7", "tini\0--\0", false),
        ] {
            let own = Facts::parse("9 (raft) gate) S 7 9 7 34816 7", "").unwrap();
            let parent = Facts::parse(parent, command_line).unwrap();
            assert_eq!(is_background_job((own, parent)), expected, "{command_line}");
        }
    }
}
