//! Builds the table of a trial, and keeps it up to date.

use std::sync::Arc;

use raftgate_model::trial::{Record, Running};
use raftgate_model::{Kind, ResourceKey, State, Stored as _};

use super::reach::Reach;
use super::{Trial, TrialTable};
use crate::Snapshot;

const OVER: &str = "the trial has ended, or another write has changed one of its resources";

/// A trial's table, and the states that it was built from.
#[derive(Debug)]
pub struct TrialCompiler {
    record: Record,
    /// The services and policies that the trial changes.
    changed: Vec<ResourceKey>,
    current: State,
    candidate: State,
    compiled: TrialTable,
}

impl TrialCompiler {
    /// Compiles a trial on top of `current`, the state of `table`.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot serve the trial.
    pub fn new(trial: Arc<Trial>, current: State, table: &Snapshot) -> Result<Self, String> {
        let running = Running::read(current.status(), &trial.id.to_string()).ok_or(OVER)?;
        let candidate = current.with_trial(&running).ok_or(OVER)?;
        let changes = candidate.changes_since(&current);
        let changed = changes.filter_map(|(old, new)| Some(new.or(old)?.key.clone()));
        let mut changed = Vec::from_iter(changed);
        let mut compiled = table.updated(&current, &candidate);
        compiled.trial = Some(trial.id);
        for key in &changed {
            if let Some(reason) = compiled.reason_not_compiled(key) {
                return Err(format!("{key} does not compile: {reason}"));
            }
        }
        let reach = Arc::new(Reach::of(&changed, &candidate));
        changed.retain(|key| matches!(key.kind, Kind::Service | Kind::Policy));
        compiled.share_unchanged(table, &changed);
        Ok(TrialCompiler {
            record: running.record,
            changed,
            current,
            candidate,
            compiled: TrialTable {
                trial,
                table: Arc::new(compiled),
                reach,
            },
        })
    }

    /// Applies the writes up to `current`, the state of `table`, and returns the trial's new table.
    ///
    /// # Errors
    ///
    /// Fails if the trial cannot be promoted any more.
    pub fn follow(&mut self, current: &State, table: &Snapshot) -> Result<TrialTable, String> {
        let candidate = current
            .trial_operations(&self.record)
            .and_then(|_| current.with_changes_of(&self.candidate, &self.current))
            .ok_or(OVER)?;
        let mut next = self.compiled.table.updated(&self.candidate, &candidate);
        next.trial = Some(self.record.id);
        next.share_unchanged(table, &self.changed);
        (self.current, self.candidate) = (current.clone(), candidate);
        self.compiled.table = Arc::new(next);
        Ok(self.compiled.clone())
    }
}
