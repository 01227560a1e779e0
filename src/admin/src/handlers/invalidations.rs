//! The calls that invalidate something on all nodes. They write status documents, which no rollback
//! reverts.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State as Shares};
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Shared;
use crate::api::{self, field_names};
use crate::model::login::Logout;
use crate::model::{CommandBody, Kind, Name, ResourceKey, StatusChanges};
use crate::protocol::body::Received;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::{json_at, now};
use crate::write::content::{Fields, at};
use crate::write::write_result::Served;
use crate::write::{Shape, propose, result_of};

/// `POST /v1/logouts`
pub(crate) async fn log_out(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
    call.principal
        .check_unscoped("end sessions, because teams share the policies with a login")?;
    let body: api::Logout = read(&shared, &call, request).await?;
    let subject = body.subject.as_deref().map(str::trim);
    if subject.is_some_and(str::is_empty) || subject.is_some() == body.all {
        return Err(Problem::invalid(vec![at(
            "/subject",
            "name one user, or set `all` instead",
        )]));
    }
    let state = call.read(&shared).await?;
    let has_login = |name: &Name| {
        let policy = state.get(&ResourceKey::new(Kind::Policy, name.clone()));
        let spec = policy.and_then(|it| serde_json::from_slice::<Value>(&it.spec).ok());
        spec.is_some_and(|spec| spec["authentication"]["oidc"].is_object())
    };
    let policy = Name::new(&body.policy)
        .ok()
        .filter(has_login)
        .ok_or_else(|| {
            Problem::not_found(format!(
                "there is no Policy {:?} with `authentication.oidc`; see `raftgate get policies`",
                body.policy
            ))
        })?;
    commit(
        &shared,
        &call,
        Logout::changes(state.status(), &policy, subject, now()),
    )
    .await
}

async fn read<T: DeserializeOwned>(
    shared: &Shared,
    call: &Call,
    request: Request,
) -> Result<T, Problem> {
    let (parts, body) = request.into_parts();
    let received = Received::read(&parts, body, &shared.bodies, call.deadline).await?;
    let (body, _share) = received.json().await?;
    Fields::read(&body, "", field_names::<T>()).map_err(Problem::invalid)?;
    T::deserialize(&body).map_err(|error| Problem::invalid(vec![at("", error.to_string())]))
}

/// Writes the documents. With `wait=live`, a silent ephemeral node counts as a failure, because it
/// may still serve clients.
async fn commit(
    shared: &Shared,
    call: &Call,
    documents: Vec<(String, Option<Bytes>)>,
) -> Result<Response, Problem> {
    let waits = call.parameters.choice("wait", "live", "commit")?;
    let changes = StatusChanges {
        term: None,
        documents,
    };
    let outcome = propose(shared, call, CommandBody::ChangeStatus(changes)).await?;
    let revision = result_of(outcome, Shape::Single)?.revision;
    let mut body = api::Invalidation::default();
    if waits {
        let version = call.read(shared).await?.status().version();
        let members = shared
            .admin
            .cluster
            .wait_status_served(version, call.deadline)
            .await;
        body.live = Some(!members.is_empty() && members.iter().all(|it| it.live));
        body.members = Served::By(members).members();
    }
    Ok(json_at(StatusCode::OK, revision, &body))
}
