//! Lets an empty node join a running cluster as a learner.
//!
//! 1. The node sends a join request to any member. The address comes from `--join` or from a
//!    member's invitation.
//! 2. That member forwards the request to the leader, which calls the node back at its advertised
//!    address. A wrong address therefore fails here instead of producing an unreachable learner.
//! 3. The leader commits a membership with the new learner and its incarnation. If the node has no
//!    ID, it gets the next unused one. The leader responds with the cluster ID.
//! 4. The node syncs its identity and starts its Raft core. It does not vote until it is promoted.
//!
//! If the response is lost and the request is repeated, the leader recognises the node by its
//! incarnation. A node that crashes between steps 3 and 4 leaves an orphaned learner, and its next
//! attempt fails with a message that names the learner to remove.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use raftgate_base::pb::peer as pb;
use raftgate_model::upkeep::Enrolment;
use raftgate_model::{EPHEMERAL_IDS, NodeId, State};
use tokio::time::Instant;

use super::{Proposed, describe, levels};
use crate::ephemeral::roster::{Change, Roster};
use crate::error::{MemberError, NotAppliedKind};
use crate::membership::formation::Formation;
use crate::node_core::Core;
use crate::peers::identity::PROTOCOL;
use crate::peers::{CallError, Peer, call, wire};
use crate::shared::Shared;
use crate::store::{AppliedState, ClusterId, Incarnation, Member};
use crate::upkeep::enrolment;
use crate::{membership, proposals};

/// The maximum length of an advertised address.
const ADDRESS_BYTES_MAX: usize = 300;

/// A node that has requested to join.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    node_id: Option<NodeId>,
    member: Member,
}

impl Candidate {
    pub(crate) fn read(
        request: &pb::JoinRequest,
        cluster_name: &str,
        state: &State,
    ) -> Result<Candidate, MemberError> {
        let refused = |reason: String| Err(MemberError::Refused(reason));
        if request.protocol != PROTOCOL {
            return refused(format!(
                "the joining node uses protocol {}, but this cluster uses {PROTOCOL}",
                request.protocol
            ));
        }
        if request.cluster_name != cluster_name {
            return refused(format!(
                "the joining node's cluster.name is {:?}, but this cluster's is {cluster_name:?}",
                request.cluster_name
            ));
        }
        levels::check_joining(request, state)?;
        if request.peer_address.len().max(request.admin_address.len()) > ADDRESS_BYTES_MAX {
            return refused(format!(
                "an advertised address is longer than {ADDRESS_BYTES_MAX} bytes"
            ));
        }
        let incarnation = wire::read_incarnation(&request.incarnation);
        let incarnation = incarnation.map_err(|error| MemberError::Refused(error.to_string()))?;
        let peer_address = request.peer_address.clone();
        let admin_address = request.admin_address.clone();
        let node_id = Some(request.node_id).filter(|&id| id != 0);
        Ok(Candidate {
            node_id,
            member: Member {
                peer_address,
                admin_address,
                incarnation,
            },
        })
    }
}

/// The leader's decision about an acceptable candidate.
#[derive(Debug, PartialEq, Eq)]
enum JoinDecision {
    /// The candidate is already a member with this ID.
    Member(NodeId),
    /// The candidate may join with this ID.
    Admit(NodeId),
}

/// The advice given to a node that cannot join with its current ID.
const NEW_ID_ADVICE: &str = "join under a new ID. Remove `node_id`; with TLS the certificate in \
                             `cluster.tls.cert` sets the ID, so replace it and its key (raftgate \
                             certs node)";

fn decide_join(
    candidate: &Candidate,
    members: &BTreeMap<NodeId, Member>,
    removed: impl Fn(NodeId) -> bool,
    last_removed: Option<NodeId>,
) -> Result<JoinDecision, MemberError> {
    let refused = |reason: String| Err(MemberError::Refused(reason));
    let requested = &candidate.member;
    if let Some((&id, known)) = members
        .iter()
        .find(|(_, member)| member.incarnation == requested.incarnation)
    {
        return if known.peer_address == requested.peer_address
            && candidate.node_id.is_none_or(|requested| requested == id)
        {
            Ok(JoinDecision::Member(id))
        } else {
            refused(format!(
                "the joining node is already member {id} at {}",
                known.peer_address
            ))
        };
    }
    if let Some((id, _)) = members
        .iter()
        .find(|(_, member)| member.peer_address == requested.peer_address)
    {
        let address = &requested.peer_address;
        return refused(format!(
            "{address} is the address of member {id}, which had a different data directory: \
             remove that member first (raftgate cluster remove {id})"
        ));
    }
    match candidate.node_id {
        // Use the next ID after the highest that any current or former member has had.
        None => Ok(JoinDecision::Admit(
            members
                .keys()
                .copied()
                .rfind(|id| !EPHEMERAL_IDS.contains(id))
                .max(last_removed)
                .unwrap_or(0)
                + 1,
        )),
        Some(id) if members.contains_key(&id) => refused(format!(
            "node {id} is already a member with a different data directory: remove it (raftgate \
             cluster remove {id}) and {NEW_ID_ADVICE}"
        )),
        Some(id) if removed(id) => refused(format!(
            "node {id} was removed, and IDs are never reused: {NEW_ID_ADVICE}"
        )),
        Some(id) => Ok(JoinDecision::Admit(id)),
    }
}

