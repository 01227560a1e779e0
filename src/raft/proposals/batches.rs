//! Batches proposals on their way to the leader.
//!
//! A Raft round has fixed costs (an append to each follower, a sync on each node, wake-ups), and so has a call to the leader. At
//! most one batch is therefore in flight to a leader. Proposals that arrive in the meantime queue in its [`Lane`] and form the
//! next batch. A proposal that finds the lane free is sent immediately.
//!
//! A proposal that is still in the lane has certainly not been proposed. If its deadline passes or the leader changes, it is
//! removed and reported as *not applied*. For this reason proposals stay in the lane until there is a connection to the leader,
//! which may be down.
//!
//! The leader uses a lane for itself too: it batches its own clients' commands with those of its followers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Admitted, COMMAND_BYTES_MAX};
use crate::model::{NodeId, Outcome};
use crate::observe::crash_point;
use crate::pb::peer as pb;
use crate::raft::error::{NotAppliedKind, ProposeError, not_applied, unknown};
use crate::raft::membership::bootstrap::HELLO_TIMEOUT;
use crate::raft::peers::wire_outcome::read_propose_result;
use crate::raft::peers::{CallError, Peer, call};
use crate::raft::shared::Shared;

/// Commands of one batch.
pub(crate) const BATCH_COUNT_MAX: usize = 1024;
/// Bytes of the commands of one batch; a larger one goes alone.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// How often a proposal without an answer looks whether its leader still leads.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

type Answer = Result<Outcome, ProposeError>;

/// What waits for leaders, by the leader's id.
#[derive(Debug, Default)]
pub(crate) struct Lanes {
    lanes: Mutex<BTreeMap<NodeId, Arc<Lane>>>,
}

impl Lanes {
    fn lane(&self, leader: NodeId) -> Arc<Lane> {
        Arc::clone(
            self.lanes
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(leader)
                .or_default(),
        )
    }
}

/// What waits to go to one leader.
#[derive(Debug, Default)]
struct Lane {
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    /// By number, in rising order.
    waiting: VecDeque<Waiting>,
    next_number: u64,
    /// Whether a task takes batches out of it.
    is_busy: bool,
}

#[derive(Debug)]
struct Waiting {
    number: u64,
    command: Bytes,
    deadline: Instant,
    answer: oneshot::Sender<Answer>,
    _admitted: Admitted,
}

impl Lane {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number, and whether the caller must start a batch.
    fn push(
        &self,
        command: Bytes,
        deadline: Instant,
        answer: oneshot::Sender<Answer>,
        admitted: Admitted,
    ) -> (u64, bool) {
        let mut queue = self.queue();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.waiting.push_back(Waiting {
            number,
            command,
            deadline,
            answer,
            _admitted: admitted,
        });
        let start = !queue.is_busy;
        queue.is_busy = true;
        (number, start)
    }

    /// Takes a proposal out again; false where a batch has it.
    fn withdraw(&self, number: u64) -> bool {
        let mut queue = self.queue();
        let position = queue
            .waiting
            .binary_search_by_key(&number, |waiting| waiting.number);
        position.is_ok_and(|position| queue.waiting.remove(position).is_some())
    }

    /// Whether anything waits. Where nothing does, the caller's turn is over.
    fn goes_on(&self) -> bool {
        let mut queue = self.queue();
        queue.is_busy = !queue.waiting.is_empty();
        queue.is_busy
    }

    /// What the next batch takes; nothing where nobody waits for an answer any more.
    fn take(&self) -> Vec<Waiting> {
        let mut queue = self.queue();
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = queue.waiting.front() {
            bytes += next.command.len();
            if batch.len() == BATCH_COUNT_MAX || (bytes > BATCH_BYTES_MAX && !batch.is_empty()) {
                break;
            }
            // Where nobody waits for the answer any more, nothing is sent.
            batch.extend(
                queue
                    .waiting
                    .pop_front()
                    .filter(|waiting| !waiting.answer.is_closed()),
            );
        }
        batch
    }
}

/// A command on its way to a leader.
pub(crate) struct Ticket {
    leader: NodeId,
    lane: Arc<Lane>,
    number: u64,
    deadline: Instant,
    answered: oneshot::Receiver<Answer>,
}

fn answer_all(batch: Vec<Waiting>, error: &ProposeError) {
    let answers = vec![Err(error.clone()); batch.len()];
    answer(batch, answers);
}

/// Who has stopped waiting needs no answer.
fn answer(batch: Vec<Waiting>, answers: Vec<Answer>) {
    for (waiting, answer) in batch.into_iter().zip(answers) {
        let _ = waiting.answer.send(answer);
    }
}

