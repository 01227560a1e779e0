//! Linearizable reads (ReadIndex, Raft 6.4), batched into rounds.
//!
//! In each round, the leader confirms its leadership with a quorum. A reader can only join a round
//! that has not started yet, so the round's commit index covers every write that was acknowledged
//! before the read. All readers that arrive during a round share the next round. On a follower, a
//! round is a single call to the leader, which adds that call to one of its own rounds.

use std::future::Future;

use raftgate_model::State;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::node_core::Core;
use crate::store::{AppliedState, LogId};

/// The maximum number of readers that may wait for the next round.
const WAITING_MAX: usize = 8192;

/// The result of a round: a log ID that covers everything committed when the round began, or an
/// error message.
pub(crate) type RoundResult = Result<LogId, String>;

/// The linearizable reads of a node.
#[derive(Debug)]
pub(crate) struct Reads {
    /// The read rounds that this node runs as the leader, for local readers and for followers.
    pub(crate) leader_rounds: Rounds,
    /// The read rounds that this node runs as a follower, by querying the leader.
    pub(crate) follower_rounds: Rounds,
}

impl Reads {
    /// Returns a state that includes every write which was committed before this call.
    pub(crate) async fn latest_state(&self, core: &Core) -> Result<State, String> {
        let rounds = if core.leader() == Some(core.node_id()) {
            &self.leader_rounds
        } else {
            &self.follower_rounds
        };
        let read = rounds.join().await?;
        wait_applied(core.applied.clone(), read)
            .await
            .ok_or_else(|| "this node is stopping".to_owned())
    }
}

/// The handle through which readers join rounds.
#[derive(Debug)]
pub(crate) struct Rounds {
    readers: mpsc::Sender<oneshot::Sender<RoundResult>>,
}

/// The queue from which [`run`] receives readers.
pub(crate) type Waiting = mpsc::Receiver<oneshot::Sender<RoundResult>>;

impl Rounds {
    pub(crate) fn new() -> (Rounds, Waiting) {
        let (readers, waiting) = mpsc::channel(WAITING_MAX);
        (Rounds { readers }, waiting)
    }

    /// Joins the next round and waits for its result.
    pub(crate) async fn join(&self) -> RoundResult {
        let (sender, receiver) = oneshot::channel();
        self.readers
            .try_send(sender)
            .map_err(|_| "too many reads are pending, or this node is stopping".to_owned())?;
        receiver
            .await
            .unwrap_or_else(|_| Err("this node is stopping".to_owned()))
    }
}

/// Runs `round` repeatedly while readers are waiting, until `stopping` is cancelled.
pub(crate) async fn run<F>(mut waiting: Waiting, stopping: CancellationToken, round: impl Fn() -> F)
where
    F: Future<Output = RoundResult>,
{
    let rounds = async {
        let mut readers = Vec::new();
        while waiting.recv_many(&mut readers, WAITING_MAX).await > 0 {
            let result = round().await;
            for reader in readers.drain(..) {
                // Sending fails if the reader's deadline has passed.
                let _ = reader.send(result.clone());
            }
        }
    };
    stopping.run_until_cancelled(rounds).await;
}

/// Waits until this node may serve a read at log ID `read`. Returns `None` if the node stops first.
///
/// `read` can refer to a leader's uncommitted first entry, which a later leader may replace. An
/// idle cluster may then never reach that entry's index. Log IDs are ordered by leader first, so
/// applying any entry from a later leader ends the wait. This is safe because such an entry follows
/// all previously committed entries.
pub(crate) async fn wait_applied(
    mut applied: watch::Receiver<AppliedState>,
    read: LogId,
) -> Option<State> {
    let applied = applied
        .wait_for(|applied| applied.log_id >= Some(read))
        .await
        .ok()?;
    Some(applied.state.clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::store::LeaderId;

    #[tokio::test]
    async fn a_read_does_not_wait_for_an_entry_that_a_later_leader_replaced() {
        let log_id = |term, index| LogId::new(LeaderId { term, node_id: 1 }, index);
        for (term, index, is_ready) in [
            (3, 7, true),
            (2, 10, true),
            (2, 11, true),
            (2, 9, false),
            (1, 10, false),
        ] {
            let applied = watch::Sender::new(AppliedState {
                log_id: Some(log_id(1, 5)),
                ..AppliedState::default()
            });
            let mut read = Box::pin(wait_applied(applied.subscribe(), log_id(2, 10)));
            assert!(read.as_mut().now_or_never().is_none());
            applied.send_modify(|applied| applied.log_id = Some(log_id(term, index)));
            assert_eq!(
                read.now_or_never().flatten().is_some(),
                is_ready,
                "applied term {term}, index {index}"
            );
        }
    }

    #[tokio::test]
    async fn readers_share_a_round_but_never_join_one_in_progress() {
        let (rounds, waiting) = Rounds::new();
        let rounds = Arc::new(rounds);
        let begun = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let stopping = CancellationToken::new();
        let round = {
            let begun = Arc::clone(&begun);
            let gate = Arc::clone(&gate);
            move || {
                let index = begun.fetch_add(1, Ordering::SeqCst) + 1;
                let gate = Arc::clone(&gate);
                async move {
                    gate.acquire().await.unwrap().forget();
                    Ok(LogId {
                        leader_id: LeaderId {
                            term: 1,
                            node_id: 1,
                        },
                        index,
                    })
                }
            }
        };
        let runner = tokio::spawn(run(waiting, stopping.clone(), round));
        let first = tokio::spawn({
            let rounds = Arc::clone(&rounds);
            async move { rounds.join().await }
        });
        while begun.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let late: Vec<_> = (0..64)
            .map(|_| {
                let rounds = Arc::clone(&rounds);
                tokio::spawn(async move { rounds.join().await })
            })
            .collect();
        while rounds.readers.capacity() > WAITING_MAX - 64 {
            tokio::task::yield_now().await;
        }
        gate.add_permits(2);
        assert_eq!(first.await.unwrap().unwrap().index, 1);
        for reader in late {
            assert_eq!(
                reader.await.unwrap().unwrap().index,
                2,
                "shares the round after the one in progress"
            );
        }
        stopping.cancel();
        runner.await.unwrap();
        assert!(rounds.join().await.is_err());
    }
}
