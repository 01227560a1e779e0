//! Runs a node as a child process.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::WAIT_TIMEOUT;

/// A node with its files, its addresses and, while it runs, its process.
pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) host: String,
    pub(crate) dir: PathBuf,
    /// The path of the executable.
    pub(crate) program: PathBuf,
    /// The environment variables for the process.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    /// A command that wraps the executable, such as `unshare`. Empty if there is no wrapper.
    pub(crate) wrapper: Vec<String>,
    /// The URL scheme of the admin API.
    pub(crate) scheme: &'static str,
    process: Option<Child>,
}

impl Node {
    pub(crate) fn new(id: usize, host: String, dir: PathBuf, scheme: &'static str) -> Node {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_raftgate"));
        Node {
            id,
            host,
            dir,
            program,
            environment: Vec::new(),
            wrapper: Vec::new(),
            scheme,
            process: None,
        }
    }

    pub(crate) fn admin(&self, path: &str) -> String {
        format!("{}://{}:9081{path}", self.scheme, self.host)
    }

    pub(crate) fn proxy(&self, path: &str) -> String {
        format!("http://{}:8081{path}", self.host)
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub(crate) fn start(&mut self) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))
            .unwrap();
        let environment = self.environment.iter().map(|(name, value)| (name, value));
        let child = serve(&self.program, &self.wrapper, &self.config_file())
            .envs(environment)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        self.process = Some(child);
    }

    /// Runs a node that is expected to fail at startup, and returns its exit code and stderr.
    pub(crate) fn start_and_fail(config: &Path) -> (Option<i32>, String) {
        let mut child = serve(Path::new(env!("CARGO_BIN_EXE_raftgate")), &[], config)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let status = loop {
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            if Instant::now() > deadline {
                child.kill().unwrap();
                child.wait().unwrap();
                panic!("the node started although it should have refused");
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        let mut text = String::new();
        child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut text)
            .unwrap();
        (status.code(), text)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().expect("the node runs").id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().expect("the node runs");
        kill_process(Pid::from_child(process), signal).unwrap();
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.process.take().unwrap().wait().unwrap();
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.exit_code()
    }

    /// Waits for the process to exit, and returns its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.process.take().unwrap().wait().unwrap().code()
    }

    pub(crate) fn log(&self) -> String {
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
pub(crate) fn bare(program: impl AsRef<Path>) -> Command {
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
