//! Writes the logouts that providers have sent to this node. It runs on every node.
//!
//! Providers do not repeat a logout, so one that finds no quorum waits in the queue until there is one.
//! A stopping node saves the rest for its next process.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftgate_base::clock;
use raftgate_base::task::Task;
use raftgate_model::login::ProviderLogout;
use raftgate_model::{Command, CommandBody, Name, Revision, StatusChanges};
use raftgate_observe::Metrics;
use raftgate_raft::Node;
use raftgate_table::Live;
use raftgate_table::policy::QueuedLogout;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::saved;

/// The minimum time between two writes of one node.
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for the last writes of a stopping node, which saves the rest.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The receiving end of the queue. It outlives the writer, because the proxy does during a restart.
pub type Queued = Arc<Mutex<mpsc::Receiver<QueuedLogout>>>;

/// The writer of one node's logouts.
#[derive(Debug)]
pub struct Writer {
    /// The node that proposes them.
    pub node: Node,
    /// The table, whose policies must still accept them.
    pub live: Arc<Live>,
    /// The record of failed logouts.
    pub metrics: Metrics,
    /// The file in which logouts wait for the next process.
    pub file: PathBuf,
}

impl Writer {
    /// Returns the task that writes the saved logouts, and then those of `queue` in order.
    pub fn task(self, queue: Queued) -> Task {
        Task::flushing("logouts", |stop| self.run(queue, stop))
    }

    async fn run(self, queue: Queued, stop: CancellationToken) {
        let mut queue = queue.lock().await;
        let saved = saved::read(&self.file).unwrap_or_default();
        // No provider waits for the confirmation of a saved logout.
        let mut waiting = VecDeque::from_iter(
            saved
                .into_iter()
                .map(|logout| (logout, oneshot::channel().0)),
        );
        stop.run_until_cancelled(self.follow(&mut waiting, &mut queue))
            .await;
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        let _ = timeout(STOP_TIMEOUT, self.write_all(&mut waiting, Duration::ZERO)).await;
        saved::replace(
            &self.file,
            waiting.into_iter().map(|(logout, _)| logout).collect(),
        )
        .await;
    }

    async fn follow(
        &self,
        waiting: &mut VecDeque<QueuedLogout>,
        queue: &mut mpsc::Receiver<QueuedLogout>,
    ) {
        if !waiting.is_empty() {
            self.write_all(waiting, PAUSE).await;
            saved::replace::<ProviderLogout>(&self.file, Vec::new()).await;
        }
        while let Some(next) = queue.recv().await {
            waiting.push_back(next);
            self.write_all(waiting, PAUSE).await;
        }
    }

    /// Removes each logout only once it is written, so that a cancelled call loses none.
    async fn write_all(&self, waiting: &mut VecDeque<QueuedLogout>, pause: Duration) {
        while let Some((logout, _)) = waiting.front() {
            let Err(cause) = write(&self.node, logout).await else {
                // The provider may have stopped waiting.
                let _ = waiting.pop_front().map(|(_, confirm)| confirm.send(()));
                sleep(pause).await;
                continue;
            };
            if let Some(policy) = logout
                .policy()
                .filter(|policy| accepts_logouts(&self.live, policy))
            {
                let problem =
                    "a provider's logout waits for a quorum, so its sessions have not ended yet";
                self.metrics.note_login_failure(&policy, problem, &cause);
            } else if self.live.load().revision > Revision::ZERO {
                // A starting node has no table yet, and so cannot know that the policy is gone.
                waiting.pop_front();
                continue;
            }
            sleep(RETRY_INTERVAL).await;
        }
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
