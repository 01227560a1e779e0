//! A node as a process.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::PATIENCE;

/// One node: its files, its addresses, and its process while it runs.
pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) host: String,
    pub(crate) dir: PathBuf,
    /// The program that it runs.
    pub(crate) program: PathBuf,
    /// Set for the process.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    /// What the program runs behind; empty: nothing.
    pub(crate) wrapper: Vec<String>,
    /// What the admin API speaks.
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

    /// Runs a node that is expected to refuse to start; gives its exit code and what it said.
    pub(crate) fn start_and_fail(config: &Path) -> (Option<i32>, String) {
        let mut child = serve(Path::new(env!("CARGO_BIN_EXE_raftgate")), &[], config)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let deadline = Instant::now() + PATIENCE;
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

    /// kill -9, and waits for the process to be gone.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.process.take().unwrap().wait().unwrap();
    }

    /// SIGTERM; gives the exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.exit_code()
    }

    /// Waits until the process has ended after a signal.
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
            // A stopped process does not die of SIGKILL's milder kin; this one always works.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The program, without the settings of whoever runs the tests: variables of this prefix are keys of a node's configuration.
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
