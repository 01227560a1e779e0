//! Writes the logouts that providers have sent to this node. It runs on every node.
//!
//! Providers do not repeat a logout, so one that finds no quorum waits in the queue until there is one.

use std::time::Duration;

use raftgate_base::clock;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::model::login::ProviderLogout;
use crate::model::{Command, CommandBody, StatusChanges};
use crate::observe::Metrics;
use crate::policy::QueuedLogout;
use crate::raft::Node;

/// The minimum time between two writes of one node.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the logouts of `queue` in order, until it is closed.
pub async fn write_all(node: Node, mut queue: mpsc::Receiver<QueuedLogout>, metrics: Metrics) {
    while let Some((logout, confirm)) = queue.recv().await {
        while let Err(cause) = write(&node, &logout).await {
            let problem =
                "a provider's logout waits for a quorum, so its sessions have not ended yet";
            metrics.note_login_failure(&logout.policy, problem, &cause);
            sleep(RETRY_INTERVAL).await;
        }
        // The provider may have stopped waiting.
        let _ = confirm.send(());
        sleep(PAUSE).await;
    }
}

/// Writes a logout unless it is stored already, and checks that it is.
async fn write(node: &Node, logout: &ProviderLogout) -> Result<(), String> {
    let deadline = Instant::now() + WRITE_TIMEOUT;
    let read = async || node.read(deadline).await.map_err(|error| error.to_string());
    let state = read().await?;
    if logout.is_recorded(state.status()) {
        return Ok(());
    }
    let now = clock::now();
    let changes = StatusChanges {
        term: None,
        documents: logout.changes(state.status(), now),
    };
    let command = Command {
        proposed_at: now,
        actor: "provider".to_owned(),
        body: CommandBody::ChangeStatus(changes),
    };
    let outcome = node
        .propose(command, deadline)
        .await
        .map_err(|error| error.to_string())?;
    match logout.is_recorded(read().await?.status()) {
        true => Ok(()),
        false => Err(format!("the write has had no effect: {outcome:?}")),
    }
}
