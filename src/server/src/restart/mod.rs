//! Replaces the node's process without closing a port.
//!
//! ```text
//! command         old process                          new process
//! Request  ---->  starts the program, sends Offer ---> checks its file, binds new ports
//!                 leaves Raft, closes the store   <--- Checked
//!                 Released                        ---> opens the store, builds its table, accepts
//! Done     <----  stops accepting, and drains     <--- Serving
//! ```
//!
//! The old process proxies throughout. If the new one fails after `Released`, the old one starts its own
//! program in the same way, so no stored format may change before `Serving`.
//!
//! | module | purpose |
//! |---|---|
//! | [`command`] | `raftgate restart`, and the socket that it connects to |
//! | [`old_process`] | the steps of the old process |
//! | [`successor`] | starts, watches and kills the new process |
//! | [`new_process`] | the steps of the new process |
//! | [`offer`] | the first message, and the new process's check of it |
//! | [`messages`], [`channel`] | the protocol, which all later versions must understand |
//! | [`supervisor`] | systemd, and the supervisors that allow no such restart |

mod channel;
pub(crate) mod command;
mod messages;
pub(crate) mod new_process;
mod offer;
mod old_census;
pub(super) mod old_process;
mod successor;
pub(super) mod supervisor;

use std::fs;
use std::path::PathBuf;

use self::command::Socket;
use self::new_process::Takeover;
use self::supervisor::Supervision;

/// The state of a node that is a process of its own, and not a part of another program.
#[derive(Debug)]
pub(crate) struct Process {
    file: Option<PathBuf>,
    /// The content of the file at the start, and at the last reload if there was one. After a
    /// failed restart, the node uses these texts again.
    texts: Vec<String>,
    supervision: Supervision,
    pub(super) socket: Option<Socket>,
}

impl Process {
    /// Describes this process, after it has read its configuration.
    pub(crate) fn new(file: Option<PathBuf>, takeover: Option<&Takeover>) -> Process {
        let mut process = Process {
            file,
            texts: takeover.map(Takeover::former_files).unwrap_or_default(),
            // The first restart has already checked the parent, which this process can no longer see.
            supervision: takeover.map_or_else(Supervision::find, |_| Supervision::Harmless),
            socket: None,
        };
        if process.texts.is_empty() {
            process.remember_file();
        }
        process
    }

    pub(super) fn remember_file(&mut self) {
        let file = self.file.as_ref().filter(|file| file.is_file());
        self.texts.truncate(1);
        self.texts
            .extend(file.and_then(|file| fs::read_to_string(file).ok()));
    }

    /// Returns the command that restarts this node, if that is possible.
    pub(super) fn command(&self) -> Option<String> {
        let file = super::preflight::absolute(self.file.as_ref()?);
        self.supervision
            .obstacle(false)
            .is_none()
            .then(|| format!("raftgate restart --config {}", file.display()))
    }
}
