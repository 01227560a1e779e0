//! Writes the logouts that providers have sent to this node. It runs on every node.
//!
//! Providers do not repeat a logout, so one that finds no quorum waits in the queue until there is one.

use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::model::login::ProviderLogout;
use crate::model::{Command, CommandBody, Name, StatusChanges};
use crate::observe::Metrics;
use crate::policy::QueuedLogout;
use crate::raft::Node;
use crate::table::Live;

/// The minimum time between two writes of one node.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the logouts of `queue` in order, until it is closed.
pub async fn write_all(
    node: Node,
    live: Arc<Live>,
    mut queue: mpsc::Receiver<QueuedLogout>,
    metrics: Metrics,
) {
    'queue: while let Some((logout, confirm)) = queue.recv().await {
        while let Err(cause) = write(&node, &logout).await {
            let problem =
                "a provider's logout waits for a quorum, so its sessions have not ended yet";
            let Some(policy) = logout.policy().filter(|it| accepts_logouts(&live, it)) else {
                continue 'queue;
            };
            metrics.note_login_failure(&policy, problem, &cause);
            sleep(RETRY_INTERVAL).await;
        }
        // The provider may have stopped waiting.
        let _ = confirm.send(());
        sleep(PAUSE).await;
    }
}

fn accepts_logouts(live: &Live, policy: &Name) -> bool {
    live.load()
        .login(policy)
        .is_some_and(|it| it.has_back_channel)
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
    let documents = match node.is_ephemeral() {
        true => vec![logout.request()],
        false => logout.changes(state.status(), now),
    };
    let changes = StatusChanges {
        term: None,
        documents,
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
