//! Proposes commands, either locally on the leader or by forwarding them from a follower.
//!
//! Every failure is classified by whether the command may have been applied. If a command was *not
//! applied* because there was no leader or quorum, it is retried until the deadline. An *unknown*
//! outcome ends the call, unless the command has an idempotency key that the state machine
//! remembers (invariant I9).

pub(super) mod batches;
pub(super) mod durable;
pub(super) mod reads;
pub(super) mod wait_live;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::ClientWriteError;
use raftgate_model::limits::TRANSACTION_BYTES_MAX;
use raftgate_model::{Command, CommandBody, Outcome};
use raftgate_observe::KnownBug;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_stream::StreamExt;

use super::error::{NotAppliedKind, ProposeError, not_applied, unknown};
use super::node_core::Raft;
use super::shared::Shared;
use crate::health::divergence::Divergence;
use crate::health::writes::WriteWatch;
use crate::membership::levels::Requirement;
use crate::node_core::Core;
use crate::store::{Proposal, decode_command, encode_command};

/// The maximum size of an encoded command: a maximum-size transaction plus its encoding overhead. A
/// command of this size fits into one peer message.
pub(super) const COMMAND_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + 2 * 1024 * 1024;
/// The maximum number of pending proposals on one node.
const PENDING_MAX: usize = 4096;
/// The maximum total size of the pending proposals on one node. Each proposal has multiple copies
/// in memory: in a log entry and in the messages to peers.
const PENDING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The number of bytes that one semaphore permit represents.
const PERMIT_BYTES: usize = 1024;

/// The writes that this node is sending to the leader.
#[derive(Debug)]
pub(crate) struct Proposals {
    admission: ProposalLimit,
    lanes: batches::Lanes,
    pub(crate) writes: WriteWatch,
}

impl Default for Proposals {
    fn default() -> Proposals {
        Proposals {
            admission: ProposalLimit::new(),
            lanes: batches::Lanes::default(),
            writes: WriteWatch::default(),
        }
    }
}

/// Limits the number and size of pending proposals. An abandoned proposal still counts until Raft
/// has finished with it.
#[derive(Debug)]
pub(super) struct ProposalLimit {
    count: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

/// The permits that a proposal holds while it is pending.
#[derive(Debug)]
pub(super) struct ProposalPermits {
    _count: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
}

impl ProposalLimit {
    pub(super) fn new() -> ProposalLimit {
        ProposalLimit {
            count: Arc::new(Semaphore::new(PENDING_MAX)),
            bytes: Arc::new(Semaphore::new(PENDING_BYTES_MAX / PERMIT_BYTES)),
        }
    }

    pub(super) fn admit(&self, bytes: usize) -> Result<ProposalPermits, ProposeError> {
        let permits = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX);
        let count = Arc::clone(&self.count).try_acquire_owned();
        let bytes = Arc::clone(&self.bytes).try_acquire_many_owned(permits);
        match (count, bytes) {
            (Ok(count), Ok(bytes)) => Ok(ProposalPermits {
                _count: count,
                _bytes: bytes,
            }),
            _ => Err(not_applied(
                NotAppliedKind::Busy,
                "too many proposals are pending",
            )),
        }
    }
}

pub(super) async fn propose(
    shared: &Arc<Shared>,
    command: Command,
    deadline: Instant,
) -> Result<Outcome, ProposeError> {
    let started = Instant::now();
    let is_probe = matches!(command.body, CommandBody::RaiseFeatureLevel(_));
    shared.proposals.writes.note_attempt(started, None);
    let result = propose_until(shared, command, deadline).await;
    shared
        .proposals
        .writes
        .note_end(started, is_probe, result.as_ref().err());
    let label = match &result {
        Ok(Outcome::Applied { .. }) => "applied",
        Ok(Outcome::Refused { .. }) => "refused",
        Err(ProposeError::Unknown { .. }) => "unknown",
        Err(ProposeError::NotApplied { .. } | ProposeError::TooLarge { .. }) => "not_applied",
    };
    shared
        .core
        .metrics
        .raft_proposals
        .with_label_values(&[label])
        .inc();
    if result.is_ok() {
        shared
            .core
            .metrics
            .raft_commit_duration
            .observe(started.elapsed().as_secs_f64());
    }
    result
}

async fn propose_until(
    shared: &Arc<Shared>,
    command: Command,
    deadline: Instant,
) -> Result<Outcome, ProposeError> {
    let repeatable = command.body.is_repeatable() || KnownBug::BlindRetry.is_on();
    let requirement = Requirement::of(&command.body);
    let bytes = encode_command(&command)
        .map_err(|error| not_applied(NotAppliedKind::Busy, format!("not encodable: {error}")))?;
    drop(command);
    if bytes.len() > COMMAND_BYTES_MAX {
        return Err(ProposeError::TooLarge {
            bytes: bytes.len(),
            limit: COMMAND_BYTES_MAX,
        });
    }
    let mut unknown_outcome = None;
    loop {
        let error = match propose_once(shared, &bytes, requirement, deadline).await {
            Ok(outcome) => return Ok(outcome),
            Err(error) => error,
        };
        let should_retry = match &error {
            ProposeError::NotApplied { kind, .. } => {
                matches!(kind, NotAppliedKind::NoLeader | NotAppliedKind::NoQuorum)
            }
            ProposeError::Unknown { .. } => repeatable,
            ProposeError::TooLarge { .. } => false,
        };
        if matches!(error, ProposeError::Unknown { .. }) {
            unknown_outcome = Some(error.clone());
        }
        if !should_retry || !shared.core.pause(deadline).await {
            // Report an earlier unknown outcome, because a later "not applied" covers only its
            // own attempt.
            return Err(unknown_outcome.unwrap_or(error));
        }
    }
}

