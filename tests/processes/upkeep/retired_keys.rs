//! Tests that a finished rotation leaves nothing that a retired encryption key could decrypt.

use raftgate_model::acme::AcmeAccount;
use raftgate_model::limits::LEVEL_OF_0_8;
use raftgate_model::{Command, CommandBody, State, StatusChanges, Stored as _, Timestamp};
use raftgate_raft::store::{self, Payload, StoreOptions};
use raftgate_table::acme::{open_copies, secret_location};

use super::*;

fn has_secret_of(keys: &[String], bytes: &[u8]) -> bool {
    let mut markers = keys.iter().map(|key| format!(r#""keyId":"{key}""#));
    markers.any(|marker| memchr::memmem::find(bytes, marker.as_bytes()).is_some())
}

/// Returns the snapshots and log entries of a stopped node that have a secret under one of `keys`.
pub(crate) async fn stored_with(keys: &[String], cluster: &str, data_dir: &Path) -> Vec<String> {
    let mut snapshots = files_below(&data_dir.join("snapshots"));
    snapshots.retain(|file| has_secret_of(keys, &fs::read(file).unwrap()));
    let mut found = Vec::from_iter(snapshots.iter().map(|file| file.display().to_string()));
    let mut opened = store::open(StoreOptions {
        dir: data_dir.to_owned(),
        node_id: None,
        cluster_name: cluster.to_owned(),
        limit: raftgate_raft::store::LevelLimit::PROGRAM,
        metrics: raftgate_observe::Metrics::new(),
    })
    .unwrap();
    for entry in opened.log.entries().await.unwrap() {
        if matches!(&entry.payload, Payload::Normal(proposal) if has_secret_of(keys, &proposal.0)) {
            found.push(format!("log entry {}", entry.log_id.index));
        }
    }
    opened.closer.close().await;
    found
}

impl Machines {
    fn keys(&self) -> ClusterKeys {
        ClusterKeys::open(&self.0.nodes[0].data_dir(), Default::default()).unwrap()
    }

    /// Restores the first machine from its own backup, with an ACME account added.
    async fn add_acme_account(&mut self) {
        let key = AcmeAccount::key("ca");
        let sealed = self
            .keys()
            .keyring()
            .seal(secret_location(&key), "account", None);
        let account = AcmeAccount {
            credentials: vec![sealed.unwrap()],
            thumbprint: String::new(),
            email: None,
        };
        let file = self.back_up(0).await;
        let mut backup = Backup::read(&file).unwrap();
        backup.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "raftgate".to_owned(),
            body: CommandBody::ChangeStatus(StatusChanges {
                term: None,
                documents: vec![account.put("ca")],
            }),
        });
        store::write_backup(backup.state(), fs::File::create(&file).unwrap()).unwrap();
        let keys = self.export(0).await;
        self.0.nodes[0].kill();
        fs::remove_dir_all(self.0.nodes[0].data_dir()).unwrap();
        self.restore(0, &file, &keys).await.unwrap();
        self.start(0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_backup_snapshot_or_log_has_a_secret_under_a_retired_key() {
    let mut machines = Machines::with_learners(&[]).await;
    machines.add_secret(0, "replaced").await;
    machines.add_acme_account().await;
    machines.admit(0, 1).await;
    machines.add_secret(0, "deleted").await;
    machines.add_secret(0, "replaced").await;
    let deletion = "delete certificate deleted --yes";
    machines.on(0, deletion).await.unwrap();
    let retired = key_ids(&machines.0.nodes[0].data_dir());
    let early = machines.back_up(0).await;
    assert!(has_secret_of(&retired, &fs::read(&early).unwrap()));

    machines.rotate(0).await;
    let late = machines.back_up(1).await;
    let mut found = Vec::new();
    if has_secret_of(&retired, &fs::read(&late).unwrap()) {
        found.push("the backup".to_owned());
    }
    for node in &mut machines.0.nodes[..2] {
        node.kill();
    }
    for node in &machines.0.nodes[..2] {
        found.extend(stored_with(&retired, "raftgate", &node.data_dir()).await);
    }
    assert_eq!(found, [""; 0]);

    let [early, late] = [early, late].map(|file| Backup::read(&file).unwrap().state().clone());
    for entry in early.history() {
        let recorded = late.history_at(entry.revision).unwrap();
        assert_eq!(recorded.digest, entry.digest);
        let past = late.at(entry.revision);
        assert_eq!(past.as_ref().map(State::digest), Some(entry.digest));
    }
    let account = AcmeAccount::read(late.status(), "ca").unwrap();
    let secret = open_copies(
        machines.keys().keyring(),
        &AcmeAccount::key("ca"),
        &account.credentials,
    );
    assert_eq!(**secret.unwrap(), *b"account");

    for index in [0, 1] {
        machines.start(index).await;
    }
    let before_deletion = early.revision().0 - 1;
    for revision in [before_deletion, 1] {
        let command = format!("rollback {revision} --yes --wait");
        machines.on(1, &command).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_is_refused_at_a_level_that_cannot_rewrite_the_history() {
    let mut machines = Machines::empty();
    let mut backup = Backup::empty();
    backup.apply(&Command {
        proposed_at: Timestamp(1),
        actor: "raftgate".to_owned(),
        body: CommandBody::RaiseFeatureLevel(LEVEL_OF_0_8 - 1),
    });
    let file = machines.0.path().join("old.backup");
    store::write_backup(backup.state(), fs::File::create(&file).unwrap()).unwrap();
    // Unlike `create --from`, `restore` keeps the backup's level.
    machines.set_up(0, "create").await.unwrap();
    let node = &machines.0.nodes[0];
    let certificates = machines.0.path().join("tls");
    fs::rename(node.data_dir().join("tls"), &certificates).unwrap();
    fs::remove_dir_all(node.data_dir()).unwrap();
    let config = node.config_file();
    let restore = format!(
        "restore {} --node-id 1 --config {}",
        file.display(),
        config.display()
    );
    raftgate(&restore).await.unwrap();
    fs::rename(certificates, node.data_dir().join("tls")).unwrap();
    machines.start(0).await;
    let raising = format!("cluster raise-feature-level {LEVEL_OF_0_8}");
    assert_refused(machines.on(0, "cluster rotate --yes").await, &raising);
    machines.on(0, &raising).await.unwrap();
    machines.rotate(0).await;
}
