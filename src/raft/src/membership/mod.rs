//! Membership changes (Raft 6). The leader makes one change at a time.
//!
//! Changing the voters requires two entries: a joint configuration and the final configuration. A
//! single openraft call on the leader writes both. If that leader fails in between, the next leader
//! completes the change ([`run`]). A departing voter then remains as a learner, because a demotion
//! can be undone but a removal cannot. Every change is conditional on the membership that it was
//! planned against, so changes from two leaders cannot interleave.
//!
//! A change is refused unless a majority of the resulting voters has just stored an entry ([`checks`]).
//!
//! A removed member's ID and incarnation stay in the state permanently. When it contacts another
//! member, it learns that it was removed ([`super::peers::identity`]) and stops its Raft core.

pub(super) mod bootstrap;
pub(crate) mod checks;
pub(super) mod cluster_keys;
pub(crate) mod formation;
pub(super) mod join;
pub(super) mod joining;
pub(crate) mod key_census;
pub(super) mod leader_transfer;
pub(super) mod levels;
pub(crate) mod moving;
pub(super) mod other_cluster;
pub(super) mod readmission;
pub(crate) mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use raftgate_model::{EPHEMERAL_IDS, NodeId};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::error::{MemberError, NotAppliedKind};
use super::node_core::Raft;
use super::peers::CallError;
use super::shared::Shared;
use crate::node_core::Core;
use crate::proposals;
use crate::store::{LogId, Member, StoredMembership, TypeConfig};
use crate::upkeep::voters;
use tokio::sync::Mutex;

/// The timeout for a status request that a membership change depends on.
pub(super) const MEMBER_POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval at which a leader checks for an abandoned joint configuration.
const JOINT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The locks that let one membership change run at a time.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The lock of operators' changes, which fail instead of waiting for it.
    pub(crate) lock: Arc<Mutex<()>>,
    /// The lock that operators' changes share with those of ephemeral nodes. It is fair, so that
    /// churn cannot starve an operator.
    pub(crate) queue: Arc<Mutex<()>>,
}

/// A change that affects one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// Makes a learner a voter, once it has caught up.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member from the cluster permanently.
    Remove(NodeId),
    /// Transfers leadership to a voter.
    Lead(NodeId),
}

/// A membership change that was planned against the membership at log ID `seen`.
pub(super) struct Proposed {
    pub(super) changes: ChangeMembers<NodeId, Member>,
    /// Whether departing voters remain as learners.
    pub(super) retain: bool,
    pub(super) seen: Option<LogId>,
}

/// The action that a requested change requires.
enum Plan {
    /// No action, because the membership is already as requested.
    Done,
    Propose(Proposed),
    /// A leadership transfer. The new leader performs any remaining steps.
    HandOver(Option<NodeId>),
}

/// The lock guards that block all other membership changes.
pub(super) type Turn = Vec<OwnedMutexGuard<()>>;

/// Makes a change as the leader. Returns the log index of the resulting membership.
pub(super) async fn change_here(
    shared: &Arc<Shared>,
    change: MemberChange,
    deadline: Instant,
) -> Result<u64, MemberError> {
    change_for(shared, false, change, deadline).await
}

async fn change_for(
    shared: &Arc<Shared>,
    is_operator: bool,
    change: MemberChange,
    deadline: Instant,
) -> Result<u64, MemberError> {
    let core = &shared.core;
    let raft = proposals::raft_to_propose(core)?;
    if let MemberChange::Promote(id) | MemberChange::Lead(id) = change
        && core.tiers.is_ephemeral(id)
        && core.tiers.membership().get_node(&id).is_some()
    {
        return Err(MemberError::Refused(format!(
            "node {id} is ephemeral, so it cannot vote or lead: add a node without --ephemeral"
        )));
    }
    if let MemberChange::Promote(id) = change {
        // Wait before taking the lock, so that a learner that never catches up does not block
        // other changes, including its own removal.
        checks::wait_caught_up(core, &raft, id, deadline).await?;
    }
    let turn = shared.turns.turn(deadline).await?;
    let seen = settled(core, &raft, deadline).await?;
    let plan = plan(shared, change, &seen, deadline).await?;
    if is_operator && !matches!(plan, Plan::HandOver(_)) {
        voters::mark_role(shared, change, deadline).await?;
    }
    match plan {
        Plan::Done => Ok(seen.log_id().map_or(0, |id| id.index)),
        Plan::Propose(proposed) => {
            let after = propose_members(core, &raft, turn, proposed, deadline).await?;
            tracing::info!(?change, before = %describe(&seen), after = %after.1, "the membership has changed");
            Ok(after.0)
        }
        Plan::HandOver(target) => {
            drop(turn);
            let moved = leader_transfer::transfer_leadership(shared, target, deadline).await;
            match change {
                MemberChange::Lead(_) if moved => Ok(seen.log_id().map_or(0, |id| id.index)),
                MemberChange::Lead(id) => Err(MemberError::Conflict(format!(
                    "leadership was not transferred to node {id} because that node is behind or \
                     is not responding"
                ))),
                _ if moved => Err(MemberError::not_applied(
                    NotAppliedKind::NoLeader,
                    "the leader had to transfer leadership first",
                )),
                _ => Err(MemberError::Conflict(
                    "this node is the leader, and no other voter can take over right now"
                        .to_owned(),
                )),
            }
        }
    }
}

