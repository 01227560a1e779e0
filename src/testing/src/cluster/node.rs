//! Runs a node as a child process.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use reqwest::{Client, StatusCode};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::Deadline;

/// A node with its files, its addresses and, while it runs, its process.
#[derive(Debug)]
pub struct Node {
    /// The number in its address, which is also a founder's node ID.
    pub id: usize,
    /// The address of all its ports.
    pub host: String,
    /// The directory of its configuration, log and data.
    pub dir: PathBuf,
    /// The path of the executable.
    pub program: PathBuf,
    /// The environment variables for the process.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// A command that wraps the executable, such as `unshare`. Empty if there is no wrapper.
    pub wrapper: Vec<String>,
    /// The URL scheme of the admin API.
    pub scheme: &'static str,
    /// Whether the process samples every request and keeps its priorities; see `raftgate_base::testing`.
    pub is_under_test: bool,
    process: Option<Child>,
}

impl Node {
    /// Describes a node whose configuration the caller writes.
    pub fn new(program: PathBuf, id: usize, host: String, dir: PathBuf) -> Node {
        Node {
            id,
            host,
            dir,
            program,
            environment: Vec::new(),
            wrapper: Vec::new(),
            scheme: "http",
            is_under_test: false,
            process: None,
        }
    }

    /// Returns a URL of the admin API.
    pub fn admin(&self, path: &str) -> String {
        format!("{}://{}:9081{path}", self.scheme, self.host)
    }

    /// Returns a URL of the listener.
    pub fn proxy(&self, path: &str) -> String {
        format!("http://{}:8081{path}", self.host)
    }

    /// Returns the path of the configuration.
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    /// Returns the path of the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the command that runs the node and appends to its log.
    pub fn command(&self) -> Command {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))
            .unwrap();
        let environment = self.environment.iter().map(|(name, value)| (name, value));
        let mut command = serve(&self.program, &self.wrapper, &self.config_file());
        command.envs(self.is_under_test.then_some(("TESTING_RAFTGATE", "1")));
        command.envs(environment).stdout(Stdio::null()).stderr(log);
        command
    }

    /// Starts the process, without waiting for it.
    pub fn start(&mut self) {
        self.process = Some(self.command().spawn().unwrap());
    }

    /// Runs a node that is expected to fail at startup, and returns its exit code and stderr.
    pub fn start_and_fail(program: &Path, config: &Path) -> (Option<i32>, String) {
        let dir = tempfile::tempdir().unwrap();
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let mut command = serve(program, &[], config);
        let mut node = Node::new(program.into(), 0, String::new(), dir.path().into());
        let process = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let process = node.process.insert(process);
        let deadline = Deadline::default();
        while process.try_wait().unwrap().is_none() {
            deadline.pause_thread("the node started although it should have refused");
        }
        (node.exit_code(), node.log())
    }

    /// Waits until the node's control plane can serve linearizable reads.
    pub async fn wait_ready(&self, client: &Client) {
        let deadline = Deadline::default();
        loop {
            let reasons = match client.get(self.admin("/readyz/control")).send().await {
                Ok(response) if response.status() == StatusCode::OK => return,
                Ok(response) => response.text().await.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            let failure = std::fmt::from_fn(|f| {
                write!(
                    f,
                    "node {} is not ready: {reasons}; its log:\n{}",
                    self.id,
                    self.log()
                )
            });
            deadline.pause(failure).await;
        }
    }

    /// Returns the ID of the running process.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the node runs").id()
    }

    /// Sends a signal to the running process.
    pub fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().expect("the node runs");
        kill_process(Pid::from_child(process), signal).unwrap();
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.process.take().unwrap().wait().unwrap();
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.exit_code()
    }

    /// Waits for the process to exit, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.process.take().unwrap().wait().unwrap().code()
    }

    /// Returns the log of all its runs.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Use SIGKILL, because a paused process does not handle other signals.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Builds a command without the caller's `RAFTGATE_*` variables, which would override the node's
/// configuration.
pub fn bare(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    let own = std::env::vars_os()
        .map(|(name, _)| name)
        .filter(|name| name.to_string_lossy().starts_with("RAFTGATE_"));
    own.for_each(|name| {
        command.env_remove(name);
    });
    command
}

fn serve(program: &Path, wrapper: &[String], config: &Path) -> Command {
    let words: Vec<&Path> = wrapper.iter().map(Path::new).chain([program]).collect();
    let mut command = bare(words[0]);
    command
        .args(&words[1..])
        .args(["serve", "--config"])
        .arg(config)
        .stdin(Stdio::null());
    command
}
