//! The states from which a node builds tables that are not its latest revision: those of trials, and
//! that of a held revision. Their digests do not describe the whole state.

use super::State;
use crate::idempotency::Lookup;
use crate::trial::{Record, Running, TrialUpload};
use crate::{Operation, Outcome, Precondition, Refusal, Revision, UploadId};

impl State {
    /// Returns the uploads of trials.
    pub fn trial_uploads(&self) -> impl Iterator<Item = TrialUpload> {
        self.staging.ids().filter_map(TrialUpload::of)
    }

    /// Returns the operations of a trial, unless it was promoted or aborted.
    pub fn trial_operations(&self, trial: &Record) -> Option<impl Iterator<Item = &Operation>> {
        Some(self.staging.get(trial.upload())?.operations())
    }

    /// Returns the operations that an upload has staged so far.
    pub fn upload_operations(&self, upload: UploadId) -> impl Iterator<Item = &Operation> {
        let staged = self.staging.get(upload).into_iter();
        staged.flat_map(|staged| staged.operations())
    }

    /// Returns the operations of all trials and unfinished uploads.
    pub fn staged_operations(&self) -> impl Iterator<Item = &Operation> {
        self.staging
            .chunks()
            .flat_map(|(_, chunk)| &chunk.operations)
    }

    /// Returns the revision that a trial has become within the last ten minutes.
    pub fn promotion_of(&self, trial: &Record) -> Option<Revision> {
        match self.idempotency.look_up(&trial.activation_key()) {
            Lookup::Same(Outcome::Applied { revision, .. }) => Some(revision),
            _ => None,
        }
    }

    /// Returns the refusal for the first of `preconditions` that is false.
    pub fn check_preconditions(&self, preconditions: &[Precondition]) -> Result<(), Refusal> {
        self.first_broken(preconditions).map_or(Ok(()), Err)
    }

    /// Returns this state with the operations of a trial, unless the trial cannot be promoted any more.
    pub fn with_trial(&self, trial: &Running) -> Option<State> {
        let record = &trial.record;
        self.check_preconditions(&trial.preconditions).ok()?;
        let mut candidate = self.clone();
        for operation in self.trial_operations(record)? {
            if let Some(effect) = self.effect(operation, record.id.revision(), record.started_at) {
                candidate.set(operation.key(), effect.after);
            }
        }
        Some(candidate)
    }

    /// Returns this state with the changes that `candidate` has made to `old`, an earlier state.
    /// Returns `None` if another write has changed one of those resources. Takes O(writes) time.
    pub fn with_changes_of(&self, candidate: &State, old: &State) -> Option<State> {
        let mut next = State {
            resources: candidate.resources.clone(),
            ..self.clone()
        };
        for (before, after) in self.changes_since(old) {
            let key = &after.or(before)?.key;
            if candidate.get(key) != before {
                return None;
            }
            next.set(key, after.cloned());
        }
        Some(next)
    }

    /// Returns this state with the revision and the resources of `past`.
    pub fn holding(self, past: &State) -> State {
        State {
            revision: past.revision,
            resources: past.resources.clone(),
            hash: past.hash,
            ..self
        }
    }
}
