//! Promotes or discards a trial, and stores its verdict.
//!
//! The leader and clients may do this at the same time. The upload can be activated only until it is
//! discarded, so the stored verdict follows the state after the discard, not the caller's decision.

use std::time::Duration;

use raftgate_base::clock::now;
use raftgate_model::access::AccessRefusal;
use raftgate_model::trial::{Cause, Ended, Progress, Running, Verdict};
use raftgate_model::{
    Command, CommandBody, Kind, Refusal, Revision, State, StatusChanges, Stored as _, UploadId,
};
use raftgate_observe::AuditEntry;
use raftgate_raft::{ProposeError, ReadError};
use tokio::time::Instant;

use super::{Host, PromotionError, Trials};

/// The time for which the verdict waits until all members serve the new revision.
const LIVE_TIMEOUT: Duration = Duration::from_secs(1);
const ACTOR: &str = "raftgate";
const PURGES_PER_COMMAND: usize = 1_000;

/// The end that a trial should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The change becomes a revision.
    Promote(Verdict),
    /// The change is discarded.
    Abort(Verdict),
}

/// The reason why a trial has no stored verdict yet. An earlier step of its end may have succeeded.
#[derive(Debug, thiserror::Error)]
pub enum ConclusionError {
    /// The latest state could not be read.
    #[error("cannot perform a linearizable read: {0}")]
    Read(#[from] ReadError),
    /// The discard, a purge or the verdict was not confirmed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The promotion has failed for a [temporary](PromotionError::Temporary) reason.
    #[error("{0}")]
    Promotion(String),
    /// The [`Host`] is gone.
    #[error("this node is stopping")]
    Stopping,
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
pub async fn conclude(
    trials: &Trials,
    running: &Running,
    mut decision: Decision,
    progress: Option<Progress>,
    deadline: Instant,
) -> Result<Ended, ConclusionError> {
    let (cluster, record) = (&trials.members.cluster, &running.record);
    let host = trials.host.upgrade().ok_or(ConclusionError::Stopping)?;
    if matches!(decision, Decision::Promote(_)) {
        let state = cluster.read(deadline).await?;
        if let Some(conflict) = conflict(&state, running) {
            if state.promotion_of(record).is_none() {
                decision = conflict;
            }
        } else if let Err(error) = host.promote(running, &state, deadline).await {
            let reason = match error {
                PromotionError::Temporary(reason) => {
                    return Err(ConclusionError::Promotion(reason));
                }
                PromotionError::Refused(reason) => format!("the promotion was refused: {reason}"),
            };
            decision = Decision::Abort(Verdict::new(Cause::Conflict, reason));
        }
    }
    discard(trials, record.upload(), deadline).await?;
    let state = cluster.read(deadline).await?;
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
        let state = cluster.read(deadline).await?;
        purge_old_versions(trials, &*host, &state, revision, deadline).await?;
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
    propose_own(trials, CommandBody::ChangeStatus(changes), deadline).await?;
    note(trials, &*host, &ended, &state);
    Ok(ended)
}

/// Purges the responses of the services that `revision` has changed, because an old page may need files
/// that the new version lacks.
async fn purge_old_versions(
    trials: &Trials,
    host: &dyn Host,
    state: &State,
    revision: Revision,
    deadline: Instant,
) -> Result<(), ProposeError> {
    let changed = state
        .resources_after(Kind::Service, None)
        .filter(|service| service.revision == revision);
    let services = Vec::from_iter(changed.map(|service| &service.key.name));
    for batch in Vec::from_iter(host.purges(state, &services)).chunks(PURGES_PER_COMMAND) {
        let changes = StatusChanges {
            term: None,
            documents: batch.to_vec(),
        };
        propose_own(trials, CommandBody::ChangeStatus(changes), deadline).await?;
    }
    Ok(())
}

pub(super) async fn discard(
    trials: &Trials,
    id: UploadId,
    deadline: Instant,
) -> Result<(), ProposeError> {
    propose_own(trials, CommandBody::Discard(id), deadline).await
}

/// Proposes a command that needs no client's credential, and that the state never refuses.
async fn propose_own(
    trials: &Trials,
    body: CommandBody,
    deadline: Instant,
) -> Result<(), ProposeError> {
    let command = Command {
        proposed_at: now(),
        actor: ACTOR.to_owned(),
        body,
    };
    let outcome = trials.members.cluster.propose(command, deadline).await;
    outcome.map(drop)
}

/// Records a verdict in the metrics and the audit log.
fn note(trials: &Trials, host: &dyn Host, ended: &Ended, state: &State) {
    let (record, verdict) = (&ended.record, &ended.verdict);
    let result = match (ended.revision, verdict.cause) {
        (Some(_), _) => "promoted",
        (None, Cause::Quiet) => "quiet",
        (None, _) => "aborted",
    };
    trials.metrics.trials.with_label_values(&[result]).inc();
    let changed = record.changes.iter().filter(|_| ended.revision.is_some());
    let changed = changed.map(|(key, _)| format!("{}/{}", key.kind, key.name));
    host.audit(AuditEntry {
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
