//! Proposes or previews a command on behalf of a client.

use std::sync::Arc;

use raftgate_model::access::Credential;
use raftgate_model::{
    Attributed, Command, CommandBody, IdempotencyKey, Outcome, Refusal, Revision, State,
    StatusChanges, Transaction,
};
use raftgate_observe::KnownBug;
use raftgate_raft::ProposeError;

use super::failure::{Shape, not_proposed, refused};
use super::write_result::WriteResult;
use super::{fallbacks, growth, managed};
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::protocol::render::now;
use crate::{Shared, upgrade};

/// Converts an outcome into a result, or into the problem that explains the rejection.
pub(crate) fn result_of(outcome: Outcome, shape: Shape) -> Result<WriteResult, Problem> {
    match outcome {
        Outcome::Refused { revision, refusal } => Err(refused(revision, &refusal, shape)),
        Outcome::Applied {
            revision,
            changed,
            results,
        } => Ok(WriteResult::applied(revision, changed, results)),
    }
}

/// Proposes `body` on behalf of the client.
pub(crate) async fn propose(
    shared: &Shared,
    call: &Call,
    body: CommandBody,
) -> Result<Outcome, Problem> {
    if call.principal.is_other_node() {
        Box::pin(call.confirm(shared)).await?;
    }
    call.trail.proposal(&body);
    let cluster = &shared.admin.cluster;
    let state = cluster.state();
    check_command(&state, &body)?;
    let command = command(call, body);
    drop(state);
    let _turn = growth::admit(shared, call, &command).await?;
    let is_late = call.deadline <= tokio::time::Instant::now();
    let outcome = cluster.propose(command, call.deadline).await;
    let outcome = outcome.map_err(|error| match error {
        ProposeError::NotApplied { .. } if is_late => Problem::unavailable(
            "nothing was applied: receiving and checking the change used up its time; raise the \
             timeout",
        ),
        error => not_proposed(&error),
    })?;
    call.trail.outcome(&outcome);
    match outcome {
        Outcome::Refused {
            revision,
            refusal: Refusal::Access(refusal),
        } => Err(Problem::from(refusal).at(revision)),
        outcome => Ok(outcome),
    }
}

/// Writes status documents on behalf of the client, and returns the current revision.
pub(crate) async fn write_status(
    shared: &Shared,
    call: &Call,
    documents: Vec<(String, Option<bytes::Bytes>)>,
) -> Result<Revision, Problem> {
    let changes = StatusChanges {
        term: None,
        documents,
    };
    let outcome = propose(shared, call, CommandBody::ChangeStatus(changes)).await?;
    Ok(result_of(outcome, Shape::Single)?.revision)
}

/// Runs the checks that the writes of all accounts must pass.
pub(crate) fn check_command(state: &State, body: &CommandBody) -> Result<(), Problem> {
    fallbacks::check(state, body)?;
    managed::check(state, body)
}

/// Builds the client's command, which carries its credential and its message.
fn command(call: &Call, body: CommandBody) -> Command {
    let credential = if KnownBug::RevocationUnchecked.is_on() {
        Credential::Node
    } else {
        call.principal.credential.clone()
    };
    Command {
        proposed_at: now(),
        actor: call.principal.actor(),
        body: CommandBody::Attributed(Box::new(Attributed {
            credential,
            message: call.message.clone(),
            body,
        })),
    }
}

/// Returns the idempotency key for one attempt. Rejected attempts are also recorded, so if all
/// attempts shared a key, every later attempt would get the same rejection. A retried request
/// replays the same sequence of attempts and stops at the attempt that was applied.
pub(crate) fn attempt_key(key: &IdempotencyKey, attempt: u64) -> IdempotencyKey {
    IdempotencyKey {
        scoped_key: format!("{}\0{attempt}", key.scoped_key),
        request_sha256: key.request_sha256,
    }
}

/// Returns the result that `transaction` would have in `state`, and the state after it.
pub(crate) async fn preview(
    shared: &Shared,
    call: &Call,
    mut transaction: Transaction,
    state: State,
    shape: Shape,
) -> Result<(WriteResult, State), Problem> {
    // If the idempotency key were kept, the preview would return a recorded outcome instead of the
    // current one.
    transaction.idempotency = None;
    let bytes = byte_count(&transaction);
    let body = CommandBody::Transaction(transaction);
    check_command(&state, &body)?;
    let command = command(call, body);
    upgrade::check_supported(&state, &command.body)?;
    let client = Arc::clone(&call.principal);
    let table = shared.admin.live.load();
    offload(bytes, move || match state.preview(&command) {
        (Outcome::Refused { revision, refusal }, _) => Err(refused(revision, &refusal, shape)),
        (
            Outcome::Applied {
                revision,
                changed,
                results,
            },
            after,
        ) => {
            growth::check(&client, &table, &state, &after)?;
            let result = WriteResult::applied(revision, changed, results)
                .with_deleted(|key| after.get(key).is_none());
            Ok((result, after))
        }
    })
    .await
}

pub(super) fn byte_count(transaction: &Transaction) -> usize {
    let operations = transaction.operations.iter();
    operations.map(raftgate_model::Operation::byte_count).sum()
}