/// Adds a node as a learner. A follower forwards the request to the leader.
pub(crate) async fn admit(
    shared: &Arc<Shared>,
    request: pb::JoinRequest,
    is_ephemeral: bool,
    deadline: Instant,
) -> Result<(ClusterId, NodeId), MemberError> {
    let core = &shared.core;
    let cluster = core.identity.cluster_id();
    let later = |reason: &str| MemberError::not_applied(NotAppliedKind::NoLeader, reason);
    let cluster = cluster.ok_or_else(|| later("this node does not belong to a cluster yet"))?;
    if core.tiers.is_own_ephemeral {
        return Err(later("this node is ephemeral: join through a voter"));
    }
    let former = wire::read_cluster_id(&request.cluster_id);
    let former = former.map_err(|error| MemberError::Refused(error.to_string()))?;
    if let Some(former) = former.filter(|former| *former != cluster)
        && !(is_ephemeral && core.states.borrow().succeeds(&former.to_string()))
    {
        return Err(MemberError::Refused(format!(
            "the joining node serves the configuration of cluster {former}, and cluster \
             {cluster} was not recovered or restored from it; restart the node to join anyway"
        )));
    }
    proposals::raft_to_propose(core)?;
    let candidate = Candidate::read(&request, &core.identity.cluster_name, &core.state())?;
    let leader = core.leader().ok_or_else(|| later("no leader"))?;
    if leader == core.node_id() {
        let admitted = match is_ephemeral {
            true => admit_ephemeral(core, &shared.roster, candidate, deadline).await,
            false => admit_here(shared, candidate, deadline).await,
        };
        return admitted.map(|id| (cluster, id));
    }
    if request.forwarded {
        return Err(later("this node is no longer the leader"));
    }
    let peer = core
        .member(leader)
        .map_err(|error| later(&error.to_string()))?;
    let wait = deadline.saturating_duration_since(Instant::now());
    let request = pb::JoinRequest {
        forwarded: true,
        ..request
    };
    read_response(send_join(&peer, request, is_ephemeral, wait).await)
}

async fn admit_ephemeral(
    core: &Core,
    roster: &Roster,
    mut candidate: Candidate,
    deadline: Instant,
) -> Result<NodeId, MemberError> {
    if !core.tiers.is_active() {
        let reason = "the cluster accepts no ephemeral nodes yet; see `raftgate status`";
        return Err(MemberError::not_applied(
            NotAppliedKind::Unsupported,
            reason,
        ));
    }
    // With TLS, this requires the proxy certificate at the advertised address.
    let claimed = candidate.node_id.replace(EPHEMERAL_IDS.start);
    verify_address(core, &candidate).await?;
    if claimed.is_some() {
        // The node only checks its membership. Any other ID makes it join again with a new store, so
        // a member that was added now would never run.
        proposals::check_quorum(core)?;
        let known = member_id(
            core.tiers.membership().nodes(),
            candidate.member.incarnation,
        );
        return Ok(known.unwrap_or(EPHEMERAL_IDS.end));
    }
    roster
        .submit(Change::Join(candidate.member), deadline)
        .await
}

async fn admit_here(
    shared: &Arc<Shared>,
    candidate: Candidate,
    deadline: Instant,
) -> Result<NodeId, MemberError> {
    let core = &shared.core;
    let raft = proposals::raft_to_propose(core)?;
    let turn = shared.turns.turn(deadline).await?;
    let seen = membership::settled(core, &raft, deadline).await?;
    let members = seen
        .nodes()
        .map(|(id, member)| (*id, member.clone()))
        .collect();
    let decision = {
        let applied = core.applied.borrow();
        let state = &applied.state;
        decide_join(
            &candidate,
            &members,
            |id| state.removed_member(id).is_some(),
            state
                .last_removed_member()
                .max(Enrolment::by_node(state).map(|(id, _)| id).max()),
        )?
    };
    let id = match decision {
        JoinDecision::Member(id) => return Ok(id),
        JoinDecision::Admit(id) => id,
    };
    if core.tiers.is_ephemeral(id) {
        return Err(MemberError::Refused(format!(
            "the ID {id} is reserved for ephemeral nodes: use one below {}",
            EPHEMERAL_IDS.start
        )));
    }
    enrolment::check_invited(core, id)?;
    verify_address(core, &candidate).await?;
    let changes = ChangeMembers::AddNodes(BTreeMap::from([(id, candidate.member)]));
    let proposed = Proposed {
        changes,
        retain: true,
        seen: *seen.log_id(),
    };
    let (_, after) = membership::propose_members(core, &raft, turn, proposed, deadline).await?;
    tracing::info!(id, before = %describe(&seen), %after, "a node has joined as a learner");
    if Enrolment::by_node(&core.state()).any(|(enrolled, _)| enrolled == id) {
        shared.attached.audit("join", [id]);
    }
    Ok(id)
}

