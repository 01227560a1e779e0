//! A node's process. Unlike Tokio's `Child`, it can be one that a restart in place has left to the suite.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, getpgid, kill_process_group, waitpid};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A child of the suite in a process group of its own. Dropping it kills the group.
#[derive(Debug)]
pub(super) struct Process {
    pid: Pid,
    status: Option<ExitStatus>,
}

impl Process {
    pub(super) fn new(pid: Pid) -> Process {
        Process { pid, status: None }
    }

    /// Returns `None` once the process has been reaped.
    pub(super) fn pid(&self) -> Option<Pid> {
        self.status.is_none().then_some(self.pid)
    }

    pub(super) fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.status.is_none() {
            self.status = waitpid(Some(self.pid), WaitOptions::NOHANG)?
                .map(|(_, status)| ExitStatus::from_raw(status.as_raw()));
        }
        Ok(self.status)
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.status.is_none() {
            let _ =
                getpgid(Some(self.pid)).and_then(|group| kill_process_group(group, Signal::KILL));
        }
    }
}
