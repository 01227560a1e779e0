//! Writes this node's scheduled backups from its own state, and records the time of every backup.
//!
//! A backup counts only if a quorum has confirmed that state. Without a quorum, the node still saves its
//! state once, because it may be the last survivor.
//!
//! A scheduled backup loses its secrets unless the encryption key was exported. `secrets export` needs
//! no running node, so that command leaves a mark in the data directory.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use raftgate_base::{clock, sandbox};
use raftgate_config::{BackupConfig, Settings};
use raftgate_identity::secrets::exports;
use raftgate_model::upkeep::KeyExport;
use raftgate_model::{Revision, Stored, Timestamp};
use raftgate_raft::store::BackupShelf;
use raftgate_raft::{Cluster, Node};
use raftgate_table::Live;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the end of a backup waits until its time is stored.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a due backup waits for a quorum, and for this node to catch up.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
const STALL_TIME: Duration = Duration::from_secs(300);

/// The results of this node's schedule.
#[derive(Debug, Default)]
struct ScheduleResults {
    succeeded_at: Option<Timestamp>,
    failure: Option<String>,
}

/// The status document with the time of the last backup, which thus survives restarts.
#[derive(Debug, Serialize, Deserialize)]
struct LastBackup {
    at: Timestamp,
}

impl Stored for LastBackup {
    const PREFIX: &'static str = "transient/last-backup";
}

/// The backups of one node.
pub struct Backups {
    cluster: Arc<dyn Cluster>,
    live: Arc<Live>,
    settings: Settings,
    data_dir: Option<PathBuf>,
    schedule: watch::Sender<ScheduleResults>,
    /// The time at which this node last completed a backup.
    last_sent: watch::Sender<Option<Timestamp>>,
}

/// Writes the scheduled backups until `Backups` is dropped.
pub async fn run(weak: Weak<Backups>, node: Node) {
    let mut scheduled = None;
    let mut due = Instant::now();
    let mut has_saved_stale = false;
    let mut was_rotating = false;
    let mut is_urgent = false;
    while let Some(backups) = weak.upgrade() {
        let config = backups.settings.get().local.backup.clone();
        if config != scheduled {
            scheduled.clone_from(&config);
            due = Instant::now();
            backups.schedule.send_replace(ScheduleResults::default());
        }
        // Earlier backups have their secrets under the retired key, so one follows each rotation.
        let is_rotating = node.rotation().is_some();
        if std::mem::replace(&mut was_rotating, is_rotating) && !is_rotating {
            due = Instant::now();
            is_urgent = true;
        }
        // The wait for a quorum must not keep `Backups` alive, whose drop ends this task.
        drop(backups);
        if let Some(config) =
            config.filter(|_| due <= Instant::now() && node.state().revision() > Revision::ZERO)
        {
            let read = node.read(Instant::now() + RETRY_INTERVAL.min(config.every));
            let is_stale = read.await.is_err();
            let has_waited = due.elapsed() >= QUORUM_TIMEOUT.min(config.every);
            if let Some(backups) = weak
                .upgrade()
                .filter(|_| !is_stale || has_waited && !has_saved_stale)
            {
                let result = backups.back_up(&node, &config, is_stale, is_urgent).await;
                is_urgent &= is_stale || result.is_err();
                has_saved_stale = is_stale && result.is_ok();
                due = Instant::now()
                    + result.unwrap_or_else(|error| {
                        backups.report(
                            &config,
                            &format!("{error}{}", sandbox::write_advice(&error)),
                        );
                        RETRY_INTERVAL.min(config.every)
                    });
            }
        }
        sleep(INTERVAL).await;
    }
}

