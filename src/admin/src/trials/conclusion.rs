//! Promotes or discards a trial, and stores its verdict.
//!
//! The leader and clients may do this at the same time. The upload can be activated only until it is
//! discarded, so the stored verdict follows the state after the discard, not the caller's decision.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::access::{AccessRefusal, Role, Scope};
use raftgate_model::limits::MESSAGE_BYTES_MAX;
use raftgate_model::trial::{Cause, Ended, Progress, Running, Verdict};
use raftgate_model::{
    Activation, Command, CommandBody, Kind, Name, Operation, Refusal, Revision, State,
    StatusChanges, Stored as _, Transaction, UploadId,
};
use raftgate_observe::AuditEntry;
use raftgate_table::RouteOutline;
use tokio::time::Instant;

use crate::Shared;
use crate::access::audit::Trail;
use crate::access::{Principal, Proof};
use crate::handlers::invalidations::purges_of_services;
use crate::protocol::call::Call;
use crate::protocol::problem::{Problem, unreadable};
use crate::protocol::render::now;
use crate::write::claims::Claims;
use crate::write::failure::{Shape, not_proposed};
use crate::write::proposal::{check_command, propose, result_of};
use crate::write::scoped::{check_displaced, check_replaced};

/// The time for which the verdict waits until all members serve the new revision.
const LIVE_TIMEOUT: Duration = Duration::from_secs(1);
const ACTOR: &str = "raftgate";
const PURGES_PER_COMMAND: usize = 1_000;

/// The end that a trial should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    Promote(Verdict),
    Abort(Verdict),
}

/// Returns the decision to abort if `state` prevents the promotion.
pub(super) fn conflict(state: &State, running: &Running) -> Option<Decision> {
    let preconditions = state.check_preconditions(&running.preconditions);
    let reason = match (preconditions, state.access().check(&running.credential)) {
        (Err(Refusal::Precondition { key, .. }), _) => format!("another write has changed {key}"),
        (Err(_), _) => "another write has changed the revision that `If-Match` requires".to_owned(),
        (_, Err(AccessRefusal::Revoked)) => "the author's token was revoked".to_owned(),
        (_, Err(_)) => "the author's rights have changed".to_owned(),
        (Ok(()), Ok(())) => return None,
    };
    Some(Decision::Abort(Verdict::new(Cause::Conflict, reason)))
}

/// Ends a trial, and returns its verdict, which may differ from `decision`.
pub(super) async fn conclude(
    shared: &Shared,
    running: &Running,
    mut decision: Decision,
    progress: Option<Progress>,
    deadline: Instant,
) -> Result<Ended, Problem> {
    let (cluster, record) = (&shared.admin.cluster, &running.record);
    let read = async || {
        cluster
            .read(deadline)
            .await
            .map_err(|error| unreadable(&error))
    };
    if matches!(decision, Decision::Promote(_)) {
        let state = read().await?;
        if let Some(conflict) = conflict(&state, running) {
            if state.promotion_of(record).is_none() {
                decision = conflict;
            }
        } else if let Err(problem) = promote(shared, running, &state, deadline).await {
            if problem.is_temporary() {
                return Err(problem);
            }
            let reason = format!("the promotion was refused: {}", problem.detail());
            decision = Decision::Abort(Verdict::new(Cause::Conflict, reason));
        }
    }
    discard(shared, record.upload(), deadline).await?;
    let state = read().await?;
    let id = record.id.to_string();
    if state.status().get(&Running::key(&id)).is_none()
        && let Some(ended) = Ended::read(state.status(), &id)
    {
        return Ok(ended);
    }
    let revision = state.promotion_of(record);
    let verdict = match (decision, revision) {
        (Decision::Promote(verdict), Some(_)) | (Decision::Abort(verdict), None) => verdict,
        (Decision::Promote(_), None) => Verdict::new(Cause::Manual, "a client has aborted it"),
        (Decision::Abort(Verdict { cause, reason, .. }), Some(_)) => {
            Verdict::new(cause, format!("it was promoted just before this: {reason}"))
        }
    };
    if let Some(revision) = revision {
        cluster
            .wait_live(revision, Instant::now() + LIVE_TIMEOUT)
            .await;
        purge_old_versions(shared, &read().await?, revision, deadline).await?;
    }
    let ended = Ended {
        record: record.clone(),
        ended_at: now(),
        revision,
        verdict,
        progress,
    };
    let changes = StatusChanges {
        term: None,
        documents: ended.changes(state.status()),
    };
    propose_own(shared, CommandBody::ChangeStatus(changes), deadline).await?;
    note(shared, &ended, &state);
    Ok(ended)
}

/// Purges the responses of the services that `revision` has changed, because an old page may need files
/// that the new version lacks.
async fn purge_old_versions(
    shared: &Shared,
    state: &State,
    revision: Revision,
    deadline: Instant,
) -> Result<(), Problem> {
    let changed = state
        .resources_after(Kind::Service, None)
        .filter(|service| service.revision == revision);
    let services = Vec::from_iter(changed.map(|service| &service.key.name));
    for batch in
        Vec::from_iter(purges_of_services(shared, state, &services)).chunks(PURGES_PER_COMMAND)
    {
        let changes = StatusChanges {
            term: None,
            documents: batch.to_vec(),
        };
        propose_own(shared, CommandBody::ChangeStatus(changes), deadline).await?;
    }
    Ok(())
}

