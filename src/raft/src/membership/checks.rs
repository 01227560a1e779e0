//! Checks that the cluster can still write after a change of its voters.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use openraft::async_runtime::WatchReceiver;
use raftgate_base::pb::peer::StatusRequest;
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::{MEMBER_POLL_TIMEOUT, no_member};
use crate::error::{MemberError, NotAppliedKind};
use crate::health::reception::Reception;
use crate::health::{member_status, stalls};
use crate::membership::levels;
use crate::node_core::{Core, Raft};
use crate::peers::call;
use crate::shared::Shared;

/// The maximum lag, in entries, at which a learner counts as caught up. A lag this small may just
/// be entries that are still in flight.
const CAUGHT_UP_ENTRIES: u64 = 128;
/// The time for the future voters to store a new entry.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(4);

/// Appends an entry that changes nothing, and checks that a majority of `voters` stores it,
/// including any that is a learner so far.
pub(crate) async fn check_voters(
    shared: &Arc<Shared>,
    voters: &[NodeId],
    deadline: Instant,
) -> Result<(), MemberError> {
    let core = &shared.core;
    // The refusal must reach the caller before its deadline.
    let time_left = deadline
        .saturating_duration_since(Instant::now())
        .mul_f64(0.9);
    let deadline = Instant::now() + time_left.min(core.timing.for_commit(ACKNOWLEDGEMENT_TIMEOUT));
    let present = core.tiers.voters();
    let newcomers = Vec::from_iter(voters.iter().copied().filter(|id| !present.contains(id)));
    for &id in &newcomers {
        if tokio::time::timeout_at(deadline, stalls::passes_large_packets(core, id)).await
            != Ok(true)
        {
            return Err(MemberError::Conflict(format!(
                "node {id} does not receive the leader's messages: check that its peer port is \
                 open, and the MTU of the link"
            )));
        }
    }
    for &id in voters.iter().filter(|id| !present.contains(id)) {
        check_way_back(core, &shared.reception, id, voters, deadline).await?;
    }
    let before = core.tiers.last_log_index();
    // The acknowledgements decide, whatever the proposal's result.
    let proposal = levels::probe(shared, deadline);
    // The stored reports of their disks may be a second old.
    let polls = join_all(
        voters
            .iter()
            .filter(|&&id| id != core.node_id())
            .map(|&id| member_status::poll(shared, id, MEMBER_POLL_TIMEOUT)),
    );
    let _ = join(proposal, polls).await;
    let has_stored = |id| {
        core.tiers
            .matched(id)
            .is_some_and(|matched| matched.index > before)
            && !core.has_hung_disk(id)
    };
    loop {
        if core.leader() != Some(core.node_id()) {
            return Err(MemberError::not_applied(
                NotAppliedKind::NoLeader,
                "the leader has changed",
            ));
        }
        let silent = Vec::from_iter(voters.iter().filter(|&&id| !has_stored(id)));
        if silent.len() * 2 < voters.len() && newcomers.iter().copied().all(has_stored) {
            return Ok(());
        }
        if !core.pause(deadline).await {
            let names = Vec::from_iter(silent.iter().map(|id| format!("node {id}")));
            return Err(MemberError::Conflict(format!(
                "{} did not store a new entry, so the voters {voters:?} could be left with no \
                 majority: make sure that they can be reached and have a working disk",
                names.join(" and ")
            )));
        }
    }
}

/// Checks that the learner `id` can open connections to a majority of `voters`.
async fn check_way_back(
    core: &Core,
    reception: &Reception,
    id: NodeId,
    voters: &[NodeId],
    deadline: Instant,
) -> Result<(), MemberError> {
    let request = StatusRequest {
        header: Some(core.identity.header(id)),
        stray_address: reception.stray_address(core),
        polls_voters: true,
    };
    let status = async {
        call(
            deadline.saturating_duration_since(Instant::now()),
            core.member(id)?.control().status(request),
        )
        .await
    };
    let status = status.await.map_err(|error| {
        MemberError::Conflict(format!("node {id} has not reported its status: {error}"))
    })?;
    if status
        .unreached
        .iter()
        .filter(|id| voters.contains(id))
        .count()
        * 2
        < voters.len()
    {
        return Ok(());
    }
    Err(MemberError::Conflict(format!(
        "node {id} cannot connect to enough voters: open their peer ports to it"
    )))
}

/// Calls the other voters, and returns those that do not respond.
pub(crate) async fn unreached_voters(shared: &Shared) -> Vec<NodeId> {
    let poll = |id| async move {
        member_status::poll(shared, id, 2 * MEMBER_POLL_TIMEOUT)
            .await
            .err()
            .map(|_| id)
    };
    join_all(shared.core.other_voters().into_iter().map(poll))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Waits until a learner is caught up.
pub(super) async fn wait_caught_up(
    core: &Core,
    raft: &Raft,
    id: NodeId,
    deadline: Instant,
) -> Result<(), MemberError> {
    loop {
        match check_caught_up(core, raft, id) {
            Err(MemberError::Conflict(_)) if core.pause(deadline).await => {}
            checked => return checked,
        }
    }
}

/// Checks that a node has caught up. Voters always pass.
fn check_caught_up(core: &Core, raft: &Raft, id: NodeId) -> Result<(), MemberError> {
    let behind = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        if membership.membership().get_node(&id).is_none() {
            return Err(no_member(id));
        }
        if membership.voter_ids().any(|voter| voter == id) {
            return Ok(());
        }
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|all| all.get(&id).copied().flatten());
        metrics
            .last_log_index
            .unwrap_or(0)
            .saturating_sub(matched.map_or(0, |id| id.index))
    };
    let reason = if !core.is_reachable(id) {
        "does not respond".to_owned()
    } else if core.has_hung_disk(id) {
        "has a hung disk".to_owned()
    } else if behind > CAUGHT_UP_ENTRIES {
        format!("is {behind} entries behind")
    } else {
        return Ok(());
    };
    Err(MemberError::Conflict(format!(
        "node {id} {reason}: a voter must be caught up"
    )))
}
