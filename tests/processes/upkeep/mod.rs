//! Tests clusters that were set up with `cluster create` and `join`.

mod backups;
mod invitations;
mod members;
mod renewal;
mod rotation;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;

use crate::harness::{Backend, Cluster, Deadline, PROGRAM, bare, eventually};

/// A command's output, as an error if it has failed.
type Said = Result<String, String>;

async fn raftgate(words: &str) -> Said {
    let mut command = tokio::process::Command::from(bare(PROGRAM));
    command
        .args(words.split(' '))
        .env(raftgate_base::testing::VARIABLE, "1")
        .stdin(Stdio::null());
    let output = command.output().await.unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text + str::from_utf8(&output.stderr).unwrap())
    }
}

#[track_caller]
fn assert_refused(said: Said, words: &str) {
    assert!(
        said.as_ref().is_err_and(|text| text.contains(words)),
        "expected {words:?}: {said:?}"
    );
}

fn invitation_in(text: &str) -> String {
    text.split_whitespace()
        .find(|word| word.starts_with("rgi_"))
        .unwrap()
        .to_owned()
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Five machines, which begin with empty directories.
struct Machines(Cluster);

impl Machines {
    /// Starts the first node, and returns its invitation too.
    async fn create() -> (Machines, String) {
        let mut cluster = Cluster::prepare();
        cluster.prepare_joining(0);
        cluster.prepare_joining(0);
        cluster
            .nodes
            .iter()
            .for_each(|node| fs::remove_file(node.config_file()).unwrap());
        let mut machines = Machines(cluster);
        let invitation = invitation_in(&machines.set_up(0, "create").await.unwrap());
        machines.start(0).await;
        (machines, invitation)
    }

    /// Lets two nodes join at the same moment.
    async fn three() -> Machines {
        let (mut machines, invitation) = Machines::create().await;
        let (second, third) =
            tokio::join!(machines.join(1, &invitation), machines.join(2, &invitation));
        second.and(third).unwrap();
        machines.start(1).await;
        machines.start(2).await;
        machines
    }

    async fn set_up(&self, index: usize, command: &str) -> Said {
        let host = &self.0.nodes[index].host;
        raftgate(&format!(
            "cluster {command} --host {host} --address {host}:8081 --dir {}",
            self.0.nodes[index].dir.display()
        ))
        .await
    }

    async fn join(&self, index: usize, invitation: &str) -> Said {
        self.set_up(index, &format!("join {invitation}")).await
    }

    async fn invite(&self, flags: &str) -> String {
        invitation_in(
            &self
                .on(0, format!("cluster invite {flags}").trim())
                .await
                .unwrap(),
        )
    }

    async fn start(&mut self, index: usize) {
        self.0.nodes[index].start();
        self.wait_for(index, "cluster invite --list", |_| {
            self.tls(index, "ca-key.pem").exists()
        })
        .await;
    }

    fn tls(&self, index: usize, name: &str) -> PathBuf {
        self.0.nodes[index].data_dir().join("tls").join(name)
    }

    fn edit(&self, index: usize, old: &str, new: &str) {
        let file = self.0.nodes[index].config_file();
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
    }

    async fn on(&self, index: usize, command: &str) -> Said {
        raftgate(&format!(
            "{command} --timeout 15s --node-config {}",
            self.0.nodes[index].config_file().display()
        ))
        .await
    }

    async fn wait_for(
        &self,
        index: usize,
        command: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> String {
        let deadline = Deadline::default();
        loop {
            match self.on(index, command).await {
                Ok(text) if is_wanted(&text) => return text,
                said => {
                    deadline
                        .pause(format!(
                            "{command}: {said:?}\n{}",
                            self.0.nodes[index].log()
                        ))
                        .await
                }
            }
        }
    }

    async fn view(&self, index: usize) -> Value {
        serde_json::from_str(
            &self
                .wait_for(index, "cluster status -o json", |_| true)
                .await,
        )
        .unwrap()
    }

    /// Waits until the members are voters on exactly these machines.
    async fn wait_voters(&self, indexes: &[usize]) {
        self.wait_for(indexes[0], "cluster status", |text| {
            let is_listed =
                |index: usize| text.contains(&format!("{}:7081", self.0.nodes[index].host));
            !text.contains("learner")
                && !text.contains("in progress")
                && (0..5).all(|index| is_listed(index) == indexes.contains(&index))
        })
        .await;
    }

    async fn add_route(&self, index: usize, backend: &Backend) {
        let address = backend.service()["endpoints"][0]["address"].clone();
        self.on(
            index,
            &format!("route set shop --to {}", address.as_str().unwrap()),
        )
        .await
        .unwrap();
    }

    async fn wait_served(&self, index: usize) {
        eventually("the route is served", || async {
            self.0
                .client
                .get(self.0.nodes[index].proxy("/"))
                .send()
                .await
                .ok()?
                .error_for_status()
                .ok()
        })
        .await;
    }

    async fn apply(&self, index: usize, kind: &str, name: &str, spec: Value) {
        let file = self.0.path().join("resource.json");
        fs::write(
            &file,
            serde_json::json!({"kind": kind, "name": name, "spec": spec}).to_string(),
        )
        .unwrap();
        self.on(index, &format!("apply -f {}", file.display()))
            .await
            .unwrap();
    }
}
