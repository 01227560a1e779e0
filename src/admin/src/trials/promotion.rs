//! Promotes a trial as a write of its author, and explains why the end of a trial has failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_controllers::trials::{ConclusionError, Host, PromotionError};
use raftgate_model::access::{Role, Scope};
use raftgate_model::limits::MESSAGE_BYTES_MAX;
use raftgate_model::trial::Running;
use raftgate_model::{Activation, CommandBody, Name, Operation, Refusal, State, Transaction};
use raftgate_observe::AuditEntry;
use raftgate_table::RouteOutline;
use tokio::time::Instant;

use crate::Shared;
use crate::access::audit::Trail;
use crate::access::{Principal, Proof};
use crate::handlers::invalidations::purges_of_services;
use crate::protocol::call::Call;
use crate::protocol::problem::{Problem, unreadable};
use crate::write::claims::Claims;
use crate::write::failure::{Shape, not_proposed};
use crate::write::proposal::{check_command, propose, result_of};
use crate::write::scoped::{check_displaced, check_replaced};

impl Host for Shared {
    fn promote<'a>(
        &'a self,
        running: &'a Running,
        state: &'a State,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), PromotionError>> {
        Box::pin(async move {
            let promoted = promote(self, running, state, deadline).await;
            promoted.map_err(|problem| {
                let reason = problem.detail().to_owned();
                if problem.is_temporary() {
                    PromotionError::Temporary(reason)
                } else {
                    PromotionError::Refused(reason)
                }
            })
        })
    }

    fn purges(&self, state: &State, services: &[&Name]) -> BTreeMap<String, Option<Bytes>> {
        purges_of_services(self, state, services)
    }

    fn audit(&self, entry: AuditEntry) {
        self.audit.note(entry);
    }
}

/// Describes the error in the words that other calls use for a failed read or write.
pub(super) fn describe(error: &ConclusionError) -> String {
    match error {
        ConclusionError::Read(error) => unreadable(error).detail().to_owned(),
        ConclusionError::Propose(error) => not_proposed(error).detail().to_owned(),
        ConclusionError::Promotion(_) | ConclusionError::Stopping => error.to_string(),
    }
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
