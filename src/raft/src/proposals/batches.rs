//! Batches proposals on their way to the leader.
//!
//! A Raft round has fixed costs (an append to each follower, a sync on each node, wake-ups), and so
//! does a call to the leader. At most one batch is therefore in flight to a leader. Proposals that
//! arrive in the meantime queue in its [`Lane`] and form the next batch. A proposal that finds the
//! lane free is sent immediately. Batches overlap only while the timing is stretched.
//!
//! After a large batch, the lane waits briefly for its clients to return. Otherwise the first of them
//! would take a whole round for itself.
//!
//! A proposal that is still in the lane has definitely not been proposed. If its deadline passes or
//! the leader changes, it is removed and reported as *not applied*. For this reason, proposals stay
//! in the lane until there is a connection to the leader, which may be down.
//!
//! The leader also uses a lane for itself, to batch its own clients' commands with those of its
//! followers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use raftgate_base::pb::peer as pb;
use raftgate_model::{NodeId, Outcome};
use raftgate_observe::crash_point;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::{COMMAND_BYTES_MAX, ProposalPermits};
use crate::error::{NotAppliedKind, ProposeError, not_applied, unknown};
use crate::membership::bootstrap::HELLO_TIMEOUT;
use crate::membership::leader_transfer::LeaderTransfer;
use crate::node_core::Core;
use crate::peers::large::SMALL_BYTES_MAX;
use crate::peers::wire_outcome::read_propose_result;
use crate::peers::{CallError, Peer, call};
use crate::proposals;
use crate::shared::Shared;

/// The maximum number of commands in one batch.
pub(crate) const BATCH_COUNT_MAX: usize = 1024;
/// The maximum total size of the commands in one batch. A single larger command is sent alone.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The interval at which a pending proposal checks whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The time after which a slow machine begins the next batch. Waiting for whole batches, at the
/// follower and again at the leader, would make a write take up to ten round trips.
const OVERLAP_AFTER: Duration = Duration::from_millis(100);

/// The number of concurrent proposals from which a lane waits for its clients to return.
const GATHER_COUNT_MIN: usize = 6;
/// The longest wait for each of those clients, and for all of them.
const GATHER_TIME: Duration = Duration::from_micros(700);
const GATHER_TIME_MAX: Duration = Duration::from_millis(15);

type ProposalResult = Result<Outcome, ProposeError>;

/// The proposal queues, by leader ID.
#[derive(Debug, Default)]
pub(crate) struct Lanes {
    lanes: Mutex<BTreeMap<NodeId, Arc<Lane>>>,
}

impl Lanes {
    fn lane(&self, leader: NodeId) -> Arc<Lane> {
        Arc::clone(self.lanes.lock().entry(leader).or_default())
    }
}

/// The queue of proposals for one leader.
#[derive(Debug, Default)]
struct Lane {
    queue: Mutex<Queue>,
    gathered: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// The queued proposals, in ascending order of their numbers.
    waiting: VecDeque<Waiting>,
    next_number: u64,
    /// Whether a task is currently sending batches from this queue.
    is_busy: bool,
    /// The length at which that task stops gathering.
    goal: usize,
}

#[derive(Debug)]
struct Waiting {
    number: u64,
    command: Bytes,
    deadline: Instant,
    sender: oneshot::Sender<ProposalResult>,
    _admitted: ProposalPermits,
}

impl Lane {
    /// Queues a proposal. Returns its number, and whether the caller must start the sending task.
    fn push(
        &self,
        command: Bytes,
        deadline: Instant,
        sender: oneshot::Sender<ProposalResult>,
        admitted: ProposalPermits,
    ) -> (u64, bool) {
        let mut queue = self.queue.lock();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.waiting.push_back(Waiting {
            number,
            command,
            deadline,
            sender,
            _admitted: admitted,
        });
        if queue.waiting.len() == queue.goal {
            self.gathered.notify_waiters();
        }
        let start = !queue.is_busy;
        queue.is_busy = true;
        (number, start)
    }

