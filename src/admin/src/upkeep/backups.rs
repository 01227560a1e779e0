//! Writes this node's scheduled backups, from its own state.
//!
//! A backup counts only if a quorum has confirmed that state. Without a quorum, the node still saves its
//! state once, because it may be the last survivor.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use raftgate_base::sandbox;
use raftgate_config::BackupConfig;
use raftgate_model::{Revision, Timestamp};
use raftgate_raft::Node;
use raftgate_raft::store::BackupShelf;
use tokio::time::{Instant, sleep, timeout};

use super::{INTERVAL, key_export};
use crate::Shared;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which a due backup waits for a quorum, and for this node to catch up.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
const STALL_TIME: Duration = Duration::from_secs(300);

/// The results of this node's schedule.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) succeeded_at: Option<Timestamp>,
    pub(super) failure: Option<String>,
}

pub(super) async fn run(weak: Weak<Shared>, node: Node) {
    let mut scheduled = None;
    let mut due = Instant::now();
    let mut has_saved_stale = false;
    let mut was_rotating = false;
    let mut is_urgent = false;
    while let Some(shared) = weak.upgrade() {
        let config = shared.admin.settings.get().local.backup.clone();
        if config != scheduled {
            scheduled.clone_from(&config);
            due = Instant::now();
            shared.schedule.send_replace(Outcome::default());
        }
        // Earlier backups have their secrets under the retired key, so one follows each rotation.
        let is_rotating = node.rotation().is_some();
        if std::mem::replace(&mut was_rotating, is_rotating) && !is_rotating {
            due = Instant::now();
            is_urgent = true;
        }
        // The wait for a quorum must not keep the admin API alive.
        drop(shared);
        if let Some(config) =
            config.filter(|_| due <= Instant::now() && node.state().revision() > Revision::ZERO)
        {
            let read = node.read(Instant::now() + RETRY_INTERVAL.min(config.every));
            let is_stale = read.await.is_err();
            let has_waited = due.elapsed() >= QUORUM_TIMEOUT.min(config.every);
            if let Some(shared) = weak
                .upgrade()
                .filter(|_| !is_stale || has_waited && !has_saved_stale)
            {
                let result = back_up(&shared, &node, &config, is_stale, is_urgent).await;
                is_urgent &= is_stale || result.is_err();
                has_saved_stale = is_stale && result.is_ok();
                due = Instant::now()
                    + result.unwrap_or_else(|error| {
                        report(
                            &shared,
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

/// Writes a backup if one is due, and returns the time until the next.
async fn back_up(
    shared: &Shared,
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
        data_dir: shared.data_dir.clone().unwrap_or_default(),
        exported_keys: key_export::exported(shared),
    };
    let applied = node.applied().borrow().clone();
    let mut work = tokio::task::spawn_blocking(move || {
        shelf.update(&applied.state, applied.log_id.map_or(0, |id| id.index))
    });
    let age = loop {
        match timeout(STALL_TIME, &mut work).await {
            Ok(result) => break result??,
            Err(_) => report(shared, config, "a write has been pending for five minutes"),
        }
    };
    if is_stale {
        shared
            .schedule
            .send_modify(|outcome| outcome.failure = None);
        return Ok(Duration::ZERO);
    }
    let succeeded_at = Some(Timestamp::of(std::time::SystemTime::now() - age));
    shared.schedule.send_replace(Outcome {
        succeeded_at,
        failure: None,
    });
    if age.is_zero() {
        crate::handlers::backup::record(shared).await;
    }
    Ok(config.every.saturating_sub(age))
}

fn report(shared: &Shared, config: &BackupConfig, problem: &str) {
    let detail = format!(
        "In {}: {problem}. Fix that, or change `backup.dir` and reload. Older backups are kept.",
        config.dir.display()
    );
    shared
        .schedule
        .send_modify(|outcome| outcome.failure = Some(detail));
}
