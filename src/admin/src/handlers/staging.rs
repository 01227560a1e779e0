//! Commits the changes of an upload or a rollback: as one transaction, or in staged chunks with an activation.

use std::sync::Arc;
use std::time::Duration;

use raftgate_model::{
    Activation, Chunk, CommandBody, IdempotencyKey, Operation, Outcome, Precondition, Refusal,
    Revision, State, Transaction, UploadId,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::config_reader::Batch;
use super::step_deadlines::StepDeadlines;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;
use crate::write::failure::{Shape, refused};
use crate::write::proposal::{attempt_key, propose, result_of};
use crate::write::scoped::unchanged;
use crate::write::write_result::WriteResult;
use crate::write::{WriteOptions, await_live};
use crate::{Shared, trials};

/// The extra activation time allowed per operation. It is needed because an activation does not
/// respond until it has applied all operations.
const ACTIVATION_TIME_PER_OPERATION: Duration = Duration::from_micros(50);

/// The size of an upload up to which its guards are checked. The check compiles a second table.
const CHECKED_OPERATIONS_MAX: u64 = 200_000;

/// The staged chunks of one configuration. They are discarded on drop unless they were activated.
pub(crate) struct Upload {
    shared: Arc<Shared>,
    call: Call,
    id: UploadId,
    chunk_count: u32,
    /// The total numbers of puts and deletes in all chunks.
    counts: [u64; 2],
}

/// The state against which one attempt has computed its changes.
#[derive(Clone, Copy)]
pub(crate) struct Basis<'a> {
    /// The revision that the client requires.
    pub(super) expected: Option<Revision>,
    pub(super) present: &'a State,
    pub(super) attempt: u64,
}

impl Upload {
    pub(crate) fn new(shared: &Arc<Shared>, call: &Call) -> Upload {
        let id = UploadId(Uuid::new_v4().into_bytes());
        Upload {
            shared: Arc::clone(shared),
            call: call.clone(),
            id,
            chunk_count: 0,
            counts: [0; 2],
        }
    }

    /// Returns true if any chunk has been staged.
    pub(crate) fn is_staged(&self) -> bool {
        self.chunk_count > 0
    }

    /// Returns the staged operations, unless they are too many to check.
    pub(crate) async fn operations(&self, call: &Call) -> Result<Option<Vec<Operation>>, Problem> {
        if self.counts.iter().sum::<u64>() > CHECKED_OPERATIONS_MAX {
            return Ok(None);
        }
        let state = call.read(&self.shared).await?;
        Ok(Some(state.upload_operations(self.id).cloned().collect()))
    }

    pub(crate) async fn stage(
        &mut self,
        operations: Vec<Operation>,
        pace: &mut StepDeadlines,
    ) -> Result<(), Problem> {
        if self.call.parameters.get("trial").is_some() {
            return Err(trials::start::too_large());
        }
        let deletes = operations
            .iter()
            .filter(|operation| operation.spec().is_none())
            .count() as u64;
        let counts = [operations.len() as u64 - deletes, deletes];
        let chunk = Chunk {
            upload: self.id,
            sequence: self.chunk_count,
            operations,
        };
        // Count the chunk before proposing it, so that it is later discarded even if the proposal's
        // outcome is unknown.
        self.chunk_count += 1;
        let outcome = propose(
            &self.shared,
            pace.step(Duration::ZERO),
            CommandBody::Stage(chunk),
        )
        .await;
        match outcome.map_err(Problem::of_staging)? {
            Outcome::Applied { .. } => {
                self.counts
                    .iter_mut()
                    .zip(counts)
                    .for_each(|(sum, count)| *sum += count);
                Ok(())
            }
            Outcome::Refused { revision, refusal } => {
                Err(refused(revision, &refusal, Shape::Single))
            }
        }
    }