    /// Waits until the queue has most of the clients that it had next to the last batch of `sent` proposals.
    async fn gather(&self, sent: usize) {
        let gathered = self.gathered.notified();
        {
            let mut queue = self.queue.lock();
            let clients = sent + queue.waiting.len();
            queue.goal = clients * 7 / 8;
            if clients < GATHER_COUNT_MIN || queue.waiting.len() >= queue.goal {
                return;
            }
        }
        let _ =
            tokio::time::timeout(GATHER_TIME_MAX.min(GATHER_TIME * sent as u32), gathered).await;
    }

    /// Removes a proposal from the queue. Returns false if it is already part of a batch.
    fn withdraw(&self, number: u64) -> bool {
        let mut queue = self.queue.lock();
        let position = queue
            .waiting
            .binary_search_by_key(&number, |waiting| waiting.number);
        position.is_ok_and(|position| queue.waiting.remove(position).is_some())
    }

    /// Returns true if proposals are queued. Otherwise marks the lane as idle, in which case the
    /// sending task must exit.
    fn has_more(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.is_busy = !queue.waiting.is_empty();
        queue.is_busy
    }

    /// Removes and returns the next batch, which is empty if all queued proposals were abandoned.
    fn take(&self) -> Vec<Waiting> {
        let mut queue = self.queue.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = queue.waiting.front() {
            bytes += next.command.len();
            if batch.len() == BATCH_COUNT_MAX || (bytes > BATCH_BYTES_MAX && !batch.is_empty()) {
                break;
            }
            // Skip proposals whose caller has stopped waiting.
            batch.extend(
                queue
                    .waiting
                    .pop_front()
                    .filter(|waiting| !waiting.sender.is_closed()),
            );
        }
        batch
    }
}

/// A handle to a queued command, used to await its outcome.
pub(crate) struct QueuedCommand {
    leader: NodeId,
    lane: Arc<Lane>,
    number: u64,
    deadline: Instant,
    receiver: oneshot::Receiver<ProposalResult>,
}

fn fail_all(batch: Vec<Waiting>, error: &ProposeError) {
    let results = vec![Err(error.clone()); batch.len()];
    send_results(batch, results);
}

/// Sends each result to its caller, ignoring callers that have stopped waiting.
fn send_results(batch: Vec<Waiting>, results: Vec<ProposalResult>) {
    for (waiting, result) in batch.into_iter().zip(results) {
        let _ = waiting.sender.send(result);
    }
}

/// Queues a command for `leader`, which may be this node.
pub(crate) fn enqueue(
    shared: &Arc<Shared>,
    leader: NodeId,
    command: Bytes,
    deadline: Instant,
) -> Result<QueuedCommand, ProposeError> {
    if deadline <= Instant::now() {
        return Err(not_applied(
            NotAppliedKind::NoLeader,
            "the deadline has passed",
        ));
    }
    if command.len() > COMMAND_BYTES_MAX {
        return Err(ProposeError::TooLarge {
            bytes: command.len(),
            limit: COMMAND_BYTES_MAX,
        });
    }
    let admitted = shared.proposals.admission.admit(command.len())?;
    let lane = shared.proposals.lanes.lane(leader);
    let (sender, receiver) = oneshot::channel();
    let (number, start) = lane.push(command, deadline, sender, admitted);
    if start {
        let core = &shared.core;
        let shared = Arc::clone(shared);
        let lane = Arc::clone(&lane);
        let batches = async move {
            while lane.has_more() {
                if shared.core.timing.stretch().is_none() {
                    let sent = send_next(&shared, leader, &lane).await;
                    lane.gather(sent).await;
                    continue;
                }
                let (sender, lane) = (Arc::clone(&shared), Arc::clone(&lane));
                let batch = shared
                    .core
                    .tasks
                    .spawn(async move { send_next(&sender, leader, &lane).await });
                let _ = tokio::time::timeout(OVERLAP_AFTER, batch).await;
            }
        };
        core.tasks.spawn_on(batches, &core.runtime);
    }
    Ok(QueuedCommand {
        leader,
        lane,
        number,
        deadline,
        receiver,
    })
}