/// Waits until the membership is committed, applied on this node and not joint, and returns it.
pub(super) async fn settled(
    core: &Core,
    raft: &Raft,
    deadline: Instant,
) -> Result<Arc<StoredMembership>, MemberError> {
    loop {
        let effective = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        // openraft refuses a change, and logs an error, until a leader has committed its first entry.
        let term = raft.metrics().borrow_watched().current_term;
        let has_begun = core
            .applied
            .borrow()
            .log_id
            .is_some_and(|id| id.leader_id.term == term);
        if has_begun && effective.membership().get_joint_config().len() > 1 {
            finish_joint(raft, &effective).await?;
        } else if has_begun && *core.applied.borrow().membership.log_id() == *effective.log_id() {
            return Ok(effective);
        }
        if !core.pause(deadline).await {
            return Err(MemberError::Conflict(
                "another membership change has not been committed yet".to_owned(),
            ));
        }
    }
}

async fn plan(
    shared: &Arc<Shared>,
    change: MemberChange,
    seen: &StoredMembership,
    deadline: Instant,
) -> Result<Plan, MemberError> {
    let (MemberChange::Promote(id)
    | MemberChange::Demote(id)
    | MemberChange::Remove(id)
    | MemberChange::Lead(id)) = change;
    if seen.membership().get_node(&id).is_none() {
        return Err(no_member(id));
    }
    let voters: BTreeSet<NodeId> = seen.voter_ids().collect();
    let is_voter = voters.contains(&id);
    let propose = |changes, retain| {
        Plan::Propose(Proposed {
            changes,
            retain,
            seen: *seen.log_id(),
        })
    };
    match change {
        MemberChange::Promote(_) if is_voter => return Ok(Plan::Done),
        MemberChange::Promote(_) => {
            checks::check_voters(
                shared,
                &Vec::from_iter(voters.into_iter().chain([id])),
                deadline,
            )
            .await?;
            return Ok(propose(
                ChangeMembers::AddVoterIds(BTreeSet::from([id])),
                true,
            ));
        }
        MemberChange::Lead(_) if id == shared.core.node_id() => return Ok(Plan::Done),
        MemberChange::Lead(_) if is_voter => return Ok(Plan::HandOver(Some(id))),
        MemberChange::Lead(_) => {
            return Err(MemberError::Refused(format!(
                "node {id} is a learner, and only a voter can lead: promote it first"
            )));
        }
        MemberChange::Demote(_) if !is_voter => return Ok(Plan::Done),
        MemberChange::Remove(_) if !is_voter => {
            return Ok(propose(
                ChangeMembers::RemoveNodes(BTreeSet::from([id])),
                false,
            ));
        }
        MemberChange::Demote(_) | MemberChange::Remove(_) => {}
    }
    let rest: Vec<NodeId> = voters.into_iter().filter(|&voter| voter != id).collect();
    if rest.is_empty() {
        return Err(MemberError::Refused(format!(
            "node {id} is the only voter: promote another member first"
        )));
    }
    checks::check_voters(shared, &rest, deadline).await?;
    if id == shared.core.node_id() {
        return Ok(Plan::HandOver(None));
    }
    Ok(propose(
        ChangeMembers::RemoveVoters(BTreeSet::from([id])),
        matches!(change, MemberChange::Demote(_)),
    ))
}

/// Proposes a membership change. The change runs to completion even if the caller stops
/// waiting.
pub(super) async fn propose_members(
    core: &Core,
    raft: &Raft,
    turn: Turn,
    proposed: Proposed,
    deadline: Instant,
) -> Result<(u64, String), MemberError> {
    proposals::check_quorum(core)?;
    let raft = raft.clone();
    let work = async move {
        let _turn = turn;
        write_members(&raft, proposed).await
    };
    let work = core.tasks.spawn_on(work, &core.runtime);
    match tokio::time::timeout_at(deadline, work).await {
        Ok(Ok(written)) => written,
        Ok(Err(error)) => Err(MemberError::Unknown(error.to_string())),
        Err(_) => Err(MemberError::Unknown(
            "the change was not committed before the deadline".to_owned(),
        )),
    }
}

/// Completes a joint configuration that a previous leader left behind.
async fn finish_joint(raft: &Raft, joint: &StoredMembership) -> Result<(), MemberError> {
    let changes = ChangeMembers::AddVoterIds(BTreeSet::new());
    let (index, after) = write_members(
        raft,
        Proposed {
            changes,
            retain: true,
            seen: *joint.log_id(),
        },
    )
    .await?;
    tracing::info!(index, before = %describe(joint), %after,
        "completed a membership change started by a previous leader");
    Ok(())
}

