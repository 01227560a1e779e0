//! Tasks that detect when the Raft core exits, and that stop the core after a removal or a storage
//! failure.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::node_core::Raft;
use super::shared::Shared;

/// The time limit for each step of a shutdown.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports an unexpected exit of the Raft core, such as a panic, as a storage failure.
///
/// Otherwise the node would look healthy but never receive another update. For users, the effect is
/// the same as a storage failure.
pub(super) async fn watch_core(shared: Arc<Shared>, raft: Raft, failure: crate::store::Failure) {
    let core = &shared.core;
    let mut metrics = raft.metrics();
    let mut server = raft.server_metrics();
    let ended = async {
        // Only the full metrics have the reason, but they change several times for each write.
        while server.borrow_and_update().state != ServerState::Shutdown {
            if server.changed().await.is_err() {
                break;
            }
        }
        loop {
            if let Err(error) = &metrics.borrow_and_update().running_state {
                return error.to_string();
            }
            if metrics.changed().await.is_err() {
                return "its metrics channel was closed".to_owned();
            }
        }
    };
    if let Some(reason) = core.stopping.run_until_cancelled(ended).await
        && !core.stopping.is_cancelled()
        && core.removed.borrow().is_none()
    {
        failure.set(&format!("raft core ended: {reason}"));
    }
}

/// Stops the Raft core, with a timeout because a stuck disk can block it.
pub(super) async fn stop_core(raft: &Raft) {
    match tokio::time::timeout(STOP_TIMEOUT, raft.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "raft core did not shut down cleanly"),
        Err(_) => tracing::warn!("raft core is still running"),
    }
}

pub(super) async fn stop_raft_on_removal(shared: Arc<Shared>) {
    let core = &shared.core;
    let mut removed = core.removed.subscribe();
    let Some(Ok(_)) = core
        .stopping
        .run_until_cancelled(removed.wait_for(Option::is_some))
        .await
    else {
        return;
    };
    core.metrics.raft_is_leader.set(0);
    if let Some(raft) = core.raft() {
        stop_core(&raft).await;
    }
}

pub(super) async fn stop_raft_on_storage_failure(shared: Arc<Shared>) {
    let core = &shared.core;
    let mut failed = core.storage_failed.clone();
    let failure = async {
        let reason = failed.wait_for(Option::is_some).await.ok()?;
        reason.clone()
    };
    let Some(Some(reason)) = core.stopping.run_until_cancelled(failure).await else {
        return;
    };
    tracing::error!(
        reason,
        "storage failed, so Raft is stopping permanently in this process"
    );
    core.metrics.storage_failed.set(1);
    core.metrics.raft_is_leader.set(0);
    if let Some(raft) = core.raft() {
        stop_core(&raft).await;
    }
}
