//! `/v1/cluster/invitations`.

use axum::extract::Request;
use http::StatusCode;
use raftgate_api as api;
use raftgate_identity::tls::InvitationCode;
use raftgate_model::upkeep::{Enrolment, Invitation};
use raftgate_model::{NodeId, State, Stored as _};
use raftgate_raft::{MemberStatus, Role};

use super::{Documents, checked_state, duration, signing_node, write};
use crate::Shared;
use crate::protocol::call::Admitted;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, json_at, now, ok_at, time};
use crate::protocol::target::Segments;

const OPEN_MAX: usize = 100;
const ADDRESSES_MAX: usize = 3;
const WEEK_SECONDS: u64 = 7 * 86_400;

pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let state = checked_state(&shared, &call).await?;
    Ok(ok_at(state.revision(), &open(&shared, &state)))
}

pub(crate) async fn create(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let api::NewInvitation {
        expires_in,
        replaces,
    } = read(&shared, &call, request).await?;
    let lifetime = duration(expires_in.as_deref(), "/expiresIn", 1..=WEEK_SECONDS)?
        .unwrap_or(Invitation::LIFETIME);
    let state = checked_state(&shared, &call).await?;
    let (node, key) = signing_node(&shared)?;
    if node.rotation().is_some() {
        return Err(Problem::conflict(
            "the CA is being replaced; run `raftgate cluster rotate --finish` first".to_owned(),
        ));
    }
    if open(&shared, &state).items.len() >= OPEN_MAX {
        return Err(Problem::conflict(format!(
            "{OPEN_MAX} invitations are open; revoke one first"
        )));
    }
    let mut members = node.status().members;
    members.retain(|member| !member.is_ephemeral());
    if let Some(id) = replaces.filter(|&id| members.iter().all(|member| member.id != id)) {
        return Err(Problem::invalid_at(
            "/replaces",
            format!(
                "node {id} is not a permanent member; if it was removed, invite without --replace"
            ),
        ));
    }
    let is_replaced_learner =
        |member: &MemberStatus| Some(member.id) == replaces && member.role == Role::Learner;
    let replaces_learner = members.iter().any(is_replaced_learner);
    let unable = node.members_without_signer();
    members.retain(|member| member.reachable && !unable.contains(&member.id));
    members.sort_by_key(|member| Some(member.id) == replaces);
    let addresses = members
        .into_iter()
        .take(ADDRESSES_MAX)
        .map(|member| member.peer_address)
        .collect();
    let ticket = InvitationCode::new(key.id, addresses)
        .map_err(|error| Problem::internal(error.to_string()))?;
    let (id, hash) = InvitationCode::identify(&ticket.secret);
    let author = &call.principal;
    let file_token = author.proof.fingerprint();
    let end = now().plus_millis(lifetime.as_secs() * 1000);
    let invitation = Invitation {
        hash,
        authority: key.id,
        expires_at: author.expires_at.map_or(end, |own| own.min(end)),
        uses: 1,
        replaces,
        replaces_learner,
        author: author.actor(),
        credential: author.credential.clone(),
        node: author
            .node
            .map(|node| node.id)
            .or(file_token.map(|_| node.node_id()))
            // Its removal must not revoke the invitation of its own successor.
            .filter(|&id| Some(id) != replaces),
        file_token,
    };
    // For a week, a refusal can still say that an invitation has expired.
    let mut documents = removals(&state, |old| {
        old.expires_at.plus_millis(WEEK_SECONDS * 1000) < now()
    });
    documents.push(invitation.put(&id));
    call.trail.invitation(&id);
    write(&shared, &call, documents).await?;
    let body = api::Invitation {
        text: Some(ticket.text()),
        ..describe(&state, &id, invitation, Vec::new())
    };
    Ok(json_at(StatusCode::CREATED, state.revision(), &body))
}

pub(crate) async fn revoke(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
) -> Reply {
    let state = checked_state(&shared, &call).await?;
    if Invitation::read(state.status(), &id).is_none() {
        return Err(Problem::not_found(
            "no invitation has this ID; see `raftgate cluster invite --list`",
        ));
    }
    call.trail.invitation(&id);
    write(&shared, &call, vec![Invitation::remove(&id)]).await?;
    let mut remaining = open(&shared, &state);
    remaining.items.retain(|invitation| invitation.id != id);
    Ok(ok_at(state.revision(), &remaining))
}

/// Returns the removals of the invitations whose author's token has left this node's file.
pub(super) fn orphaned(shared: &Shared, own: NodeId) -> Documents {
    removals(&shared.admin.cluster.state(), |invitation| {
        invitation.node == Some(own)
            && invitation
                .file_token
                .is_some_and(|token| !shared.admin.callers.has_admin_token(token))
    })
}

pub(super) fn removals(state: &State, is_removed: impl Fn(&Invitation) -> bool) -> Documents {
    let removed = Invitation::all(state.status()).filter(|(_, invitation)| is_removed(invitation));
    removed.map(|(id, _)| Invitation::remove(id)).collect()
}

/// Returns the invitations through which a machine can still become a member.
fn open(shared: &Shared, state: &State) -> api::Invitations {
    let members = shared.admin.cluster.status().members;
    let has_joined =
        |id| members.iter().any(|member| member.id == id) || state.removed_member(id).is_some();
    let enrolled = Vec::from_iter(Enrolment::by_node(state).filter(|(id, _)| !has_joined(*id)));
    let describe_open = |(id, invitation): (&str, Invitation)| {
        // The certificate of the last use outlasts the invitation.
        let last_join = invitation
            .expires_at
            .plus_millis(Invitation::LIFETIME.as_secs() * 1000);
        let own = enrolled
            .iter()
            .filter(|(_, enrolment)| enrolment.invitation == id && now() < last_join);
        let described = describe(state, id, invitation, own.map(|(node, _)| *node).collect());
        (described.uses_left > 0 || !described.pending.is_empty()).then_some(described)
    };
    let unrevoked = Invitation::all(state.status())
        .filter(|(id, _)| Invitation::unrevoked(state, id).is_some());
    api::Invitations {
        items: unrevoked.filter_map(describe_open).collect(),
    }
}

fn describe(
    state: &State,
    id: &str,
    invitation: Invitation,
    pending: Vec<NodeId>,
) -> api::Invitation {
    let has_expired = invitation.expires_at <= now();
    api::Invitation {
        id: id.to_owned(),
        uses_left: if has_expired {
            0
        } else {
            invitation.uses_left(state, id)
        },
        pending,
        author: invitation.author,
        expires_at: time(invitation.expires_at),
        replaces: invitation.replaces,
        text: None,
    }
}