/// Waits for the outcome of a command until its deadline.
pub(crate) async fn outcome(core: &Core, mut ticket: QueuedCommand) -> ProposalResult {
    let leader = ticket.leader;
    let deadline = ticket.deadline;
    loop {
        let next_check = deadline.min(Instant::now() + LEADER_CHECK_INTERVAL);
        if let Ok(result) = tokio::time::timeout_at(next_check, &mut ticket.receiver).await {
            return result.unwrap_or_else(|_| Err(unknown("this node is stopping")));
        }
        let late = Instant::now() >= deadline;
        if (late || core.leader() != Some(leader)) && ticket.lane.withdraw(ticket.number) {
            return Err(not_applied(
                NotAppliedKind::NoLeader,
                format!("leader {leader} is not accepting proposals"),
            ));
        }
        if late {
            return Err(unknown("not committed before the deadline"));
        }
    }
}

/// Sends the next batch and delivers its results. Gives up once the latest deadline in the
/// batch has passed. Returns the number of its proposals.
async fn send_next(shared: &Arc<Shared>, leader: NodeId, lane: &Lane) -> usize {
    let core = &shared.core;
    let connected = match leader == core.node_id() {
        true => None,
        false => Some(core.connected(leader, HELLO_TIMEOUT).await),
    };
    let batch = lane.take();
    let Some(last) = batch.iter().map(|waiting| waiting.deadline).max() else {
        return 0;
    };
    let count = batch.len();
    match connected {
        None => send_here(shared, batch, last).await,
        Some(Ok(peer)) => {
            let results = call_leader(core, leader, &peer, &batch, last).await;
            send_results(batch, results);
        }
        Some(Err(error)) => {
            fail_all(
                batch,
                &not_applied(
                    NotAppliedKind::NoLeader,
                    format!("leader {leader}: {error}"),
                ),
            );
        }
    }
    count
}

/// Submits a batch to this node's own Raft core.
async fn send_here(shared: &Arc<Shared>, batch: Vec<Waiting>, last: Instant) {
    if !shared.transfer.wait_for_end(last).await {
        return fail_all(
            batch,
            &not_applied(
                NotAppliedKind::NoLeader,
                "the leader is transferring leadership",
            ),
        );
    }
    // The batch keeps its admission permits until Raft finishes with it, even if all callers
    // have stopped waiting.
    let own = Arc::clone(shared);
    let write = shared.core.tasks.spawn(async move {
        let commands = batch.iter().map(|waiting| waiting.command.clone());
        let results = proposals::write(&own.core, &own.divergence, commands.collect()).await;
        send_results(batch, results);
    });
    if let Ok(Err(error)) = tokio::time::timeout_at(last, write).await {
        tracing::error!(%error, "a proposal batch ended without results");
    }
}

/// Forwards a batch to the leader and returns exactly one result per proposal.
async fn call_leader(
    core: &Core,
    leader: NodeId,
    peer: &Peer,
    batch: &[Waiting],
    deadline: Instant,
) -> Vec<ProposalResult> {
    let now = Instant::now();
    let proposals = batch.iter().map(|waiting| pb::Proposal {
        command: waiting.command.clone(),
        wait_ms: u64::try_from(waiting.deadline.saturating_duration_since(now).as_millis())
            .unwrap_or(u64::MAX),
    });
    crash_point("forward-begun");
    let request = pb::ProposeRequest {
        header: Some(core.identity.header(leader)),
        proposals: proposals.collect(),
    };
    let limit = deadline.saturating_duration_since(now);
    let called = if request.encoded_len() > SMALL_BYTES_MAX {
        peer.call_large(
            limit,
            |mut client| async move { client.propose(request).await },
        )
        .await
    } else {
        call(limit, peer.bulk().propose(request)).await
    };
    crash_point("forward-answered");
    let error = match called {
        Ok(response) if response.results.len() == batch.len() => {
            return response
                .results
                .into_iter()
                .map(read_propose_result)
                .collect();
        }
        Ok(response) => unknown(format!(
            "leader {leader} returned {} results for {} proposals",
            response.results.len(),
            batch.len()
        )),
        Err(error @ (CallError::NotSent(_) | CallError::Refused(_) | CallError::Removed(_))) => {
            not_applied(
                NotAppliedKind::NoLeader,
                format!("leader {leader}: {error}"),
            )
        }
        Err(error) => unknown(format!("leader {leader}: {error}")),
    };
    vec![Err(error); batch.len()]
}

