//! `POST /v1/rollback`: creates a new revision with the resources of an earlier revision.
//!
//! The differences are copied from the history. They were validated when first written, so they are
//! not parsed or checked again, and secrets stay sealed. The proposal succeeds only if there were
//! no concurrent writes, and is recomputed otherwise. A rollback that does not fit in one
//! transaction is staged like a configuration upload ([`super::config_upload`]).
//!
//! If a resource has since been deleted, or deleted and recreated, its original `createdRevision`
//! is restored. This matters because the oldest of several equally specific routes wins, and a
//! rollback should restore the same winner. A cluster below feature level [`RESTORE_LEVEL`] cannot
//! restore `createdRevision`, so the response includes a warning in that case.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State as Shares};
use axum::response::Response;
use http::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use super::config_reader::Batch;
use super::config_upload::{StepDeadlines, Upload};
use super::revisions::{check_present, no_longer_kept};
use crate::admin::Shared;
use crate::admin::protocol::body::Received;
use crate::admin::protocol::call::Call;
use crate::admin::protocol::headers::state_condition;
use crate::admin::protocol::problem::{Problem, unreadable};
use crate::admin::write::warnings::Warnings;
use crate::admin::write::write_result::WriteResult;
use crate::admin::write::{Shape, WriteOptions, dry_run};
use crate::model::limits::RESTORE_LEVEL;
use crate::model::{
    Change, Kind, Operation, Precondition, ResourceKey, Revision, State, Transaction, Version,
};

/// The maximum number of resources named in a warning.
const NAMES_MAX: usize = 5;

/// `POST /v1/rollback`
pub(crate) async fn post(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(call): Extension<Call>,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let expected = state_condition(&parts.headers)?;
    let received = Received::read(&parts, body, &shared.bodies, call.deadline).await?;
    let options = WriteOptions::read(&parts, &call.parameters, &call.actor, &received.bytes)?;
    let (body, _share) = received.json().await?;
    let to = target(&body)?;
    let Ok(_permit) = shared.configurations.try_acquire() else {
        return Err(Problem::unavailable(
            "too many configuration uploads are in progress on this node; retry later",
        ));
    };
    let (result, warnings) = roll_back(&shared, &call, to, expected, &options).await?;
    Ok(result.response(StatusCode::OK, &warnings.lines()))
}

/// `{"toRevision": n}`
fn target(body: &Value) -> Result<Revision, Problem> {
    let fields = body
        .as_object()
        .ok_or_else(|| Problem::invalid_at("", "expected an object: {\"toRevision\": 42}"))?;
    if let Some(unknown) = fields.keys().find(|name| *name != "toRevision") {
        return Err(Problem::invalid_at(
            format!("/{unknown}"),
            "unknown field; the only valid field is toRevision",
        ));
    }
    let revision = fields
        .get("toRevision")
        .and_then(Value::as_u64)
        .map(Revision);
    revision.ok_or_else(|| Problem::invalid_at("/toRevision", "expected a revision (a number)"))
}

async fn roll_back(
    shared: &Arc<Shared>,
    call: &Call,
    to: Revision,
    expected: Option<Revision>,
    options: &WriteOptions,
) -> Result<(WriteResult, Warnings), Problem> {
    let mut pace = StepDeadlines::new(call);
    for attempt in 0_u64.. {
        let state = shared
            .admin
            .cluster
            .read(pace.step(Duration::ZERO).deadline)
            .await;
        let state = state.map_err(|error| unreadable(&error))?;
        let RollbackPlan {
            operations,
            warnings,
        } = plan_rollback(&state, to).map_err(|problem| problem.at(state.revision()))?;
        options.check_warnings(&warnings)?;
        if options.dry_run {
            return Ok((
                preview_rollback(
                    call,
                    operations,
                    expected.unwrap_or(state.revision()),
                    state,
                )
                .await?,
                warnings,
            ));
        }
        let mut upload = Upload::new(shared, call);
        let mut pending = Batch::default();
        for operation in operations {
            if let Some(full) = pending.push(operation) {
                upload.stage(full, &mut pace).await?;
            }
        }
        if let Some(result) = upload
            .conclude(
                &mut pending,
                (expected, state.revision()),
                options,
                attempt,
                &mut pace,
            )
            .await?
        {
            return Ok((
                result.with_deleted(|key| is_deleted(pending.operations(), &state, key)),
                warnings,
            ));
        }
        if Instant::now() >= call.deadline {
            break;
        }
    }
    Err(Problem::unavailable(
        "concurrent writes changed the configuration before every rollback attempt; retry later",
    ))
}