/// Checks that the candidate is reachable at its advertised address.
async fn verify_address(core: &Core, candidate: &Candidate) -> Result<(), MemberError> {
    let address = &candidate.member.peer_address;
    let greeted = core.greet(address, candidate.node_id).await;
    let (_, hello) = greeted.map_err(|error| {
        let reason = format!(
            "no response from the joining node at {address}, which the leader must be able to \
             reach (see `cluster.advertise`): {error}"
        );
        MemberError::not_applied(NotAppliedKind::NoLeader, reason)
    })?;
    if hello.incarnation[..] != candidate.member.incarnation.0 {
        return Err(MemberError::Refused(format!(
            "a different node responded at the advertised address {address}"
        )));
    }
    Ok(())
}

/// Invites a node that has no cluster to join this one, and waits until it is a member.
pub(crate) async fn add_member(
    shared: &Arc<Shared>,
    peer_address: &str,
    node_id: Option<NodeId>,
    deadline: Instant,
) -> Result<NodeId, MemberError> {
    let core = &shared.core;
    proposals::raft_to_propose(core)?;
    let no_leader = |reason: String| MemberError::not_applied(NotAppliedKind::NoLeader, reason);
    // If the cluster was just formed, this node may not have applied the first membership yet.
    let own = |applied: &AppliedState| {
        let member = applied.membership.membership().get_node(&core.node_id());
        member.map(|member| member.peer_address.clone())
    };
    let mut applied = core.applied.clone();
    let is_member =
        tokio::time::timeout_at(deadline, applied.wait_for(|applied| own(applied).is_some())).await;
    let join_address = is_member.ok().and_then(|applied| own(&*applied.ok()?));
    let join_address =
        join_address.ok_or_else(|| no_leader("this node is not a cluster member".to_owned()))?;
    let request = pb::InviteRequest {
        node_id: node_id.unwrap_or(0),
        cluster_name: core.identity.cluster_name.to_string(),
        join_address,
        protocol: PROTOCOL,
    };
    let peer = core
        .peers
        .at(peer_address, node_id)
        .map_err(|error| MemberError::Refused(error.to_string()))?;
    let wait = deadline.saturating_duration_since(Instant::now());
    let mut client = peer.control();
    let response = call(wait, client.invite(request)).await;
    let response =
        response.map_err(|error| no_leader(format!("the node at {peer_address}: {error}")))?;
    if !response.refused.is_empty() {
        return Err(MemberError::Refused(format!(
            "the node at {peer_address}: {}",
            response.refused
        )));
    }
    let incarnation = wire::read_incarnation(&response.incarnation)
        .map_err(|error| MemberError::Refused(error.to_string()))?;
    let joined =
        applied.wait_for(|applied| member_id(applied.membership.nodes(), incarnation).is_some());
    match tokio::time::timeout_at(deadline, joined).await {
        Ok(Ok(applied)) => Ok(member_id(applied.membership.nodes(), incarnation).unwrap_or(0)),
        Ok(Err(_)) => Err(MemberError::Unknown("this node is stopping".to_owned())),
        Err(_) => Err(MemberError::Unknown(format!(
            "the node at {peer_address} was invited but has not joined yet; see its log for the \
             reason"
        ))),
    }
}

/// Accepts an invitation if this node has no cluster and is waiting for one.
pub(crate) fn accept_invitation(
    core: &Core,
    formation: &Formation,
    request: &pb::InviteRequest,
) -> pb::InviteResponse {
    let refuse = |refused: String| pb::InviteResponse {
        refused,
        incarnation: Bytes::new(),
    };
    if let Some(cluster) = core.identity.cluster_text() {
        return refuse(format!("it already belongs to cluster {cluster}"));
    }
    if core.tiers.is_own_ephemeral {
        return refuse("it is ephemeral, so it joins by itself".to_owned());
    }
    if request.protocol != PROTOCOL {
        return refuse(format!(
            "it uses protocol {PROTOCOL}, not {}",
            request.protocol
        ));
    }
    if request.cluster_name != *core.identity.cluster_name {
        return refuse(format!(
            "its cluster.name is {:?}, not {:?}",
            core.identity.cluster_name, request.cluster_name
        ));
    }
    let own = core.node_id();
    if own != 0 && request.node_id != 0 && own != request.node_id {
        return refuse(format!("its node_id is {own}, not {}", request.node_id));
    }
    if !formation.initial_members.is_empty() {
        return refuse(
            "it has cluster.initial_members set, so it forms its own cluster".to_owned(),
        );
    }
    let node_id = Some(request.node_id).filter(|&id| id != 0);
    formation.join_target.send_replace(Some(JoinTarget {
        address: request.join_address.clone(),
        node_id,
    }));
    pb::InviteResponse {
        refused: String::new(),
        incarnation: Bytes::copy_from_slice(&core.identity.incarnation().0),
    }
}

