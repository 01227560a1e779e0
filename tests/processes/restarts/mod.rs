//! Tests `raftgate restart`.

mod drain;
mod failures;
mod load;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    Backend, Cluster, Node, Traffic, bare, eventually, expect_body, route, wait_for_responses,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_raftgate");
const PACE: Duration = Duration::from_millis(20);

/// A cluster whose later processes, which are not children of the test, end with it too.
struct Site(Cluster);

impl Site {
    /// Starts one node from a path at which a test can install other programs.
    async fn single(rest: &str) -> Site {
        let mut site = Site(Cluster::prepare());
        site.0.prepare_single(
            "restarts",
            &rest
                .replace("HOST", &site.node().host)
                .replace("DIR", site.node().dir.to_str().unwrap()),
        );
        site.0.nodes[0].program = site.node().dir.join("raftgate");
        site.install(None);
        site.0.nodes[0].start();
        site.0.wait_ready(0).await;
        site
    }

    fn node(&self) -> &Node {
        &self.0.nodes[0]
    }

    /// Installs a shell script, or else the real program.
    fn install(&self, script: Option<&str>) {
        let path = &self.node().program;
        let _ = fs::remove_file(path);
        let Some(script) = script else {
            return symlink(PROGRAM, path).unwrap();
        };
        fs::write(path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn edit(&self, old: &str, new: &str) {
        let text = fs::read_to_string(self.node().config_file()).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(self.node().config_file(), text.replacen(old, new, 1)).unwrap();
    }

    async fn add_route(&self, backend: &Backend) {
        self.0.put(0, "/v1/services/s", &backend.service()).await;
        self.0.put(0, "/v1/routes/r", &route("/", "s")).await;
    }

    async fn wait_for_processes(&self, count: usize) -> Vec<Pid> {
        eventually(&format!("{count} processes"), || async {
            Some(processes(self.node())).filter(|all| all.len() == count)
        })
        .await
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.node().log());
        }
        self.0
            .nodes
            .iter()
            .for_each(|node| drop(Ending(node.config_file())));
    }
}

/// Kills the processes that were started with this file, when it is dropped.
pub(crate) struct Ending(pub(crate) std::path::PathBuf);

impl Drop for Ending {
    fn drop(&mut self) {
        while let Some(&pid) = processes_of(&self.0).first() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Returns the processes that were started with the node's file.
fn processes(node: &Node) -> Vec<Pid> {
    processes_of(&node.config_file())
}

fn processes_of(file: &std::path::Path) -> Vec<Pid> {
    let words = format!("serve\0--config\0{}\0", file.display());
    let all = fs::read_dir("/proc").unwrap().flatten();
    let own = all.filter(|entry| {
        fs::read_to_string(entry.path().join("cmdline")).is_ok_and(|line| line.contains(&words))
    });
    own.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        .collect()
}

/// Runs `restart` with the confirmation that the test does not wait for the node's process.
async fn attempt(node: &Node, flags: &str) -> (Option<i32>, String) {
    attempt_unconfirmed(node, &format!("--unsupervised {flags}")).await
}

async fn attempt_unconfirmed(node: &Node, flags: &str) -> (Option<i32>, String) {
    let mut command = tokio::process::Command::from(bare(PROGRAM));
    command
        .args(["restart", "--config"])
        .arg(node.config_file())
        .args(flags.split_whitespace())
        .kill_on_drop(true);
    let output = tokio::time::timeout(2 * crate::harness::WAIT_TIMEOUT, command.output())
        .await
        .unwrap()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

/// Restarts the node, and returns the new process.
pub(crate) async fn restart(node: &Node) -> Pid {
    let (code, text) = attempt(node, "").await;
    assert_eq!(code, Some(0), "{text}");
    text.split(' ')
        .find_map(|word| Pid::from_raw(word.parse().ok()?))
        .unwrap()
}

/// Returns the number of responses, which must all be good.
async fn finish(traffic: impl IntoIterator<Item = Traffic>) -> u64 {
    let mut total = 0;
    for (index, traffic) in traffic.into_iter().enumerate() {
        let (good, failures) = traffic.finish().await;
        assert!(
            good > 0 && failures.is_empty(),
            "client {index}: {failures:?}"
        );
        total += good;
    }
    total
}
