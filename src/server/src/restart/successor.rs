//! Starts, watches and kills the new process from the old one.

use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;
use std::{env, io};

use rustix::process::{Pid, Signal, getpid, kill_process};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::messages::{FromNew, FromOld, LastTable};
use super::offer::Offer;

const FLAG: &str = "--take-over";
/// The exit status of a program that does not know [`FLAG`].
const USAGE_ERROR: i32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The reason why a new process does not serve.
#[derive(Debug, Error)]
pub(super) enum Failure {
    #[error("cannot start {0}: {1}; install the program where the node was started from")]
    Start(PathBuf, io::Error),
    #[error("cannot pass the sockets on: {0}")]
    Sockets(#[from] io::Error),
    #[error("the new process has failed: {0}")]
    Reported(String),
    #[error("the new program is too old; stop and start the node to use it")]
    TooOld,
    #[error("the new process has ended ({0}); see the node's log")]
    Ended(ExitStatus),
    #[error(
        "the new process was not ready within {0:?}; see the node's log, or raise --start-timeout"
    )]
    Hung(Duration),
}

/// The program to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    /// The file that is now at the path with which the node was started.
    Installed,
    /// The program of this process, even if its file is gone.
    Running,
}

/// A child process. Dropping this value kills the process, unless the process already serves.
#[derive(Debug)]
pub(super) struct Successor {
    child: Child,
    pub(super) channel: Channel,
    time_limit: Duration,
    /// The program's version, once it serves.
    pub(super) version: Option<String>,
}

impl Successor {
    /// Starts a process with this one's arguments, and waits for its checks.
    pub(super) async fn start(
        program: Program,
        offer: &Offer,
        sockets: &[OwnedFd],
        time_limit: Duration,
    ) -> Result<Successor, Failure> {
        let mut words = env::args_os().filter(|word| word != FLAG);
        let name = words.next().unwrap_or_default();
        let path = match program {
            Program::Installed => PathBuf::from(&name),
            Program::Running => PathBuf::from("/proc/self/exe"),
        };
        let (own, other) = UnixStream::pair()?;
        let channel = Channel::from_std(own)?;
        let child = Command::new(&path)
            .arg0(name)
            .args(words)
            .arg(FLAG)
            .stdin(OwnedFd::from(other))
            .spawn();
        let child = child.map_err(|error| Failure::Start(path, error))?;
        let mut successor = Successor {
            child,
            channel,
            time_limit,
            version: None,
        };
        tracing::info!(pid = successor.pid(), ?program, "restarting in place");
        let checks = async {
            successor.progress().await?;
            for descriptor in [rustix::stdio::stdin()]
                .into_iter()
                .chain(sockets.iter().map(OwnedFd::as_fd))
            {
                match successor.channel.send_descriptor(descriptor).await {
                    // The new process has ended, and the next step reports its exit status.
                    Err(error)
                        if matches!(
                            error.kind(),
                            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                        ) =>
                    {
                        break;
                    }
                    sent => sent?,
                };
            }
            successor.channel.send(offer).await;
            successor.progress().await
        };
        timeout(time_limit, checks)
            .await
            .map_err(|_| Failure::Hung(time_limit))??;
        Ok(successor)
    }

    /// Lets the process open the store, and waits until it accepts connections.
    pub(super) async fn take_over(mut self, table: LastTable) -> Result<Successor, Failure> {
        self.channel.send(&FromOld::Released(table)).await;
        timeout(self.time_limit, self.progress())
            .await
            .map_err(|_| Failure::Hung(self.time_limit))??;
        Ok(self)
    }

    async fn progress(&mut self) -> Result<(), Failure> {
        match self.channel.receive().await {
            Some(FromNew::Serving { version }) => self.version = Some(version),
            Some(FromNew::Failed(reason)) => return Err(Failure::Reported(reason)),
            Some(FromNew::Stopped) => stop_too().await,
            Some(
                FromNew::Started
                | FromNew::Checked
                | FromNew::Outdated
                | FromNew::Revoked
                | FromNew::Marks(_)
                | FromNew::Count(..),
            ) => {}
            None => loop {
                match self.child.try_wait()? {
                    Some(status) if status.signal() == Some(Signal::TERM.as_raw()) => {
                        stop_too().await
                    }
                    Some(status) if status.code() == Some(USAGE_ERROR) => {
                        return Err(Failure::TooOld);
                    }
                    Some(status) => return Err(Failure::Ended(status)),
                    None => sleep(POLL_INTERVAL).await,
                }
            },
        }
        Ok(())
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn signal(&self, signal: Signal) {
        // A serving child is never reaped, so that systemd gets its exit status. Its ID therefore stays valid.
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        // This blocks only the main thread, which must not continue before the store is free.
        if self.version.is_none()
            && let Err(error) = self.child.kill().and_then(|()| self.child.wait())
        {
            tracing::error!(%error, "cannot end the new process");
        }
    }
}

/// Makes this process stop as after SIGTERM, which cancels the caller.
async fn stop_too() {
    let _ = kill_process(getpid(), Signal::TERM);
    std::future::pending().await
}