impl LeaderTransfer {
    /// Waits while this node is transferring leadership, so that the log stops growing and the next
    /// leader can catch up. Returns false if `deadline` passes first.
    async fn wait_for_end(&self, deadline: Instant) -> bool {
        let mut handing_over = self.in_progress.subscribe();
        let over = handing_over.wait_for(|count| *count == 0);
        tokio::time::timeout_at(deadline, over).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proposals::ProposalLimit;

    /// Pushes a command of the given size.
    fn push(lane: &Lane, bytes: usize) -> (u64, bool, oneshot::Receiver<ProposalResult>) {
        let (sender, receiver) = oneshot::channel();
        let admitted = ProposalLimit::new().admit(bytes).unwrap();
        let (number, start) = lane.push(
            Bytes::from(vec![0; bytes]),
            Instant::now(),
            sender,
            admitted,
        );
        (number, start, receiver)
    }

    fn numbers(batch: Vec<Waiting>) -> Vec<u64> {
        batch.into_iter().map(|waiting| waiting.number).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lane_waits_only_for_many_clients_and_only_briefly() {
        use futures_util::FutureExt as _;

        let lane = Lane::default();
        assert!(lane.gather(GATHER_COUNT_MIN - 1).now_or_never().is_some());
        assert!(
            tokio::time::timeout(2 * GATHER_TIME_MAX, lane.gather(1000))
                .await
                .is_ok()
        );
        let mut gathering = std::pin::pin!(lane.gather(8));
        for _ in 0..7 {
            assert!(gathering.as_mut().now_or_never().is_none());
            push(&lane, 10);
        }
        assert!(gathering.now_or_never().is_some());
    }

    #[test]
    fn proposals_that_arrive_during_a_call_share_a_batch() {
        let lane = Lane::default();
        let pushed: Vec<_> = (0..6).map(|_| push(&lane, 10)).collect();
        let starts: Vec<bool> = pushed.iter().map(|(_, start, _)| *start).collect();
        assert_eq!(starts, [true, false, false, false, false, false]);
        assert!(lane.withdraw(3), "nothing was sent yet");
        drop(pushed);
        let (number, _, _receiver) = push(&lane, 10);
        assert_eq!(
            numbers(lane.take()),
            [number],
            "the first proposals were abandoned"
        );
        assert!(!lane.withdraw(number), "a batch has it");
        assert!(!lane.has_more());
        assert!(
            push(&lane, 10).1,
            "the batch is over, the next proposal starts one"
        );
    }

    #[test]
    fn a_batch_is_bounded_by_bytes_and_by_count() {
        let lane = Lane::default();
        let _waiting: Vec<_> = [BATCH_BYTES_MAX - 5, 10, BATCH_BYTES_MAX + 1, 1]
            .map(|bytes| push(&lane, bytes))
            .into();
        assert_eq!(numbers(lane.take()), [0]);
        assert_eq!(numbers(lane.take()), [1]);
        assert_eq!(
            numbers(lane.take()),
            [2],
            "a command larger than a batch is sent alone"
        );
        assert_eq!(numbers(lane.take()), [3]);
        let _many: Vec<_> = (0..=BATCH_COUNT_MAX).map(|_| push(&lane, 1)).collect();
        assert_eq!(numbers(lane.take()).len(), BATCH_COUNT_MAX);
        assert_eq!(numbers(lane.take()).len(), 1);
    }
}
