//! Writes this node's scheduled backups, from its own state, so they need no quorum.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{INTERVAL, key_export};
use crate::Shared;
use crate::config::BackupConfig;
use crate::model::{Revision, Timestamp};
use crate::raft::Node;
use crate::store::BackupShelf;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const STALL_TIME: Duration = Duration::from_secs(300);

/// The results of this node's schedule.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) succeeded_at: Option<Timestamp>,
    pub(super) failure: Option<String>,
}

pub(super) async fn run(shared: Weak<Shared>, node: Node) {
    let mut scheduled = None;
    let mut due = Instant::now();
    while let Some(shared) = shared.upgrade() {
        let config = shared.admin.settings.get().backup.clone();
        if config != scheduled {
            scheduled.clone_from(&config);
            due = Instant::now();
            shared.schedule.send_replace(Outcome::default());
        }
        if let Some(config) =
            config.filter(|_| due <= Instant::now() && node.state().revision() > Revision::ZERO)
        {
            let pause = back_up(&shared, &node, &config)
                .await
                .unwrap_or_else(|error| {
                    report(&shared, &config, &error.to_string());
                    RETRY_INTERVAL.min(config.every)
                });
            due = Instant::now() + pause;
        }
        drop(shared);
        sleep(INTERVAL).await;
    }
}

/// Writes a backup if one is due, and returns the time until the next.
async fn back_up(shared: &Shared, node: &Node, config: &BackupConfig) -> io::Result<Duration> {
    if node.status().diverged.is_some() {
        return Err(io::Error::other(
            "this node's data differs from the others'",
        ));
    }
    let shelf = BackupShelf {
        config: config.clone(),
        cluster: node.cluster_id().unwrap_or_default().to_string(),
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
