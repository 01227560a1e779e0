//! `/v1/cluster`, with its members, its leader and its feature level. [`raftgate_raft`] describes
//! each change and when it is rejected. Every response contains this node's view of the cluster
//! after the change.

use axum::extract::Request;
use axum::response::Response;
use http::{HeaderMap, StatusCode, header};
use raftgate_admission::at;
use raftgate_api::{self as api, field_names};
use raftgate_model::NodeId;
use raftgate_model::spec::FieldError;
use raftgate_raft::{MemberChange, MemberError, MemberStatus};
use serde_json::Value;

use crate::Shared;
use crate::protocol::body::Received;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::consistency::only_local;
use crate::protocol::fields::Fields;
use crate::protocol::fields::type_of;
use crate::protocol::headers::IDEMPOTENCY_KEY;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, json_at, ok_at};
use crate::protocol::target::Segments;

/// `GET /v1/cluster`: the cluster as this node sees it.
pub(crate) async fn cluster(Admitted(shared, call): Admitted) -> Reply {
    only_local(&call)?;
    shared.admin.cluster.refresh_status().await;
    let status = shared.admin.cluster.status();
    let state = shared.admin.cluster.state();
    let table_divergence = shared.admin.live.divergence();
    let body = api::ClusterStatus {
        cluster_id: status.cluster_id.as_deref().map(str::to_owned),
        cluster_name: status.cluster_name.to_string(),
        node_id: status.node_id,
        leader: status.leader,
        term: status.term,
        quorum: status.quorum,
        members: status.members.into_iter().map(member).collect(),
        revision: state.revision(),
        digest: state.digest().to_string(),
        state_digest: state.state_digest().to_string(),
        endpoints_version: state.endpoints().version(),
        endpoints_digest: state.endpoints().digest().to_string(),
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        purged_index: status.purged_index,
        storage_failed: status.storage_failed,
        bootstrap_failed: status.bootstrap_failed,
        feature_level: state.feature_level(),
        removed: status.removed,
        joint_voters: status.joint,
        diverged: status
            .diverged
            .or(table_divergence.map(|what| format!("live table: {what}"))),
        #[cfg(feature = "next-format")]
        note: state.note().into(),
    };
    Ok(ok_at(state.revision(), &body))
}

pub(crate) fn member(member: MemberStatus) -> api::Member {
    api::Member {
        id: member.id,
        role: member.role.as_str().to_owned(),
        peer_address: member.peer_address,
        admin_address: member.admin_address,
        version: member.version,
        revision: member.revision,
        digest: member.digest.map(|digest| digest.to_string()),
        published: member.published,
        lag_entries: member.lag_entries,
        reachable: member.reachable,
        diverged: member.diverged,
    }
}

/// `POST /v1/cluster/members`: adds a node that is waiting to join. The node becomes a learner. The
/// body is `{"peerAddress", "id"?}`.
pub(crate) async fn add(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body = body(&shared, &call, request).await?;
    let fields =
        Fields::read(&body, "", field_names::<api::AddMember>()).map_err(Problem::invalid)?;
    let address = peer_address(&fields)?;
    let id = fields
        .get("id")
        .map(|id| node_id(id, "/id"))
        .transpose()
        .map_err(invalid)?;
    call.confirm(&shared).await?;
    let added = shared
        .admin
        .cluster
        .add_member(address, id, call.deadline)
        .await
        .map_err(not_changed)?;
    Ok(members_response(&shared, StatusCode::CREATED, Some(added)))
}

/// `PUT /v1/cluster/members/{id}/address`: `{"peerAddress"}`
pub(crate) async fn put_address(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
    request: Request,
) -> Reply {
    let id = id_of_path(&id)?;
    let body = body(&shared, &call, request).await?;
    let fields =
        Fields::read(&body, "", field_names::<api::MoveMember>()).map_err(Problem::invalid)?;
    let address = peer_address(&fields)?;
    call.confirm(&shared).await?;
    let moved = shared.admin.cluster.move_member(id, address, call.deadline);
    moved.await.map_err(not_changed)?;
    Ok(members_response(&shared, StatusCode::OK, Some(id)))
}

fn peer_address(fields: &Fields<'_>) -> Result<String, Problem> {
    let address = fields.string("peerAddress").map_err(invalid)?;
    let authority = address.parse::<http::uri::Authority>().ok();
    match authority.and_then(|authority| authority.port_u16()) {
        Some(_) => Ok(address.to_owned()),
        None => Err(Problem::invalid_at(
            "/peerAddress",
            format!("{address:?} is not host:port"),
        )),
    }
}

/// `PATCH /v1/cluster/members/{id}`: `{"role": "voter" | "learner"}`
pub(crate) async fn patch(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
    request: Request,
) -> Reply {
    let id = id_of_path(&id)?;
    let body = body(&shared, &call, request).await?;
    let fields =
        Fields::read(&body, "", field_names::<api::ChangeMember>()).map_err(Problem::invalid)?;
    let role = fields.string("role").map_err(invalid)?;
    let change = match role {
        "voter" => MemberChange::Promote(id),
        "learner" => MemberChange::Demote(id),
        other => {
            return Err(Problem::invalid_at(
                "/role",
                format!("expected \"voter\" or \"learner\", found {other:?}"),
            ));
        }
    };
    apply_change(&shared, &call, change, Some(id)).await
}