/// Checks whether a peer's refusal says that the cluster has removed this node, which then stops
/// taking part in Raft.
pub(super) fn note_refusal(core: &Core, error: &CallError) {
    let CallError::Removed(reason) = error else {
        return;
    };
    let is_first = core.removed.send_if_modified(|removed| {
        let is_first = removed.is_none();
        removed.get_or_insert_with(|| reason.to_owned());
        is_first
    });
    if is_first && !core.tiers.is_own_ephemeral {
        tracing::error!(
            reason,
            "this node was removed from the cluster, so it no longer votes or receives changes"
        );
    }
}

impl Turns {
    /// Fails if another operator's change is in progress, but waits for one of ephemeral nodes.
    pub(super) async fn turn(&self, deadline: Instant) -> Result<Turn, MemberError> {
        let busy = || MemberError::Conflict("another membership change is in progress".to_owned());
        let own = Arc::clone(&self.lock)
            .try_lock_owned()
            .map_err(|_| busy())?;
        let queued = Arc::clone(&self.queue).lock_owned();
        let queued = tokio::time::timeout_at(deadline, queued).await;
        Ok(vec![own, queued.map_err(|_| busy())?])
    }
}

async fn write_members(raft: &Raft, proposed: Proposed) -> Result<(u64, String), MemberError> {
    let seen = proposed.seen;
    let condition = Precondition::<TypeConfig>::LastMembershipLogId {
        last_membership_log_id: seen,
    };
    match raft
        .change_membership_if(proposed.changes, proposed.retain, [condition])
        .await
    {
        Ok(written) => {
            let after = written
                .membership
                .as_ref()
                .map(|membership| text(&membership.voter_ids().collect(), membership.nodes()));
            Ok((written.log_id.index, after.unwrap_or_default()))
        }
        Err(error) => {
            let moved = *raft.metrics().borrow_watched().membership_config.log_id() != seen;
            Err(if moved {
                MemberError::Unknown(format!("the change may be only partly applied: {error}"))
            } else {
                member_error(error)
            })
        }
    }
}

fn no_member(id: NodeId) -> MemberError {
    MemberError::NotFound(format!("node {id} is not a member"))
}

/// Converts the error from a change whose first entry was not appended.
fn member_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MemberError {
    let no_leader = |reason: String| MemberError::not_applied(NotAppliedKind::NoLeader, reason);
    match error {
        RaftError::Fatal(error) => MemberError::Unknown(error.to_string()),
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => {
            no_leader("this node is no longer the leader".to_owned())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::UncommittedLeaderLog(error) => no_leader(error.to_string()),
            ChangeMembershipError::InProgress(_) => {
                MemberError::Conflict("another membership change is in progress".to_owned())
            }
            error => MemberError::Refused(error.to_string()),
        },
        RaftError::APIError(error) => MemberError::Conflict(error.to_string()),
    }
}

pub(super) fn describe(membership: &StoredMembership) -> String {
    text(&membership.voter_ids().collect(), membership.nodes())
}

fn text<'a>(
    voters: &BTreeSet<NodeId>,
    members: impl Iterator<Item = (&'a NodeId, &'a Member)>,
) -> String {
    let (ephemeral, learners): (Vec<NodeId>, Vec<NodeId>) = members
        .map(|(id, _)| *id)
        .filter(|id| !voters.contains(id))
        .partition(|id| EPHEMERAL_IDS.contains(id));
    match ephemeral.len() {
        0 => format!("voters {voters:?}, learners {learners:?}"),
        count => format!("voters {voters:?}, learners {learners:?}, {count} ephemeral"),
    }
}

/// Completes abandoned joint configurations whenever this node is the leader, until the node stops.
pub(super) async fn run(shared: Arc<Shared>) {
    if let Some(raft) = shared.core.started().await {
        shared
            .core
            .stopping
            .run_until_cancelled(finish_abandoned(&shared, &raft))
            .await;
    }
}

async fn finish_abandoned(shared: &Shared, raft: &Raft) {
    let is_joint =
        |membership: &StoredMembership| membership.membership().get_joint_config().len() > 1;
    let mut metrics = raft.server_metrics();
    loop {
        while !is_joint(&metrics.borrow_and_update().membership_config) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
        tokio::time::sleep(JOINT_CHECK_INTERVAL).await;
        let effective = shared.core.tiers.membership();
        if !is_joint(&effective) || !shared.core.leads_with_quorum() {
            continue;
        }
        // If another task holds the lock, that task completes the change.
        let Ok(_turn) = shared.turns.turn(Instant::now()).await else {
            continue;
        };
        if let Err(error) = finish_joint(raft, &effective).await {
            tracing::debug!(%error, "could not complete a joint configuration yet");
        }
    }
}