impl Shared {
    /// Puts a command on its way to `leader`, which may be this node.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        leader: NodeId,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Ticket, ProposeError> {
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
        let admitted = self.admission.admit(command.len())?;
        let lane = self.lanes.lane(leader);
        let (answer, answered) = oneshot::channel();
        let (number, start) = lane.push(command, deadline, answer, admitted);
        if start {
            let shared = Arc::clone(self);
            let lane = Arc::clone(&lane);
            let batches = async move {
                while lane.goes_on() {
                    shared.send_next(leader, &lane).await;
                }
            };
            self.tasks.spawn_on(batches, &self.runtime);
        }
        Ok(Ticket {
            leader,
            lane,
            number,
            deadline,
            answered,
        })
    }

    /// Waits for what becomes of a command until its deadline.
    pub(crate) async fn outcome(&self, mut ticket: Ticket) -> Answer {
        let leader = ticket.leader;
        let deadline = ticket.deadline;
        loop {
            let look = deadline.min(Instant::now() + LOOK_INTERVAL);
            if let Ok(answer) = tokio::time::timeout_at(look, &mut ticket.answered).await {
                return answer.unwrap_or_else(|_| Err(unknown("this node is stopping")));
            }
            let late = Instant::now() >= deadline;
            if (late || self.leader() != Some(leader)) && ticket.lane.withdraw(ticket.number) {
                return Err(not_applied(
                    NotAppliedKind::NoLeader,
                    format!("leader {leader} accepts nothing"),
                ));
            }
            if late {
                return Err(unknown("not committed before the deadline"));
            }
        }
    }

    /// The next batch, and its answers to those who wait, at most until the last one's deadline.
    async fn send_next(self: &Arc<Self>, leader: NodeId, lane: &Lane) {
        let connected = match leader == self.node_id() {
            true => None,
            false => Some(self.connected(leader, HELLO_TIMEOUT).await),
        };
        let batch = lane.take();
        let Some(last) = batch.iter().map(|waiting| waiting.deadline).max() else {
            return;
        };
        match connected {
            None => self.send_here(batch, last).await,
            Some(Ok(peer)) => {
                let answers = self.call_leader(leader, &peer, &batch, last).await;
                answer(batch, answers);
            }
            Some(Err(error)) => {
                answer_all(
                    batch,
                    &not_applied(
                        NotAppliedKind::NoLeader,
                        format!("leader {leader}: {error}"),
                    ),
                );
            }
        }
    }

    /// One batch to this node's own Raft core.
    async fn send_here(self: &Arc<Self>, batch: Vec<Waiting>, last: Instant) {
        if !self.hold(last).await {
            return answer_all(
                batch,
                &not_applied(NotAppliedKind::NoLeader, "the leader hands leadership over"),
            );
        }
        // What Raft was given counts as waiting until Raft lets go of it, also when nobody waits for it any more.
        let shared = Arc::clone(self);
        let write = self.tasks.spawn(async move {
            let answers = shared
                .write(
                    batch
                        .iter()
                        .map(|waiting| waiting.command.clone())
                        .collect(),
                )
                .await;
            answer(batch, answers);
        });
        if let Ok(Err(error)) = tokio::time::timeout_at(last, write).await {
            tracing::error!(%error, "a batch of proposals ended without results");
        }
    }

    /// Waits while this node hands leadership over, so that its log stands still and the next leader can have all of it. False where
    /// `deadline` came first.
    async fn hold(&self, deadline: Instant) -> bool {
        let mut handing_over = self.handing_over.subscribe();
        let over = handing_over.wait_for(|count| *count == 0);
        tokio::time::timeout_at(deadline, over).await.is_ok()
    }

    /// As many answers as proposals.
    async fn call_leader(
        &self,
        leader: NodeId,
        peer: &Peer,
        batch: &[Waiting],
        deadline: Instant,
    ) -> Vec<Answer> {
        let now = Instant::now();
        let proposals = batch.iter().map(|waiting| pb::Proposal {
            command: waiting.command.clone(),
            wait_ms: u64::try_from(waiting.deadline.saturating_duration_since(now).as_millis())
                .unwrap_or(u64::MAX),
        });
        crash_point("forward-begun");
        let request = pb::ProposeRequest {
            header: Some(self.identity.header(leader)),
            proposals: proposals.collect(),
        };
        let mut client = peer.bulk();
        let called = call(
            deadline.saturating_duration_since(now),
            client.propose(request),
        )
        .await;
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
                "leader {leader}: {} results for {}",
                response.results.len(),
                batch.len()
            )),
            Err(
                error @ (CallError::NotSent(_) | CallError::Refused(_) | CallError::Removed(_)),
            ) => not_applied(
                NotAppliedKind::NoLeader,
                format!("leader {leader}: {error}"),
            ),
            Err(error) => unknown(format!("leader {leader}: {error}")),
        };
        vec![Err(error); batch.len()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::proposals::Admission;

    /// Pushes a command of so many bytes.
    fn push(lane: &Lane, bytes: usize) -> (u64, bool, oneshot::Receiver<Answer>) {
        let (answer, answered) = oneshot::channel();
        let admitted = Admission::new().admit(bytes).unwrap();
        let (number, start) = lane.push(
            Bytes::from(vec![0; bytes]),
            Instant::now(),
            answer,
            admitted,
        );
        (number, start, answered)
    }

    fn numbers(batch: Vec<Waiting>) -> Vec<u64> {
        batch.into_iter().map(|waiting| waiting.number).collect()
    }

    #[test]
    fn what_comes_while_calls_are_under_way_goes_together() {
        let lane = Lane::default();
        let pushed: Vec<_> = (0..6).map(|_| push(&lane, 10)).collect();
        let starts: Vec<bool> = pushed.iter().map(|(_, start, _)| *start).collect();
        assert_eq!(starts, [true, false, false, false, false, false]);
        assert!(lane.withdraw(3), "nothing was sent yet");
        drop(pushed);
        let (number, _, _answered) = push(&lane, 10);
        assert_eq!(
            numbers(lane.take()),
            [number],
            "nobody waits for the first ones any more"
        );
        assert!(!lane.withdraw(number), "a batch has it");
        assert!(!lane.goes_on());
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
            "what is larger than a batch goes alone"
        );
        assert_eq!(numbers(lane.take()), [3]);
        let _many: Vec<_> = (0..=BATCH_COUNT_MAX).map(|_| push(&lane, 1)).collect();
        assert_eq!(numbers(lane.take()).len(), BATCH_COUNT_MAX);
        assert_eq!(numbers(lane.take()).len(), 1);
    }
}