/// The addresses of the members to contact for joining, separated by commas, and the ID to request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JoinTarget {
    pub(crate) address: String,
    pub(crate) node_id: Option<NodeId>,
}

fn member_id<'a>(
    mut members: impl Iterator<Item = (&'a NodeId, &'a Member)>,
    incarnation: Incarnation,
) -> Option<NodeId> {
    members
        .find(|(_, member)| member.incarnation == incarnation)
        .map(|(id, _)| *id)
}

pub(super) async fn send_join(
    peer: &Peer,
    request: pb::JoinRequest,
    is_ephemeral: bool,
    limit: Duration,
) -> Result<pb::JoinResponse, CallError> {
    let mut client = peer.bulk();
    match is_ephemeral {
        true => call(limit, client.join_ephemeral(request)).await,
        false => call(limit, client.join(request)).await,
    }
}

/// Converts the result of a join request into its response message.
pub(crate) fn response(result: Result<(ClusterId, NodeId), MemberError>) -> pb::JoinResponse {
    use pb::join_response::Result;
    let result = match result {
        Ok((cluster, node_id)) => Result::Joined(pb::Joined {
            cluster_id: Bytes::copy_from_slice(&cluster.0),
            node_id,
        }),
        Err(MemberError::Refused(reason)) => Result::Refused(reason),
        Err(MemberError::NotApplied { reason, .. }) => Result::Later(reason),
        Err(error) => Result::Later(error.to_string()),
    };
    pb::JoinResponse {
        result: Some(result),
    }
}

pub(super) fn read_response(
    response: Result<pb::JoinResponse, CallError>,
) -> Result<(ClusterId, NodeId), MemberError> {
    use pb::join_response::Result as JoinResult;
    let later = |reason: String| MemberError::not_applied(NotAppliedKind::NoLeader, reason);
    match response.map_err(|error| later(error.to_string()))?.result {
        Some(JoinResult::Joined(joined)) => {
            let cluster = wire::read_cluster_id(&joined.cluster_id)
                .map_err(|error| later(error.to_string()))?;
            let cluster = cluster.filter(|_| joined.node_id != 0).ok_or_else(|| {
                later("the response is missing the cluster ID or node ID".to_owned())
            })?;
            Ok((cluster, joined.node_id))
        }
        Some(JoinResult::Refused(reason)) => Err(MemberError::Refused(reason)),
        Some(JoinResult::Later(reason)) => Err(later(reason)),
        None => Err(later("an empty response".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::member;

    #[test]
    fn admission_depends_on_id_address_and_incarnation() {
        let members = BTreeMap::from([(1, member(1, 1)), (2, member(2, 2))]);
        let decision = |id: Option<NodeId>, member: Member| {
            decide_join(
                &Candidate {
                    node_id: id,
                    member,
                },
                &members,
                |id| id == 5,
                Some(5),
            )
            .map_err(|error| error.to_string())
        };
        assert_eq!(
            decision(None, member(3, 3)),
            Ok(JoinDecision::Admit(6)),
            "ids of removed members are not given again"
        );
        assert_eq!(decision(Some(4), member(3, 3)), Ok(JoinDecision::Admit(4)));
        assert_eq!(
            decision(Some(2), member(2, 2)),
            Ok(JoinDecision::Member(2)),
            "a repeated request"
        );
        assert_eq!(decision(None, member(2, 2)), Ok(JoinDecision::Member(2)));
        for (id, requested, expected) in [
            (
                Some(2),
                member(3, 3),
                "node 2 is already a member with a different data directory",
            ),
            (
                Some(5),
                member(3, 3),
                "node 5 was removed, and IDs are never reused",
            ),
            (None, member(2, 3), "h:2 is the address of member 2"),
            (Some(3), member(2, 2), "is already member 2 at h:2"),
            (None, member(3, 2), "is already member 2 at h:2"),
        ] {
            let refused = decision(id, requested.clone()).unwrap_err();
            assert!(
                refused.contains(expected),
                "{id:?} {requested:?}: {refused}"
            );
        }
    }
}
