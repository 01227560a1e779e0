//! Applies commands to the state by checking the limits and preconditions and then running the
//! operations.

use std::collections::HashSet;
use std::sync::Arc;

use super::{Effect, State, digest_of_resource};
use crate::clock::Tick;
use crate::command::{Command, CommandBody, IdempotencyKey, Operation, Precondition, Transaction};
use crate::digest::SetHash;
use crate::drain::Claim;
use crate::history::{Change, ChangeCounts, HistoryEntry, Version};
use crate::idempotency::Lookup;
use crate::ids::{Revision, Timestamp};
use crate::limits::{
    DOCUMENT_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, TRANSACTION_BYTES_MAX,
    TRANSACTION_OPERATIONS_MAX,
};
use crate::outcome::{Outcome, Refusal, ResultItem};
use crate::resource::{Resource, ResourceKey};
use crate::staging::Activation;
use crate::{block, usage};

impl State {
    /// Applies one command (Raft 5.3). This is deterministic: the outcome and the new state depend
    /// only on the old state and the command.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        if !self.has_ticks() {
            self.follow_proposer(command.proposed_at);
        } else if let CommandBody::ChangeStatus(changes) = &command.body
            && let Some(tick) = Tick::read(changes)
        {
            self.tick(tick);
            return self.unchanged(Vec::new());
        }
        // The node must be able to discard the upload of a client whose token was just revoked.
        let is_cleanup = matches!(command.body.action(), CommandBody::Discard(_));
        if !is_cleanup && let Err(refusal) = self.access.check(command.credential()) {
            // A repeated proposal must not report that an applied write was refused.
            let key = command.body.idempotency();
            return match key.map(|key| self.idempotency.look_up(key)) {
                Some(Lookup::Same(outcome)) => outcome,
                _ => self.refused(Refusal::Access(refusal)),
            };
        }
        self.apply_body(command, &command.body)
    }

    fn apply_body(&mut self, command: &Command, body: &CommandBody) -> Outcome {
        match body {
            CommandBody::Attributed(attributed) => self.apply_body(command, &attributed.body),
            CommandBody::ChangeAccess {
                account,
                change,
                idempotency,
            } => self.once(idempotency.as_ref(), |state| {
                match state.access.apply(account, change, command) {
                    Ok(changed) => state.applied_without_revision(changed),
                    Err(refusal) => state.refused(Refusal::Access(refusal)),
                }
            }),
            CommandBody::Transaction(transaction) => self
                .once(transaction.idempotency.as_ref(), |state| {
                    state.apply_transaction(command, transaction)
                }),
            CommandBody::Stage(chunk) => match self.staging.stage(chunk, self.clock) {
                Ok(()) => self.unchanged(Vec::new()),
                Err(refusal) => self.refused(refusal),
            },
            CommandBody::Activate(activation) => {
                let outcome = self.once(activation.idempotency.as_ref(), |state| {
                    state.activate(command, activation)
                });
                if matches!(outcome, Outcome::Applied { .. }) {
                    self.staging.remove(activation.upload);
                }
                outcome
            }
            CommandBody::Discard(upload) => {
                self.staging.remove(*upload);
                self.unchanged(Vec::new())
            }
            CommandBody::RaiseFeatureLevel(level) => {
                self.raise_to(*level);
                self.unchanged(Vec::new())
            }
            CommandBody::ChangeEndpoints(changes) => {
                let changed = self.endpoints.apply(changes);
                self.applied_without_revision(changed)
            }
            CommandBody::ChangeStatus(changes) => {
                let effect = usage::Entry::read(changes).map(|entry| entry.effect(&self.status));
                let effect = effect.or_else(|| Some(Claim::read(changes)?.effect(&self.status)));
                let effect =
                    effect.or_else(|| Some(block::Order::read(changes)?.effect(&self.status)));
                let changed = self.status.apply(effect.as_ref().unwrap_or(changes));
                self.applied_without_revision(changed)
            }
            CommandBody::RewriteHistory(rewrites) => {
                self.history.rewrite(rewrites);
                self.unchanged(Vec::new())
            }
            #[cfg(feature = "next-format")]
            CommandBody::SetNote(note) => {
                self.note.clone_from(note);
                self.unchanged(Vec::new())
            }
        }
    }

    /// Returns the outcome and the state that applying `command` would produce. Used for `dryRun`.
    pub fn preview(&self, command: &Command) -> (Outcome, State) {
        let mut state = self.clone();
        let outcome = state.apply(command);
        (outcome, state)
    }

    /// Runs `work`, unless a request with this idempotency key already has an outcome.
    fn once(
        &mut self,
        key: Option<&IdempotencyKey>,
        work: impl FnOnce(&mut State) -> Outcome,
    ) -> Outcome {
        let Some(key) = key else { return work(self) };
        if key.scoped_key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
            let count = key.scoped_key.len();
            return self.refused(Refusal::too_large(
                "bytes of the idempotency key",
                count,
                IDEMPOTENCY_KEY_BYTES_MAX,
            ));
        }
        match self.idempotency.look_up(key) {
            Lookup::Same(outcome) => return outcome,
            Lookup::Other => return self.refused(Refusal::IdempotencyKeyReused),
            Lookup::New if !self.idempotency.has_room() => {
                return self.refused(Refusal::IdempotencyMemoryFull);
            }
            Lookup::New => {}
        }
        let outcome = work(self);
        self.idempotency
            .remember(key.clone(), outcome.clone(), self.clock);
        outcome
    }

    fn apply_transaction(&mut self, command: &Command, transaction: &Transaction) -> Outcome {
        if let Some(refusal) = self.refusal(transaction) {
            return self.refused(refusal);
        }
        let next = self.revision.next();
        let mut results = Vec::with_capacity(transaction.operations.len());
        let mut changes = Vec::new();
        for operation in &transaction.operations {
            let (result, change) = self.apply_operation(operation, next, command.proposed_at);
            results.push(result);
            changes.extend(change);
        }
        if changes.is_empty() {
            return self.unchanged(results);
        }
        self.make_revision(command, changes, None);
        Outcome::Applied {
            revision: next,
            changed: true,
            results,
        }
    }

    fn make_revision(
        &mut self,
        command: &Command,
        changes: Vec<Change>,
        omitted: Option<ChangeCounts>,
    ) {
        self.revision = self.revision.next();
        let revision = self.revision;
        let at = command.proposed_at;
        let actor = command.actor.clone();
        let digest = self.digest();
        self.extend_history(HistoryEntry {
            revision,
            at,
            actor,
            changes,
            digest,
            omitted,
        });
        if let Some(message) = command.message() {
            self.history.set_message(revision, message);
        }
    }

    /// Applies a staged upload as one transaction. Deleting a missing resource is not an error.
    ///
    /// Per-operation results and history changes would each be as large as the upload. The outcome
    /// therefore has no per-operation results, and the history keeps the changes only if they fit
    /// in one transaction.
    fn activate(&mut self, command: &Command, activation: &Activation) -> Outcome {
        let Some(upload) = self.staging.get(activation.upload).cloned() else {
            return self.refused(Refusal::Upload { chunks: None });
        };
        if upload.chunk_count() != activation.chunk_count as usize {
            return self.refused(Refusal::Upload {
                chunks: Some(upload.chunk_count() as u32),
            });
        }
        let mut seen = HashSet::new();
        let mut first_repeated = || {
            upload
                .operations()
                .zip(0..)
                .find_map(|(operation, index)| repeated(&mut seen, operation, index))
        };
        if let Some(refusal) = self
            .first_broken(&activation.preconditions)
            .or_else(&mut first_repeated)
        {
            return self.refused(refusal);
        }
        let next = self.revision.next();
        let at = command.proposed_at;
        let keeps_changes = upload.operation_count() <= TRANSACTION_OPERATIONS_MAX
            && upload.byte_count() <= TRANSACTION_BYTES_MAX;
        let (changes, omitted) = match keeps_changes {
            true => (
                upload
                    .operations()
                    .filter_map(|operation| self.apply_operation(operation, next, at).1)
                    .collect(),
                None,
            ),
            false => (
                Vec::new(),
                Some(self.apply_many(&upload.operations().collect::<Vec<_>>(), next, at)),
            ),
        };
        if changes.is_empty() && omitted.unwrap_or_default().sum() == 0 {
            return self.unchanged(Vec::new());
        }
        self.make_revision(command, changes, omitted);
        Outcome::Applied {
            revision: self.revision,
            changed: true,
            results: Vec::new(),
        }
    }

    /// Returns the first reason to refuse `transaction`. All checks run before anything is changed.
    fn refusal(&self, transaction: &Transaction) -> Option<Refusal> {
        let operations = transaction.operations.len();
        if operations > TRANSACTION_OPERATIONS_MAX {
            return Some(Refusal::too_large(
                "operations in the transaction",
                operations,
                TRANSACTION_OPERATIONS_MAX,
            ));
        }
        let bytes: usize = transaction
            .operations
            .iter()
            .map(Operation::byte_count)
            .sum();
        if bytes > TRANSACTION_BYTES_MAX {
            return Some(Refusal::too_large(
                "bytes of the transaction",
                bytes,
                TRANSACTION_BYTES_MAX,
            ));
        }
        let mut seen = HashSet::new();
        let refused = |(operation, index)| {
            repeated(&mut seen, operation, index)
                .or_else(|| self.refused_operation(operation, index))
        };
        self.first_broken(&transaction.preconditions)
            .or_else(|| transaction.operations.iter().zip(0..).find_map(refused))
    }

    fn refused_operation(&self, operation: &Operation, index: u32) -> Option<Refusal> {
        let key = operation.key();
        match operation.spec() {
            Some(spec) if spec.len() > DOCUMENT_BYTES_MAX => Some(Refusal::too_large(
                "bytes of one document",
                spec.len(),
                DOCUMENT_BYTES_MAX,
            )),
            None if !self.resources.contains_key(key) => Some(Refusal::NotFound {
                index,
                key: key.clone(),
            }),
            _ => None,
        }
    }

    pub(super) fn first_broken(&self, preconditions: &[Precondition]) -> Option<Refusal> {
        preconditions
            .iter()
            .enumerate()
            .find_map(|(index, precondition)| self.broken_precondition(index, precondition))
    }

    fn broken_precondition(&self, index: usize, precondition: &Precondition) -> Option<Refusal> {
        let (key, is_met) = match precondition {
            Precondition::State { revision } => {
                return (*revision != self.revision).then_some(Refusal::StateRevision {
                    present: self.revision,
                });
            }
            Precondition::Exists { key } => (key, self.resources.contains_key(key)),
            Precondition::Revision { key, revision } => (
                key,
                self.resources
                    .get(key)
                    .map_or(Revision::ZERO, |resource| resource.revision)
                    == *revision,
            ),
        };
        let present = self.resources.get(key).map(|resource| resource.revision);
        (!is_met).then(|| Refusal::Precondition {
            index: index as u32,
            key: key.clone(),
            present,
        })
    }

    fn apply_operation(
        &mut self,
        operation: &Operation,
        next: Revision,
        at: Timestamp,
    ) -> (ResultItem, Option<Change>) {
        let key = operation.key();
        let Some(Effect { before, after }) = self.effect(operation, next, at) else {
            let revision = self
                .resources
                .get(key)
                .map_or(self.revision, |present| present.revision);
            return (
                ResultItem {
                    key: key.clone(),
                    revision,
                    created: false,
                },
                None,
            );
        };
        before
            .iter()
            .for_each(|present| self.hash.remove(digest_of_resource(present)));
        after
            .iter()
            .for_each(|resource| self.hash.insert(digest_of_resource(resource)));
        self.set(key, after.clone());
        let result = ResultItem {
            key: key.clone(),
            revision: next,
            created: before.is_none(),
        };
        let version = |resource: Arc<Resource>| Version::of(&resource);
        (
            result,
            Some(Change {
                key: key.clone(),
                before: before.map(version),
                after: after.map(version),
            }),
        )
    }

    /// Returns the effect of an operation on its resource, or `None` if the operation changes
    /// nothing.
    ///
    /// Writing an identical spec or deleting a missing resource changes nothing. Restoring a
    /// different `created_revision` is a change even with an identical spec, because
    /// `created_revision` determines precedence between routes.
    pub(crate) fn effect(
        &self,
        operation: &Operation,
        next: Revision,
        at: Timestamp,
    ) -> Option<Effect> {
        let before = self.resources.get(operation.key());
        let present = before.map(|present| (present.created_revision, &present.spec));
        let wanted = match operation {
            Operation::Put { spec, .. } => Some((
                present.map_or(next, |(created_revision, _)| created_revision),
                spec,
            )),
            Operation::Delete { .. } => None,
            Operation::Restore {
                spec,
                created_revision,
                ..
            } => Some((*created_revision, spec)),
        };
        if wanted == present {
            return None;
        }
        let after = wanted.map(|(created_revision, spec)| {
            let key = operation.key().clone();
            let spec = spec.clone();
            Arc::new(Resource {
                key,
                created_revision,
                revision: next,
                updated_at: at,
                spec,
            })
        });
        Some(Effect {
            before: before.cloned(),
            after,
        })
    }

    /// Inserts or removes a resource. The caller must update the hash.
    pub(crate) fn set(&mut self, key: &ResourceKey, resource: Option<Arc<Resource>>) {
        match resource {
            Some(resource) => self.resources.insert(key.clone(), resource),
            None => self.resources.remove(key),
        };
    }

    pub(crate) fn hash_mut(&mut self) -> &mut SetHash {
        &mut self.hash
    }

    fn applied_without_revision(&self, changed: bool) -> Outcome {
        Outcome::Applied {
            revision: self.revision,
            changed,
            results: Vec::new(),
        }
    }

    fn unchanged(&self, results: Vec<ResultItem>) -> Outcome {
        Outcome::Applied {
            revision: self.revision,
            changed: false,
            results,
        }
    }

    fn refused(&self, refusal: Refusal) -> Outcome {
        Outcome::Refused {
            revision: self.revision,
            refusal,
        }
    }

    /// Changes the state without a command, to simulate corruption.
    #[cfg(any(test, feature = "testing"))]
    pub fn tamper(&mut self) {
        let key = ResourceKey::new(crate::Kind::Route, crate::Name::bound("0"));
        let spec = b"{}".as_slice().into();
        self.apply_operation(&Operation::Put { key, spec }, self.revision, self.clock);
    }
}

/// Refuses an operation if an earlier one names the same resource.
fn repeated<'a>(
    seen: &mut HashSet<&'a ResourceKey>,
    operation: &'a Operation,
    index: u32,
) -> Option<Refusal> {
    let key = operation.key();
    (!seen.insert(key)).then(|| Refusal::DuplicateOperation {
        index,
        key: key.clone(),
    })
}