/// Activates the upload as its author, after the checks of a new write.
async fn promote(
    shared: &Shared,
    running: &Running,
    state: &State,
    deadline: Instant,
) -> Result<(), Problem> {
    let record = &running.record;
    let Some(operations) = state.trial_operations(record) else {
        return Ok(());
    };
    let operations = Vec::from_iter(operations.cloned());
    let author = author(running, state);
    if let Some(scope) = &author.scope {
        check_scope(shared, scope, state, &operations)?;
    }
    let transaction = Transaction {
        operations,
        ..Transaction::default()
    };
    check_command(state, &CommandBody::Transaction(transaction))?;
    let mut message = match &record.message {
        Some(message) => format!("Trial {}: {message}", record.id),
        None => format!("Trial {}", record.id),
    };
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    let call = Call {
        principal: Arc::new(author),
        message: Some(message),
        trail: Trail::default(),
        deadline,
        parameters: Arc::default(),
    };
    let activation = CommandBody::Activate(Activation {
        upload: record.upload(),
        chunk_count: 1,
        preconditions: running.preconditions.clone(),
        idempotency: Some(record.activation_key()),
    });
    match propose(shared, &call, activation).await? {
        // A client has just discarded the upload.
        raftgate_model::Outcome::Refused {
            refusal: Refusal::Upload { .. },
            ..
        } => Ok(()),
        outcome => result_of(outcome, Shape::Single).map(drop),
    }
}

/// Returns the author with the present rights of the account, which the credential ties to the start.
fn author(running: &Running, state: &State) -> Principal {
    let team = running.record.team.as_deref();
    let account = team.and_then(|team| state.access().get(&Name::new(team).ok()?)?.spec());
    Principal {
        name: running.record.actor.as_str().into(),
        role: Role::Editor,
        scope: account.and_then(|it| it.scope.clone()).map(Arc::new),
        limits: account.and_then(|it| it.limits()).unwrap_or_default(),
        other_accounts: Vec::new(),
        services: None,
        node: None,
        proof: Proof::None,
        credential: running.credential.clone(),
        expires_at: None,
    }
}

/// Checks that a team could write `operations` now.
pub(super) fn check_scope(
    shared: &Shared,
    scope: &Scope,
    state: &State,
    operations: &[Operation],
) -> Result<(), Problem> {
    let table = shared.admin.live.load();
    let claims = Claims {
        scope,
        table: &table,
        node: &shared.admin.node_listeners(),
    };
    let (mut written, mut removed) = (Vec::new(), Vec::new());
    for operation in operations {
        let key = operation.key();
        check_replaced(scope, state, key)?;
        let Some(spec) = operation.spec() else {
            removed.push(key.clone());
            continue;
        };
        scope.check_document(key, spec)?;
        claims.check_document(key, spec)?;
        written.extend(RouteOutline::of_document(key, spec));
    }
    check_displaced(scope, &table, &written, &removed)
}

pub(super) async fn discard(
    shared: &Shared,
    id: UploadId,
    deadline: Instant,
) -> Result<(), Problem> {
    propose_own(shared, CommandBody::Discard(id), deadline).await
}

/// Proposes a command that needs no client's credential, and that the state never refuses.
async fn propose_own(shared: &Shared, body: CommandBody, deadline: Instant) -> Result<(), Problem> {
    let command = Command {
        proposed_at: now(),
        actor: ACTOR.to_owned(),
        body,
    };
    let outcome = shared.admin.cluster.propose(command, deadline).await;
    outcome.map(drop).map_err(|error| not_proposed(&error))
}

/// Records a verdict in the metrics and the audit log.
fn note(shared: &Shared, ended: &Ended, state: &State) {
    let (record, verdict) = (&ended.record, &ended.verdict);
    let result = match (ended.revision, verdict.cause) {
        (Some(_), _) => "promoted",
        (None, Cause::Quiet) => "quiet",
        (None, _) => "aborted",
    };
    let trials = &shared.admin.metrics.trials;
    trials.with_label_values(&[result]).inc();
    let changed = record.changes.iter().filter(|_| ended.revision.is_some());
    let changed = changed.map(|(key, _)| format!("{}/{}", key.kind, key.name));
    shared.audit.note(AuditEntry {
        account: Some(ACTOR.to_owned()),
        call: match ended.revision {
            Some(_) => format!("POST /v1/trials/{}/promote", record.id),
            None => format!("POST /v1/trials/{}/abort", record.id),
        },
        resources: [format!("Trial/{}", record.id)]
            .into_iter()
            .chain(changed)
            .collect(),
        status: Some(200),
        revision: Some(ended.revision.unwrap_or(state.revision()).0),
        message: Some(verdict.reason.clone()),
        ..AuditEntry::default()
    });
}