async fn propose_once(
    shared: &Arc<Shared>,
    bytes: &Bytes,
    requirement: Requirement,
    deadline: Instant,
) -> Result<Outcome, ProposeError> {
    let core = &shared.core;
    raft_to_propose(core)?;
    let Some(leader) = core.leader() else {
        return Err(not_applied(NotAppliedKind::NoLeader, "no leader"));
    };
    requirement.check(shared, deadline).await?;
    batches::outcome(
        core,
        batches::enqueue(shared, leader, bytes.clone(), deadline)?,
    )
    .await
}

pub(super) fn raft_to_propose(core: &Core) -> Result<Raft, ProposeError> {
    if let Some(reason) = core.storage_failure() {
        return Err(not_applied(NotAppliedKind::StorageFailed, reason));
    }
    if core.stopping.is_cancelled() {
        return Err(not_applied(
            NotAppliedKind::Stopping,
            "this node is stopping",
        ));
    }
    if let Some(reason) = core.removed.borrow().clone() {
        return Err(not_applied(NotAppliedKind::Removed, reason));
    }
    core.raft().ok_or_else(|| {
        not_applied(
            NotAppliedKind::NoLeader,
            "this node has not joined a cluster yet",
        )
    })
}

/// Fails if this node leads without a quorum, because an entry's outcome would stay unknown.
pub(super) fn check_quorum(core: &Core) -> Result<(), ProposeError> {
    if core.leader() == Some(core.node_id()) && !core.leads_with_quorum() {
        return Err(not_applied(
            NotAppliedKind::NoQuorum,
            "no leader with a quorum",
        ));
    }
    Ok(())
}

/// Proposes commands that a peer forwarded, without forwarding them again. Returns one result
/// per command, in order.
pub(super) async fn propose_for_peer(
    shared: &Arc<Shared>,
    commands: Vec<(Bytes, Instant)>,
) -> Vec<Result<Outcome, ProposeError>> {
    let core = &shared.core;
    let enqueue = async |(command, deadline): (Bytes, Instant)| {
        // A command that this version cannot decode would stop every node that applies it.
        let body = decode_command(&command)
            .map_err(|error| not_applied(NotAppliedKind::Unsupported, error.to_string()))?
            .body;
        Requirement::of(&body).check(shared, deadline).await?;
        batches::enqueue(shared, core.node_id(), command, deadline)
    };
    let mut tickets = Vec::with_capacity(commands.len());
    for command in commands {
        tickets.push(enqueue(command).await);
    }
    let mut results = Vec::with_capacity(tickets.len());
    for ticket in tickets {
        results.push(match ticket {
            Ok(ticket) => batches::outcome(core, ticket).await,
            Err(error) => Err(error),
        });
    }
    results
}

/// Submits commands to this node's Raft core. Returns one result per command, in order.
pub(super) async fn write(
    core: &Core,
    divergence: &Divergence,
    commands: Vec<Bytes>,
) -> Vec<Result<Outcome, ProposeError>> {
    let count = commands.len();
    if divergence.isolation_reason().is_some() {
        // The outcomes would be computed from a state that differs from the majority's.
        let error = not_applied(
            NotAppliedKind::NoLeader,
            "the leader has diverged and is transferring leadership",
        );
        return vec![Err(error); count];
    }
    let raft = raft_to_propose(core);
    let mut results = match raft.and_then(|raft| check_quorum(core).map(|()| raft)) {
        Ok(raft) => write_all(&raft, commands).await,
        Err(error) => vec![Err(error); count],
    };
    results.resize_with(count, || {
        Err(unknown("the raft core of this node has stopped"))
    });
    results
}

/// Submits all commands to the Raft core in one call and returns their results in order. If the
/// core stops, there may be fewer results than commands.
async fn write_all(raft: &Raft, commands: Vec<Bytes>) -> Vec<Result<Outcome, ProposeError>> {
    let mut results = Vec::with_capacity(commands.len());
    let Ok(mut written) = raft
        .client_write_many(commands.into_iter().map(Proposal), Default::default())
        .await
    else {
        return results;
    };
    while let Some(Ok(result)) = written.next().await {
        results.push(match result {
            Ok(written) => written
                .response
                .ok_or_else(|| unknown("the entry has no outcome")),
            Err(ClientWriteError::ForwardToLeader(forward)) => Err(match forward.leader_id {
                Some(id) => {
                    not_applied(NotAppliedKind::NoLeader, format!("node {id} is the leader"))
                }
                None => not_applied(NotAppliedKind::NoQuorum, "no leader with a quorum"),
            }),
            Err(ClientWriteError::LogEntryDiscarded(_)) => {
                Err(unknown("the leader changed before it was confirmed"))
            }
            Err(error) => Err(unknown(error.to_string())),
        });
    }
    results
}

/// The upper limit on the wait time that a peer may request.
const WAIT_MAX: Duration = Duration::from_secs(100);

/// Returns the deadline for a peer's request with the given `wait_ms`.
pub(super) fn deadline_of(wait_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(wait_ms).min(WAIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_proposals_are_bounded_by_count_and_bytes() {
        let admission = ProposalLimit::new();
        let large: Vec<_> = (0..8)
            .map(|_| admission.admit(PENDING_BYTES_MAX / 8).unwrap())
            .collect();
        assert!(matches!(
            admission.admit(1),
            Err(ProposeError::NotApplied {
                kind: NotAppliedKind::Busy,
                ..
            })
        ));
        drop(large);
        let small: Vec<_> = (0..PENDING_MAX)
            .map(|_| admission.admit(1).unwrap())
            .collect();
        assert!(admission.admit(1).is_err());
        drop(small);
        assert!(admission.admit(1).is_ok());
    }
}
