//! Changes a member's peer address.
//!
//! Two processes with one ID could vote twice, so the old address must be silent, and the process at
//! the new one must have the member's data directory. A voter keeps its vote only if that process has
//! every entry that the member has acknowledged to this leader. Otherwise it may be an older copy, so
//! it moves as a learner, and is promoted once it has caught up.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::ChangeMembers;
use raftgate_base::pb::peer as pb;
use raftgate_model::NodeId;
use tokio::time::Instant;

use super::{MEMBER_POLL_TIMEOUT, MemberChange, Proposed, no_member};
use crate::error::MemberError;
use crate::health::troubles::TroubleKind;
use crate::membership::{checks, other_cluster};
use crate::node_core::Core;
use crate::peers::call;
use crate::peers::exclusions::Standing;
use crate::shared::Shared;
use crate::store::Member;
use crate::{membership, proposals};

/// The process at the new address.
struct Arrival {
    member: Member,
    /// Whether it has everything that the member has acknowledged.
    is_complete: bool,
}

/// Moves a member as the leader. Returns the log index of the resulting membership.
pub(crate) async fn move_here(
    shared: &Arc<Shared>,
    id: NodeId,
    address: &str,
    deadline: Instant,
) -> Result<u64, MemberError> {
    let core = &shared.core;
    let raft = proposals::raft_to_propose(core)?;
    let turn = shared.turns.turn(deadline).await?;
    let seen = membership::settled(core, &raft, deadline).await?;
    let old = seen.get_node(&id).ok_or_else(|| no_member(id))?;
    if core.tiers.is_ephemeral(id) {
        return Err(MemberError::Refused(format!(
            "node {id} is ephemeral: restart it, and it joins with its new address"
        )));
    }
    if old.peer_address == address {
        return Ok(seen.log_id().map_or(0, |id| id.index));
    }
    let arrival = tokio::time::timeout_at(deadline, verify_move(core, id, old, address)).await;
    let arrival = arrival.map_err(|_| {
        MemberError::Conflict("the check of both addresses did not finish in time".to_owned())
    })??;
    let is_demoted = !arrival.is_complete && seen.voter_ids().any(|voter| voter == id);
    let mut changes = vec![ChangeMembers::SetNodes(BTreeMap::from([(
        id,
        arrival.member,
    )]))];
    if is_demoted {
        let rest = Vec::from_iter(seen.voter_ids().filter(|&voter| voter != id));
        checks::check_voters(shared, &rest, deadline).await?;
        changes.push(ChangeMembers::RemoveVoters([id].into()));
    }
    let proposed = Proposed {
        changes: ChangeMembers::Batch(changes),
        retain: true,
        seen: *seen.log_id(),
    };
    let (index, _) = membership::propose_members(core, &raft, turn, proposed, deadline).await?;
    tracing::info!(
        id,
        from = old.peer_address,
        to = address,
        "a member has moved"
    );
    if !is_demoted {
        return Ok(index);
    }
    let is_behind = || {
        core.tiers
            .matched(id)
            .is_none_or(|matched| matched.index < index)
            || shared.exclusions.standing(id) != Standing::Trusted
    };
    while is_behind() && core.pause(deadline).await {}
    let promoted = match is_behind() {
        true => Err("it has not caught up".to_owned()),
        false => (membership::change_here(shared, MemberChange::Promote(id), deadline).await)
            .map_err(|error| error.to_string()),
    };
    promoted.map_err(|reason| {
        MemberError::Conflict(format!(
            "node {id} has moved, but is a learner for now ({reason}): run `raftgate cluster \
             promote {id}`"
        ))
    })
}

async fn verify_move(
    core: &Core,
    id: NodeId,
    old: &Member,
    address: &str,
) -> Result<Arrival, MemberError> {
    let (at_old, at_new) = tokio::join!(
        core.greet(&old.peer_address, Some(id)),
        core.greet(address, Some(id))
    );
    let no_response = |error| {
        MemberError::Conflict(format!(
            "node {id} does not respond at {address}: start it there first ({error})"
        ))
    };
    let (peer, hello) = at_new.map_err(no_response)?;
    let is_member = |hello: &pb::HelloResponse| {
        hello.node_id == id
            && hello.incarnation[..] == old.incarnation.0
            && other_cluster::is_of_own_cluster(core, hello)
    };
    if !is_member(&hello) {
        return Err(MemberError::Refused(format!(
            "the node at {address} does not have the data directory of member {id}: to replace \
             that member, remove it and add the node under a new ID"
        )));
    }
    let at_old = at_old.ok().map(|(_, hello)| hello).filter(is_member);
    // One process may have two names.
    if at_old
        .as_ref()
        .is_some_and(|other| other.process != hello.process || hello.process == 0)
    {
        return Err(MemberError::Conflict(format!(
            "node {id} still responds at {}: stop that process, and make sure that it cannot \
             return",
            old.peer_address
        )));
    }
    let request = pb::StatusRequest {
        polls_voters: false,
        header: Some(core.identity.header(id)),
        stray_address: String::new(),
    };
    let limit = core
        .timing
        .for_call_to(id, MEMBER_POLL_TIMEOUT.max(core.timing.lease()));
    let status = call(limit, peer.bulk().status(request)).await;
    let status = status.map_err(no_response)?;
    if status
        .troubles
        .contains_key(TroubleKind::FurtherWrites.name())
        || status
            .applied
            .is_some_and(|applied| applied.index > core.tiers.last_log_index())
    {
        return Err(MemberError::Refused(format!(
            "the node at {address} has changes that this cluster lacks: back it up and replace it"
        )));
    }
    let matched = core.tiers.matched(id);
    Ok(Arrival {
        member: Member {
            peer_address: address.to_owned(),
            admin_address: hello.admin_address,
            incarnation: old.incarnation,
        },
        is_complete: at_old.is_some()
            || hello.process == core.identity.process
            || matched.is_some_and(|it| status.last_log_index >= it.index),
    })
}
