//! Tests clusters that were set up with `cluster create` and `join`.

mod accounts;
mod addresses;
mod backups;
mod invitations;
mod losses;
mod members;
mod renewal;
pub(crate) mod retired_keys;
mod rotation;
mod sequences;
mod slow_links;
mod theft;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use raftgate_identity::secrets::ClusterKeys;
use raftgate_identity::secrets::rotation::unreadable;
use raftgate_raft::store::Backup;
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

/// Returns the IDs of the encryption keys in a data directory, starting with the one that seals.
fn key_ids(data_dir: &Path) -> Vec<String> {
    let keys = ClusterKeys::open(data_dir, Default::default()).unwrap();
    let sealing = keys.keyring().sealing_id();
    let mut ids = Vec::from_iter(keys.keyring().key_ids());
    ids.sort_by_key(|id| Some(id) != sealing.as_ref());
    ids
}

/// Five machines, which begin with empty directories.
struct Machines(Cluster);

impl Machines {
    fn empty() -> Machines {
        let mut cluster = Cluster::prepare();
        cluster.prepare_joining(0);
        cluster.prepare_joining(0);
        cluster
            .nodes
            .iter()
            .for_each(|node| fs::remove_file(node.config_file()).unwrap());
        Machines(cluster)
    }

    /// Starts the first node, and returns its invitation too.
    async fn create() -> (Machines, String) {
        let mut machines = Machines::empty();
        let invitation = invitation_in(&machines.set_up(0, "create").await.unwrap());
        machines.start(0).await;
        (machines, invitation)
    }

    /// Starts a voter, and learners that it does not promote.
    async fn with_learners(indexes: &[usize]) -> Machines {
        let (mut machines, _) = Machines::create().await;
        machines.on(0, "cluster voters manual").await.unwrap();
        for &index in indexes {
            machines.admit(0, index).await;
        }
        machines
    }

    /// Lets the member `inviter` invite the machine `index`, and starts that.
    async fn admit(&mut self, inviter: usize, index: usize) {
        let invitation = invitation_in(&self.on(inviter, "cluster invite").await.unwrap());
        self.join(index, &invitation).await.unwrap();
        self.start(index).await;
    }

    /// Waits until a new cluster has created its key, or a new member has received it.
    async fn wait_key(&self, index: usize) {
        let data_dir = self.0.nodes[index].data_dir();
        raftgate_testing::wait::until("a key", || {
            ClusterKeys::open(&data_dir, Default::default())
                .unwrap()
                .keyring()
                .can_seal()
        })
        .await;
    }

    /// Writes a resource with a secret.
    async fn add_secret(&self, index: usize, name: &str) {
        self.wait_key(index).await;
        let spec = crate::secrets::new_certificate(&format!("{name}.test")).spec;
        self.apply(index, "Certificate", name, spec).await;
    }

    async fn rotate(&self, index: usize) {
        for command in ["cluster rotate --yes", "cluster rotate --finish --yes"] {
            self.on(index, command).await.unwrap();
        }
    }

    /// Takes a backup, and returns its file.
    async fn back_up(&self, index: usize) -> PathBuf {
        let file = self.0.path().join(format!("{}.backup", fastrand::u64(..)));
        self.on(index, &format!("backup {}", file.display()))
            .await
            .unwrap();
        file
    }

    /// Exports the keys, and returns their file.
    async fn export(&self, index: usize) -> PathBuf {
        self.wait_key(index).await;
        let file = self.0.path().join(format!("{}.key", fastrand::u64(..)));
        let data_dir = self.0.nodes[index].data_dir();
        let command = format!(
            "secrets export {} --data-dir {}",
            file.display(),
            data_dir.display()
        );
        raftgate(&command).await.unwrap();
        file
    }

    async fn restore(&self, index: usize, backup: &Path, keys: &Path) -> Said {
        let command = format!(
            "create --from {} --key-file {}",
            backup.display(),
            keys.display()
        );
        self.set_up(index, &command).await
    }

    /// Gives a stopped machine the address `number` of the subnet.
    fn renumber(&mut self, index: usize, number: usize) {
        let new = self.0.host(number);
        let old = std::mem::replace(&mut self.0.nodes[index].host, new.clone());
        self.edit(
            index,
            &format!("address = \"{old}:"),
            &format!("address = \"{new}:"),
        );
        self.edit(
            index,
            &format!("advertise = \"{old}:"),
            &format!("advertise = \"{new}:"),
        );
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
        self.on(index, &format!("apply --wait -f {}", file.display()))
            .await
            .unwrap();
    }
}