impl Backups {
    /// Creates the state of a node that has made no backup yet.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        live: Arc<Live>,
        settings: Settings,
        data_dir: Option<PathBuf>,
    ) -> Backups {
        Backups {
            cluster,
            live,
            settings,
            data_dir,
            schedule: watch::Sender::default(),
            last_sent: watch::Sender::default(),
        }
    }

    /// Returns the time of this node's last scheduled backup.
    pub fn last_scheduled(&self) -> Option<Timestamp> {
        self.schedule.borrow().succeeded_at
    }

    /// Returns the reason why this node's scheduled backups fail.
    pub fn failure(&self) -> Option<String> {
        self.schedule.borrow().failure.clone()
    }

    /// Returns the time at which a member last sent a complete backup.
    pub fn last(&self) -> Option<Timestamp> {
        let stored = LastBackup::read(self.cluster.state().status(), "");
        stored
            .map(|backup| backup.at)
            // A clock that has since been corrected may have written it.
            .filter(|at| *at < clock::now().plus_millis(60_000))
            .max(*self.last_sent.borrow())
    }

    /// Records a complete backup on this node and, if this node can write, in the cluster.
    pub async fn record(&self) {
        let at = clock::now();
        self.last_sent.send_replace(Some(at));
        let cluster = &self.cluster;
        if cluster.is_ephemeral() || !cluster.status().quorum {
            return;
        }
        if let Err(error) = self
            .cluster
            .write_own(vec![LastBackup { at }.put("")], RECORD_TIMEOUT)
            .await
        {
            tracing::warn!(%error, "other members may not learn the time of this backup");
        }
    }

    /// Writes a backup if one is due, and returns the time until the next.
    async fn back_up(
        &self,
        node: &Node,
        config: &BackupConfig,
        is_stale: bool,
        is_urgent: bool,
    ) -> io::Result<Duration> {
        if node.status().diverged.is_some() {
            return Err(io::Error::other(
                "this node's data differs from the others'",
            ));
        }
        let shelf = BackupShelf {
            config: BackupConfig {
                every: if is_urgent && !is_stale {
                    Duration::ZERO
                } else {
                    config.every
                },
                ..config.clone()
            },
            cluster: node.cluster_id().unwrap_or_default().to_string(),
            node: node.node_id(),
            is_stale,
            data_dir: self.data_dir.clone().unwrap_or_default(),
            exported_keys: self.exported_keys(),
        };
        let applied = node.applied().borrow().clone();
        let mut work = tokio::task::spawn_blocking(move || {
            shelf.update(&applied.state, applied.log_id.map_or(0, |id| id.index))
        });
        let age = loop {
            match timeout(STALL_TIME, &mut work).await {
                Ok(result) => break result??,
                Err(_) => self.report(config, "a write has been pending for five minutes"),
            }
        };
        if is_stale {
            self.schedule.send_modify(|outcome| outcome.failure = None);
            return Ok(Duration::ZERO);
        }
        let succeeded_at = Some(Timestamp::of(std::time::SystemTime::now() - age));
        self.schedule.send_replace(ScheduleResults {
            succeeded_at,
            failure: None,
        });
        if age.is_zero() {
            self.record().await;
        }
        Ok(config.every.saturating_sub(age))
    }

    fn report(&self, config: &BackupConfig, problem: &str) {
        let detail = format!(
            "In {}: {problem}. Fix that, or change `backup.dir` and reload. Older backups are \
             kept.",
            config.dir.display()
        );
        self.schedule
            .send_modify(|outcome| outcome.failure = Some(detail));
    }

    /// Returns the IDs of the keys that exist outside the data directories.
    fn exported_keys(&self) -> Vec<String> {
        let state = self.cluster.state();
        let done = KeyExport::all(state.status()).filter(|(_, export)| *export == KeyExport::Done);
        done.map(|(id, _)| id.to_owned())
            .chain(self.live.keyring().file_ids())
            .collect()
    }

    /// Returns the ID of the current key, if this node's backups need its export.
    fn unexported_key(&self) -> Option<String> {
        self.settings.get().local.backup.as_ref()?;
        let key = self.live.keyring().sealing_id()?;
        (!self.exported_keys().contains(&key)).then_some(key)
    }

    /// Returns the notice that asks for the export of the key, unless it was dismissed.
    pub fn export_notice(&self) -> Option<String> {
        let key = self
            .unexported_key()
            .filter(|key| KeyExport::read(self.cluster.state().status(), key).is_none())?;
        Some(format!(
            "The secrets in backups need the key {key}. On node {}, run `raftgate secrets export \
             --data-dir {} FILE`, and keep the file on another machine. `raftgate dismiss \
             key-export` ends this notice.",
            self.cluster.node()?.node_id(),
            self.data_dir.as_ref()?.display()
        ))
    }

    /// Returns the documents for the exports that the cluster does not know yet.
    pub async fn unrecorded_exports(&self) -> Vec<(String, Option<Bytes>)> {
        let Some(dir) = self.unexported_key().and(self.data_dir.clone()) else {
            return Vec::new();
        };
        let marked = tokio::task::spawn_blocking(move || exports::read(&dir))
            .await
            .unwrap_or_default();
        let known = self.exported_keys();
        marked
            .iter()
            .filter(|id| !known.contains(id))
            .map(|id| KeyExport::Done.put(id))
            .collect()
    }
}