/// The operations that restore the resources of an earlier revision.
struct RollbackPlan {
    /// The operations, sorted by kind and name.
    operations: Vec<Operation>,
    warnings: Warnings,
}

fn plan_rollback(state: &State, to: Revision) -> Result<RollbackPlan, Problem> {
    check_present(state, to)?;
    let changes = state
        .difference(to, state.revision())
        .ok_or_else(|| no_longer_kept(state))?;
    let can_restore = state.feature_level() >= RESTORE_LEVEL;
    let mut operations = Vec::with_capacity(changes.len());
    let mut younger = Vec::new();
    for Change { key, before, after } in changes {
        operations.push(match before {
            None => Operation::Delete { key },
            Some(before) if is_same_resource(&before, after.as_ref()) => Operation::Put {
                key,
                spec: before.spec,
            },
            Some(Version {
                created_revision,
                spec,
                ..
            }) if can_restore => Operation::Restore {
                key,
                spec,
                created_revision,
            },
            Some(before) => {
                younger.push(key.clone());
                Operation::Put {
                    key,
                    spec: before.spec,
                }
            }
        });
    }
    let mut warnings = Warnings::default();
    let consumers = operations
        .iter()
        .map(Operation::key)
        .filter(|key| key.kind == Kind::Consumer)
        .take(NAMES_MAX);
    let revived = |key: &ResourceKey| {
        format!(
            "{key}: this restores its credentials from revision {to}, including any that were \
             revoked since"
        )
    };
    warnings.add(consumers.map(revived).collect::<Vec<_>>());
    warnings.add((!younger.is_empty()).then(|| not_restored(&younger, state.feature_level(), to)));
    Ok(RollbackPlan {
        operations,
        warnings,
    })
}

/// Returns true if the resource has not been deleted or recreated since `before`.
fn is_same_resource(before: &Version, present: Option<&Version>) -> bool {
    present.is_some_and(|present| present.created_revision == before.created_revision)
}

fn not_restored(younger: &[ResourceKey], level: u32, to: Revision) -> String {
    let mut names: Vec<String> = younger
        .iter()
        .take(NAMES_MAX)
        .map(ToString::to_string)
        .collect();
    names
        .extend((younger.len() > NAMES_MAX).then(|| format!("{} more", younger.len() - NAMES_MAX)));
    format!(
        "createdRevision is not restored, because the cluster is at feature level {level}: {}; \
         if several routes match a request equally, the oldest one wins, which may not be the \
         same route as at revision {to}. Raise the level (raftgate cluster raise-feature-level \
         {RESTORE_LEVEL}) and roll back again",
        names.join(", ")
    )
}

/// Returns true if the rollback deleted a resource listed in its results. The results may come from
/// an earlier call with the same idempotency key, so a resource that is not in `operations` is
/// already in its restored state.
fn is_deleted(operations: &[Operation], state: &State, key: &ResourceKey) -> bool {
    match operations.binary_search_by(|operation| operation.key().cmp(key)) {
        Ok(index) => operations
            .get(index)
            .is_some_and(|operation| operation.spec().is_none()),
        Err(_) => state.get(key).is_none(),
    }
}

/// Previews a rollback. If the rollback does not fit in one transaction, only the first batch is
/// previewed.
async fn preview_rollback(
    call: &Call,
    operations: Vec<Operation>,
    revision: Revision,
    state: State,
) -> Result<WriteResult, Problem> {
    let count = operations.len();
    let mut first = Batch::default();
    let mut operations = operations.into_iter();
    let full = operations.find_map(|operation| first.push(operation));
    let operations = full.unwrap_or_else(|| first.take());
    let omitted = count - operations.len();
    let transaction = Transaction {
        preconditions: vec![Precondition::State { revision }],
        operations,
        idempotency: None,
    };
    Ok(dry_run(call, transaction, state, Shape::Single)
        .await?
        .with_omitted(omitted))
}