/// `DELETE /v1/cluster/members/{id}`
pub(crate) async fn remove(
    Admitted(shared, call): Admitted,
    Segments(id): Segments<String>,
    request: Request,
) -> Reply {
    let id = id_of_path(&id)?;
    check(request.headers())?;
    apply_change(&shared, &call, MemberChange::Remove(id), None).await
}

/// `POST /v1/cluster/leader`: transfers leadership to the voter in `{"id"}`.
pub(crate) async fn lead(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body = body(&shared, &call, request).await?;
    let fields = Fields::read(&body, "", field_names::<api::TransferLeadership>())
        .map_err(Problem::invalid)?;
    let id = fields
        .required("id")
        .and_then(|id| node_id(id, "/id"))
        .map_err(invalid)?;
    apply_change(&shared, &call, MemberChange::Lead(id), Some(id)).await
}

/// `POST /v1/cluster/feature-level`: raises the feature level to `{"level"}`.
pub(crate) async fn raise_feature_level(
    Admitted(shared, call): Admitted,
    request: Request,
) -> Reply {
    let body = body(&shared, &call, request).await?;
    let fields = Fields::read(&body, "", field_names::<api::RaiseFeatureLevel>())
        .map_err(Problem::invalid)?;
    let level = fields.required("level").map_err(invalid)?;
    let level = level.as_u64().and_then(|level| u32::try_from(level).ok());
    let level =
        level.ok_or_else(|| Problem::invalid_at("/level", "expected a non-negative integer"))?;
    call.confirm(&shared).await?;
    shared
        .admin
        .cluster
        .raise_feature_level(level, call.deadline)
        .await
        .map_err(not_changed)?;
    let state = shared.admin.cluster.state();
    Ok(ok_at(
        state.revision(),
        &api::FeatureLevel {
            feature_level: state.feature_level(),
        },
    ))
}

/// `PUT /v1/note`: sets the `{"text"}` that `/v1/cluster` shows.
#[cfg(feature = "next-format")]
pub(crate) async fn put_note(Admitted(shared, call): Admitted, request: Request) -> Reply {
    let body = body(&shared, &call, request).await?;
    let text = body["text"].as_str().unwrap_or_default().to_owned();
    crate::write::proposal::propose(&shared, &call, raftgate_model::CommandBody::SetNote(text))
        .await?;
    Ok(members_response(&shared, StatusCode::OK, None))
}

/// Applies a change and responds with the member list. `about` identifies the affected member,
/// unless the change removes that member.
async fn apply_change(
    shared: &Shared,
    call: &Call,
    change: MemberChange,
    about: Option<NodeId>,
) -> Reply {
    call.confirm(shared).await?;
    shared
        .admin
        .cluster
        .change_member(change, call.deadline)
        .await
        .map_err(not_changed)?;
    Ok(members_response(shared, StatusCode::OK, about))
}

async fn body(shared: &Shared, call: &Call, request: Request) -> Result<Value, Problem> {
    let (parts, body) = request.into_parts();
    check(&parts.headers)?;
    let (value, _) = Received::read(&parts, body, &shared.budgets.bodies, call.deadline)
        .await?
        .json()
        .await?;
    Ok(value)
}

/// Rejects preconditions and idempotency keys. Idempotency keys are unnecessary because
/// membership changes are already idempotent.
fn check(headers: &HeaderMap) -> Result<(), Problem> {
    let unused = [header::IF_MATCH, header::IF_NONE_MATCH, IDEMPOTENCY_KEY]
        .into_iter()
        .find(|name| headers.contains_key(name));
    unused.map_or(Ok(()), |name| {
        Err(Problem::malformed(format!(
            "header {name} is not supported for this request"
        )))
    })
}

fn id_of_path(text: &str) -> Result<NodeId, Problem> {
    let id = text
        .parse()
        .ok()
        .filter(|&id: &NodeId| id > 0 && id.to_string() == text);
    id.ok_or_else(|| {
        Problem::not_found(format!(
            "{text:?} is not a member id: ids must be positive integers"
        ))
    })
}

fn node_id(value: &Value, path: &str) -> Result<NodeId, FieldError> {
    value.as_u64().filter(|&id| id > 0).ok_or_else(|| {
        let found = if value.is_number() {
            value.to_string()
        } else {
            type_of(value).to_owned()
        };
        at(
            path.to_owned(),
            format!("expected a member id (a positive integer), found {found}"),
        )
    })
}

/// Builds a response with this node's view of the members and the id of the affected member.
fn members_response(shared: &Shared, status: StatusCode, id: Option<NodeId>) -> Response {
    let cluster = shared.admin.cluster.status();
    let body = api::Membership {
        id,
        leader: cluster.leader,
        members: cluster.members.into_iter().map(member).collect(),
    };
    json_at(status, shared.admin.cluster.state().revision(), &body)
}

fn invalid(error: FieldError) -> Problem {
    Problem::invalid(vec![error])
}

fn not_changed(error: MemberError) -> Problem {
    match error {
        MemberError::NotFound(reason) => Problem::not_found(reason),
        MemberError::Conflict(reason) => Problem::conflict(reason),
        MemberError::Refused(reason) => Problem::invalid_at("", reason),
        MemberError::NotApplied { reason, .. } => {
            Problem::unavailable(format!("nothing was changed: {reason}"))
        }
        MemberError::Unknown(reason) => {
            Problem::unknown_outcome(format!("the membership may have changed: {reason}"))
        }
    }
}
