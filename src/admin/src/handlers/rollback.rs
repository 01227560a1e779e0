//! `POST /v1/rollback`: creates a new revision with earlier versions of resources.
//!
//! [`super::rollback_plan`] computes the operations. The proposal succeeds only if there were no
//! concurrent writes, and is recomputed otherwise. A rollback that does not fit in one transaction
//! is staged like a configuration upload ([`super::config_upload`]).

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State as Shares};
use http::StatusCode;
use raftgate_checks::{Effect, Finding, Findings, Written};
use raftgate_model::limits::TRANSACTION_OPERATIONS_MAX;
use raftgate_model::{Operation, Precondition, ResourceKey, Revision, State, Transaction};
use tokio::time::Instant;

use super::config_reader::Batch;
use super::rollback_plan::{Plan, Target};
use super::staging::{Basis, Upload};
use super::step_deadlines::StepDeadlines;
use crate::Shared;
use crate::protocol::body::{Received, offload};
use crate::protocol::call::Call;
use crate::protocol::headers::state_condition;
use crate::protocol::problem::Problem;
use crate::protocol::render::Reply;
use crate::write::checking::{examine, present};
use crate::write::failure::Shape;
use crate::write::write_result::WriteResult;
use crate::write::{WriteOptions, dry_run};

/// `POST /v1/rollback`
pub(crate) async fn post(
    Shares(shared): Shares<Arc<Shared>>,
    Extension(mut call): Extension<Call>,
    request: Request,
) -> Reply {
    let (parts, body) = request.into_parts();
    let expected = state_condition(&parts.headers)?;
    let received = Received::read(&parts, body, &shared.budgets.bodies, call.deadline).await?;
    let mut options = WriteOptions::read(&parts, &call, &received.bytes)?;
    options.gate = options.gate.for_rollback();
    let (body, _share) = received.json().await?;
    let target = Target::read(&body).map_err(Problem::invalid)?;
    if let Target::Undo(revision) = target {
        call.message
            .get_or_insert_with(|| format!("Undo revision {revision}"));
    }
    let Some(_place) = shared.budgets.configurations.take(&call.principal) else {
        return Err(Problem::unavailable(
            "too many configuration uploads are in progress on this node; retry later",
        ));
    };
    let (result, warnings) = roll_back(&shared, &call, &target, expected, &options).await?;
    Ok(result.response(StatusCode::OK, warnings, &call.principal))
}

async fn roll_back(
    shared: &Arc<Shared>,
    call: &Call,
    target: &Target,
    expected: Option<Revision>,
    options: &WriteOptions,
) -> Result<(WriteResult, Findings), Problem> {
    let mut pace = StepDeadlines::new(call);
    let mut searched = None;
    for attempt in 0_u64.. {
        let state = pace.step(Duration::ZERO).read(shared).await?;
        let planned = plan(shared, call, target.clone(), state.clone(), searched).await;
        let Plan {
            operations,
            mut warnings,
            dangling,
        } = planned.map_err(|problem| problem.at(state.revision()))?;
        searched = dangling;
        let is_partial = operations.len() > TRANSACTION_OPERATIONS_MAX;
        let effect = Effect {
            operations: if is_partial {
                Vec::new()
            } else {
                operations.clone()
            },
            is_partial,
            ..Effect::default()
        };
        warnings.append(examine(shared, call, state.clone(), Written::default(), effect).await);
        options.check(&warnings, &state)?;
        let ready = options
            .await_ready(shared, pace.step(Duration::ZERO), &operations, is_partial)
            .await?;
        if options.dry_run {
            let expected = expected.unwrap_or(state.revision());
            let result = preview_rollback(shared, call, operations, expected, state).await?;
            return Ok((WriteResult { ready, ..result }, warnings));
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
                Basis {
                    expected,
                    present: &state,
                    attempt,
                },
                options,
                &mut pace,
            )
            .await?
        {
            let result = WriteResult { ready, ..result };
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

async fn plan(
    shared: &Arc<Shared>,
    call: &Call,
    target: Target,
    state: State,
    dangling: Option<Vec<Finding>>,
) -> Result<Plan, Problem> {
    let shared = Arc::clone(shared);
    let keyring = shared.admin.live.keyring();

    let node = shared.admin.node_listeners();
    let client = Arc::clone(&call.principal);
    offload(usize::MAX, move || {
        let present = present(&shared, &state);
        target.plan(&present, &node, &client, &keyring, dangling)
    })
    .await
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
    shared: &Shared,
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
    Ok(dry_run(shared, call, transaction, state, Shape::Single)
        .await?
        .with_omitted(omitted))
}