    /// Proposes the pending operations as one transaction. If chunks have already been staged,
    /// proposes the operations as the last chunk instead, followed by an activation.
    async fn propose(
        &mut self,
        pending: &mut Batch,
        basis: Basis<'_>,
        idempotency: Option<IdempotencyKey>,
        pace: &mut StepDeadlines,
    ) -> Result<Outcome, Problem> {
        let Basis {
            expected,
            present,
            attempt,
        } = basis;
        let revision = expected.unwrap_or(present.revision());
        let precondition = Precondition::State { revision };
        if self.chunk_count == 0 {
            // Copy the operations, because a rejected transaction is extended and proposed again.
            let operations = pending.operations().to_vec();
            // The writes of one team must not make another team's write start again and again.
            let preconditions = match expected.is_none() && self.call.principal.scope.is_some() {
                true => unchanged(present, &operations).collect(),
                false => vec![precondition],
            };
            let transaction = Transaction {
                preconditions,
                operations,
                idempotency,
            };
            return propose(
                &self.shared,
                pace.step(Duration::ZERO),
                CommandBody::Transaction(transaction),
            )
            .await;
        }
        if !pending.is_empty() {
            self.stage(pending.take(), pace).await?;
        }
        let longer = self.activation_time();
        propose(
            &self.shared,
            pace.step(longer),
            self.activation(precondition, idempotency, attempt),
        )
        .await
    }

    fn activation(
        &self,
        precondition: Precondition,
        idempotency: Option<IdempotencyKey>,
        attempt: u64,
    ) -> CommandBody {
        // The upload id is unique, so it can serve as an idempotency key. This makes it safe to
        // retry after a lost response.
        let default_key = || IdempotencyKey {
            scoped_key: format!("\0upload\0{}\0{attempt}", Uuid::from_bytes(self.id.0)),
            request_sha256: [0; 32],
        };
        CommandBody::Activate(Activation {
            upload: self.id,
            chunk_count: self.chunk_count,
            preconditions: vec![precondition],
            idempotency: Some(idempotency.unwrap_or_else(default_key)),
        })
    }

    fn activation_time(&self) -> Duration {
        let count = self.counts.iter().sum::<u64>();
        ACTIVATION_TIME_PER_OPERATION.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Marks the upload as activated. Returns the numbers of puts and deletes if anything was
    /// staged.
    fn finish(&mut self) -> Option<[u64; 2]> {
        (std::mem::take(&mut self.chunk_count) > 0).then_some(self.counts)
    }

    /// Commits all changes if the state is at revision `expected`, or at `present` if `expected` is
    /// `None`. Returns `None` if other clients have written since `present`, in which case the next
    /// attempt must account for their changes.
    pub(crate) async fn conclude(
        &mut self,
        pending: &mut Batch,
        basis: Basis<'_>,
        options: &WriteOptions,
        pace: &mut StepDeadlines,
    ) -> Result<Option<WriteResult>, Problem> {
        let Basis {
            expected,
            attempt,
            present,
        } = basis;
        if let Some(settings) = &options.trial {
            let transaction = Transaction {
                preconditions: Vec::from_iter(
                    expected.map(|revision| Precondition::State { revision }),
                ),
                operations: pending.take(),
                idempotency: options.idempotency.clone(),
            };
            let (call, state) = (pace.step(Duration::ZERO), present.clone());
            let started = trials::start::start(
                &self.shared,
                call,
                settings,
                transaction,
                state,
                Shape::Single,
            );
            return started.await.map(Some);
        }
        let idempotency = options
            .idempotency
            .as_ref()
            .map(|key| attempt_key(key, attempt));
        let outcome = self.propose(pending, basis, idempotency, pace).await?;
        if matches!(
            outcome,
            Outcome::Refused {
                refusal: Refusal::StateRevision { .. } | Refusal::Precondition { .. },
                ..
            }
        ) && expected.is_none()
        {
            return Ok(None);
        }
        let result = result_of(outcome, Shape::Single)?;
        let longer = self.activation_time();
        let result = WriteResult {
            uploaded: self.finish(),
            ..result
        };
        Ok(Some(
            await_live(&self.shared, pace.step(longer), options, result).await,
        ))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.chunk_count == 0 {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let call = self.call.clone();
        let id = self.id;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let call = Call {
                    deadline: Instant::now() + Duration::from_secs(5),
                    ..call
                };
                if propose(&shared, &call, CommandBody::Discard(id))
                    .await
                    .is_err()
                {
                    tracing::warn!(
                        "a cancelled upload could not be discarded; it will expire automatically"
                    );
                }
            });
        }
    }
}
