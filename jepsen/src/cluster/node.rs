//! A node's addresses, files and process.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::PoisonError;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process};

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::disk::Disk;
use super::process::Process;
use crate::history::TWO_LIVES;

/// The maximum time for a killed process to exit.
const DEATH_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of log lines to report when a node has exited.
const LOG_TAIL_LINES: usize = 2;
const LOG_TAIL_BYTES: u64 = 4096;

/// A node of the cluster under test.
#[derive(Debug)]
pub(crate) struct Node {
    /// The node ID, starting at 1.
    pub(crate) id: u32,
    pub(crate) admin: SocketAddr,
    pub(crate) proxy: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) disk: Disk,
    /// The directory for the configuration and clock offset files.
    pub(crate) directory: PathBuf,
    pub(crate) log: PathBuf,
    /// The command prefix: `nsenter` and its arguments, or empty.
    pub(crate) wrapper: Vec<String>,
    /// Additional environment variables, such as those for libfaketime.
    pub(crate) environment: Vec<(String, String)>,
    life: AtomicU32,
    /// Whether the suite has sent SIGKILL to the current process.
    killed: AtomicBool,
    process: Mutex<Option<Process>>,
    /// Whether a restart in place is in progress.
    overlaps: AtomicBool,
    /// Descriptions of unexpected exits after which the node was started again.
    earlier_exits: std::sync::Mutex<Vec<String>>,
}

/// The parameters for creating a [`Node`].
#[derive(Debug)]
pub(crate) struct NodeLocation {
    pub(crate) id: u32,
    pub(crate) host: String,
    pub(crate) disk: Disk,
    pub(crate) directory: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) wrapper: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
}

/// The peer port. All nodes use the same ports, because each has its own IP address.
pub(crate) const PEER_PORT: u16 = 7081;
pub(crate) const ADMIN_PORT: u16 = 9081;
pub(crate) const PROXY_PORT: u16 = 8081;

impl Node {
    /// Creates a node without starting it.
    pub(crate) fn new(place: NodeLocation) -> anyhow::Result<Node> {
        let address = |port: u16| -> anyhow::Result<SocketAddr> {
            Ok(format!("{}:{port}", place.host).parse()?)
        };
        Ok(Node {
            id: place.id,
            admin: address(ADMIN_PORT)?,
            proxy: address(PROXY_PORT)?,
            peer: address(PEER_PORT)?,
            disk: place.disk,
            directory: place.directory,
            log: place.log,
            wrapper: place.wrapper,
            environment: place.environment,
            life: AtomicU32::new(0),
            killed: AtomicBool::new(false),
            process: Mutex::new(None),
            overlaps: AtomicBool::new(false),
            earlier_exits: std::sync::Mutex::default(),
        })
    }

    /// Configures a node with this one's ID and host, but with the next ports and the directory `data`.
    pub(crate) fn copy_with(&self, data: &Path) -> anyhow::Result<Node> {
        let directory = self.directory.join("clone");
        let mut copy = Node::new(NodeLocation {
            id: self.id,
            host: self.peer.ip().to_string(),
            disk: Disk::plain(directory.join("disk"))?,
            directory,
            log: self.log.with_extension("clone.log"),
            wrapper: self.wrapper.clone(),
            environment: self.environment.clone(),
        })?;
        let mut text = std::fs::read_to_string(self.config())?;
        text = text.replace(&format!("{:?}", self.data()), &format!("{data:?}"));
        for address in [&mut copy.peer, &mut copy.admin, &mut copy.proxy] {
            let old = format!("address = \"{address}\"");
            address.set_port(address.port() + 1);
            text = text.replace(&old, &format!("address = \"{address}\""));
        }
        std::fs::write(copy.config(), text)?;
        Ok(copy)
    }

    /// Returns the number of the node's current or most recent *life*, which is the number of times
    /// that the node has been started.
    pub(crate) fn life(&self) -> u32 {
        if self.overlaps.load(Ordering::SeqCst) {
            TWO_LIVES
        } else {
            self.life.load(Ordering::SeqCst)
        }
    }

