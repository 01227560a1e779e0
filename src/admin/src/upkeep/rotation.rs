//! `/v1/cluster/rotation`.

use std::collections::BTreeMap;

use axum::extract::Request;
use http::StatusCode;
use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_identity::secrets::rotation::{Holder, unreadable};
use raftgate_model::upkeep::{Rotation, SoleAuthority};
use raftgate_model::{State, Stored as _};
use raftgate_raft::{Node, RotationStep};

use super::{checked_state, invitations, signing_node, write};
use crate::protocol::call::Admitted;
use crate::protocol::fields::read;
use crate::protocol::problem::Problem;
use crate::protocol::render::node_list;
use crate::protocol::render::{Reply, json_at, ok_at};
use crate::{Shared, upgrade};

pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let state = checked_state(&shared, &call).await?;
    let node = shared.admin.cluster.node();
    let progress = node.and_then(Node::rotation);
    let stored = unreadable(&state, &[])
        .into_iter()
        .filter_map(|(holder, _)| match &holder {
            Holder::Status(key) if key.starts_with(raftgate_model::login::LoginKey::PREFIX) => None,
            _ => Some(holder.to_string()),
        });
    let unrotated = node.into_iter().flat_map(Node::unrotated_secrets);
    let body = api::Rotation {
        step: match progress.as_ref().map(|progress| progress.step) {
            None => api::RotationStep::None,
            Some(RotationStep::Spreading) => api::RotationStep::Spreading,
            Some(RotationStep::Ready(_)) => api::RotationStep::Ready,
            Some(RotationStep::Distrusting | RotationStep::Rekeying) => {
                api::RotationStep::Finishing
            }
        },
        waiting_for: progress
            .map(|progress| progress.waiting)
            .unwrap_or_default(),
        authority: node
            .and_then(Node::signing_key)
            .map(|key| key.certificate()),
        secrets: stored.unique().collect(),
        unrotated_secrets: Some(unrotated.map(|holder| holder.to_string()).collect()),
        has_key_file: !shared.admin.live.keyring().file_ids().is_empty(),
        has_transition: node
            .and_then(Node::signing_key)
            .is_none_or(|key| key.allows_link()),
    };
    Ok(ok_at(state.revision(), &body))
}

pub(crate) async fn begin(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body: api::NewRotation = read(&shared, &call, request).await?;
    let state = checked_state(&shared, &call).await?;
    let (node, _) = signing_node(&shared)?;
    check_resealing(&shared, &state)?;
    check_can_finish(node)?;
    let permanent = node
        .status()
        .members
        .into_iter()
        .filter(|member| !member.is_ephemeral());
    let members = BTreeMap::from_iter(permanent.map(|member| (member.id, member.peer_address)));
    let actual = members
        .iter()
        .map(|(id, address)| format!("{id}={address}"))
        .sorted()
        .collect_vec();
    if body.members.iter().sorted().ne(&actual) {
        return Err(Problem::conflict(format!(
            "the members are {}; check them, and confirm exactly those",
            actual.join(", ")
        )));
    }
    let mut documents = invitations::removals(&state, |_| true);
    // Members that were removed meanwhile stay listed, because they may have the new key.
    let earlier = Rotation::read(state.status(), "")
        .into_iter()
        .flat_map(|rotation| rotation.members);
    let members = earlier.chain(members).collect();
    documents.push(Rotation { members }.put(""));
    write(&shared, &call, documents).await?;
    Ok(json_at(
        StatusCode::ACCEPTED,
        state.revision(),
        &api::Rotation {
            step: api::RotationStep::Spreading,
            ..api::Rotation::default()
        },
    ))
}

/// Refuses to replace the cluster's encryption key if the history would have to keep the old one.
fn check_resealing(shared: &Shared, state: &State) -> Result<(), Problem> {
    let replaces_key = shared.admin.live.keyring().file_ids().is_empty();
    match upgrade::resealing_refusal(state) {
        Some(refusal) if replaces_key => Err(Problem::conflict(format!(
            "a rotation must encrypt the history's secrets again, so {refusal}"
        ))),
        _ => Ok(()),
    }
}

/// Refuses a rotation that would get stuck, because no node can join until it is finished.
fn check_can_finish(node: &Node) -> Result<(), Problem> {
    let obstacle = if let unable @ [_, ..] = &node.members_without_signer()[..] {
        format!("set `cluster.tls.ca_key` on {} first", node_list(unable))
    } else if node.rotation().is_some() {
        return Ok(());
    } else if let unable @ [_, ..] = &node.members_keeping_key()[..] {
        format!(
            "the rotation could not replace the private key of {}; upgrade raftgate there, or fix \
             the renewal that `raftgate status` reports",
            node_list(unable)
        )
    } else if !node.has_room_for_keys() {
        "the nodes have no room for another encryption key; take a backup, export the keys, and \
         restore them with `raftgate cluster create --from`, which replaces the CA too and skips \
         the oldest keys"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Problem::conflict(obstacle))
}

pub(crate) async fn finish(Admitted(shared, call): Admitted) -> Reply {
    let state = checked_state(&shared, &call).await?;
    let progress = signing_node(&shared)?.0.rotation();
    let progress = progress.ok_or_else(|| {
        Problem::conflict(
            "no rotation is unfinished; begin one with `raftgate cluster rotate`".to_owned(),
        )
    })?;
    check_resealing(&shared, &state)?;
    match progress.step {
        RotationStep::Spreading => {
            return Err(Problem::conflict(format!(
                "the new CA is missing on {}; start or remove those members, and run `raftgate \
                 cluster rotate` again",
                node_list(&progress.waiting)
            )));
        }
        RotationStep::Ready(id) => write(&shared, &call, vec![SoleAuthority(id).put("")]).await?,
        RotationStep::Distrusting | RotationStep::Rekeying => {}
    }
    Ok(json_at(
        StatusCode::ACCEPTED,
        state.revision(),
        &api::Rotation {
            step: api::RotationStep::Finishing,
            ..api::Rotation::default()
        },
    ))
}