    /// Returns the node's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.disk.directory().join("data")
    }

    /// Returns the path of the configuration file.
    pub(crate) fn config(&self) -> PathBuf {
        self.directory.join("node.toml")
    }

    /// Starts the node with additional `serve` arguments and environment variables. Fails if it is
    /// already running.
    pub(crate) async fn start(
        &self,
        binary: &Path,
        arguments: &[String],
        variables: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        let mut process = self.process.lock().await;
        if let Some(before) = process.as_mut() {
            let Some(status) = before.try_wait()? else {
                bail!("node {} is already running", self.id)
            };
            // Record an unexpected exit now, because the new process replaces the old handle.
            if !self.is_ours(status) {
                self.earlier_exits
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(self.describe_exit(status));
            }
        }
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut words = self
            .wrapper
            .iter()
            .map(String::as_str)
            .chain([binary.to_str().context("a path in UTF-8")?]);
        let mut command = Command::new(words.next().context("a program")?);
        command
            .args(words)
            .args(["serve", "--config"])
            .arg(self.config())
            .args(arguments);
        command
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .envs(variables.iter().copied());
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        // Use a separate process group, so that Ctrl-C reaches only the suite, which then stops its
        // nodes.
        command.process_group(0);
        self.life.fetch_add(1, Ordering::SeqCst);
        self.killed.store(false, Ordering::SeqCst);
        let child = command
            .spawn()
            .with_context(|| format!("start node {}", self.id))?;
        *process = Some(Process::new(Pid::from_child(&child)));
        Ok(())
    }

    /// Marks the start of a restart in place.
    pub(crate) fn begin_overlap(&self) -> anyhow::Result<()> {
        self.overlaps.store(true, Ordering::SeqCst);
        // The new process becomes the suite's child when the old one ends.
        Ok(rustix::process::set_child_subreaper(Some(
            rustix::process::getpid(),
        ))?)
    }

    /// Continues with the process that a restart in place has left, if any.
    pub(crate) async fn end_overlap(&self, survivor: Option<Pid>) -> anyhow::Result<()> {
        let former = self.process.lock().await.as_ref().and_then(Process::pid);
        if survivor.is_none() || survivor != former {
            self.wait(DEATH_TIMEOUT).await?;
            *self.process.lock().await = survivor.map(Process::new);
            self.life
                .fetch_add(survivor.is_some().into(), Ordering::SeqCst);
        }
        self.overlaps.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Sends a signal to the node's process.
    pub(crate) async fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let process = self.process.lock().await;
        let pid = process
            .as_ref()
            .and_then(Process::pid)
            .with_context(|| format!("node {} is not running", self.id))?;
        self.killed
            .fetch_or(signal == Signal::KILL, Ordering::SeqCst);
        kill_process(pid, signal).with_context(|| format!("{signal:?} to node {}", self.id))
    }

    /// Waits for the process to exit. Returns the exit code, or `None` if the process was
    /// terminated by a signal.
    pub(crate) async fn wait(&self, time_limit: Duration) -> anyhow::Result<Option<i32>> {
        let mut process = self.process.lock().await;
        let Some(running) = process.as_mut() else {
            bail!("node {} is not running", self.id)
        };
        let ended = timeout(time_limit, running.wait()).await;
        let status = ended
            .with_context(|| format!("node {} did not exit within {time_limit:?}", self.id))??;
        *process = None;
        Ok(status.code())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(&self) -> anyhow::Result<()> {
        self.signal(Signal::KILL).await?;
        self.wait(DEATH_TIMEOUT).await.map(drop)
    }

    /// Returns true if the process is running.
    pub(crate) async fn runs(&self) -> bool {
        let mut process = self.process.lock().await;
        match process.as_mut() {
            Some(running) => running.try_wait().is_ok_and(|status| status.is_none()),
            None => false,
        }
    }

    /// Returns the process ID, if the node is running.
    pub(crate) async fn pid(&self) -> Option<u32> {
        Some(
            self.process
                .lock()
                .await
                .as_ref()?
                .pid()?
                .as_raw_pid()
                .cast_unsigned(),
        )
    }

    /// Returns the exit status if the process exited without being killed by the suite.
    pub(crate) async fn ended_by_itself(&self) -> Option<ExitStatus> {
        let mut process = self.process.lock().await;
        let status = process.as_mut()?.try_wait().ok().flatten()?;
        (!self.is_ours(status)).then_some(status)
    }

    /// Returns true if the suite killed the process. This check is needed because a fault may be
    /// cancelled before it observes the exit. A kill from outside the suite does not count.
    fn is_ours(&self, status: ExitStatus) -> bool {
        self.killed.load(Ordering::SeqCst) && status.signal() == Some(Signal::KILL.as_raw())
    }

    /// Describes every unexpected exit of this node so far, each with its last log lines.
    pub(crate) async fn ends_by_itself(&self) -> Vec<String> {
        let now = self
            .ended_by_itself()
            .await
            .map(|status| self.describe_exit(status));
        let earlier_exits = self
            .earlier_exits
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        earlier_exits.iter().cloned().chain(now).collect()
    }

    /// Describes an unexpected exit. This must be called before the node restarts, because the
    /// description quotes the end of the log.
    pub(crate) fn describe_exit(&self, status: ExitStatus) -> String {
        format!(
            "node {} exited unexpectedly ({status}): {}",
            self.id,
            self.log_tail()
        )
    }

    /// Returns the size of the log in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        std::fs::metadata(&self.log).map_or(0, |metadata| metadata.len())
    }

    /// Returns the log from this byte offset onwards.
    pub(crate) fn log_after(&self, bytes: u64) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let from = usize::try_from(bytes).unwrap_or(usize::MAX).min(log.len());
        String::from_utf8_lossy(&log[from..]).into_owned()
    }

    /// Returns the last non-empty lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        let log = self.log_after(self.log_bytes().saturating_sub(LOG_TAIL_BYTES));
        let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join(" | ")
    }

    /// Returns the path of the running executable.
    pub(crate) async fn program(&self) -> Option<PathBuf> {
        std::fs::read_link(format!("/proc/{}/exe", self.pid().await?)).ok()
    }

    /// Returns true if the process is stopped by a signal.
    pub(crate) async fn is_stopped(&self) -> bool {
        let Some(pid) = self.pid().await else {
            return false;
        };
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The state follows the parenthesized name, which may contain any character.
        stat.rsplit_once(')')
            .is_some_and(|(_, rest)| rest.trim_start().starts_with(['T', 't']))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_in(directory: &Path, wrapper: &[&str]) -> Node {
        let node = Node::new(NodeLocation {
            id: 1,
            host: "127.0.0.1".to_owned(),
            disk: Disk::plain(directory.join("disk")).unwrap(),
            directory: directory.to_path_buf(),
            log: directory.join("log"),
            wrapper: wrapper.iter().map(|word| (*word).to_owned()).collect(),
            environment: Vec::new(),
        });
        node.unwrap()
    }

    #[tokio::test]
    async fn only_unexpected_exits_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let node = node_in(directory.path(), &[]);
        assert!(node.ended_by_itself().await.is_none());
        // `ls` exits because of unknown arguments, like a node that rejects its data.
        node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
        let ended = crate::cluster::wait_for(DEATH_TIMEOUT, || node.ended_by_itself()).await;
        assert_eq!(ended.and_then(|status| status.code()), Some(2));
        assert!(node.log_tail().contains("--config"), "{}", node.log_tail());
        node.wait(DEATH_TIMEOUT).await.unwrap();
        assert!(node.ended_by_itself().await.is_none());
        // A kill from outside the suite is unexpected, but the suite's own kill is not.
        let node = node_in(directory.path(), &["sh", "-c", "exec sleep 100"]);
        for by_suite in [false, true] {
            node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
            let pid = node.pid().await.unwrap();
            match by_suite {
                true => drop(node.signal(Signal::KILL).await),
                false => drop(
                    tokio::process::Command::new("kill")
                        .args(["-9", &pid.to_string()])
                        .status()
                        .await,
                ),
            }
            let ended = wait_ended(&node).await;
            assert_eq!(ended.is_some(), !by_suite, "{ended:?}");
            node.wait(DEATH_TIMEOUT).await.unwrap();
        }
    }

    #[tokio::test]
    async fn restart_does_not_hide_an_unexpected_exit() {
        let directory = tempfile::tempdir().unwrap();
        // This wrapper ignores its arguments, prints a message and fails.
        let node = node_in(
            directory.path(),
            &["sh", "-c", "echo its disk is dead; exit 7"],
        );
        node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
        assert_eq!(
            wait_ended(&node).await.and_then(|status| status.code()),
            Some(7)
        );
        let exits = node.ends_by_itself().await;
        assert_eq!(
            exits,
            ["node 1 exited unexpectedly (exit status: 7): its disk is dead"]
        );
        node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
        assert_eq!(node.ends_by_itself().await[..1], exits);
        wait_ended(&node).await;
        assert_eq!(node.ends_by_itself().await.len(), 2);
        // An exit is expected if the suite waited for it or killed the process.
        let node = node_in(directory.path(), &["sh", "-c", "exec sleep 100"]);
        for waited_for in [true, false] {
            node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
            node.signal(Signal::KILL).await.unwrap();
            match waited_for {
                true => drop(node.wait(DEATH_TIMEOUT).await.unwrap()),
                false => drop(wait_ended(&node).await),
            }
        }
        node.start(Path::new("/bin/ls"), &[], &[]).await.unwrap();
        assert_eq!(node.ends_by_itself().await, Vec::<String>::new());
        node.kill().await.unwrap();
    }

    async fn wait_ended(node: &Node) -> Option<ExitStatus> {
        let gone = || async { (!node.runs().await).then_some(()) };
        crate::cluster::wait_for(DEATH_TIMEOUT, gone).await;
        node.ended_by_itself().await
    }
}
