//! Aborts the trials that a write takes back, although it changes nothing.

use raftgate_checks::{Finding, codes};
use raftgate_controllers::trials::{Decision, conclude};
use raftgate_model::trial::{Cause, Running, Verdict};
use raftgate_model::{ResourceKey, State, Stored as _};

use super::promotion::describe;
use crate::Shared;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

/// Returns the running trials with a resource that a write `keeps` as it is, each with that resource.
pub(crate) fn find(
    state: &State,
    keeps: impl Fn(&ResourceKey) -> bool,
) -> Vec<(Running, ResourceKey)> {
    let with_key = |(_, running): (_, Running)| {
        let key = state
            .trial_operations(&running.record)?
            .map(|operation| operation.key())
            .find(|key| keeps(key))?
            .clone();
        Some((running, key))
    };
    Running::all(state.status()).filter_map(with_key).collect()
}

/// Aborts the trials after the write, and returns a note about each.
pub(crate) async fn abort(
    shared: &Shared,
    call: &Call,
    trials: Vec<(Running, ResourceKey)>,
    is_dry_run: bool,
) -> Result<Vec<Finding>, Problem> {
    let mut notes = Vec::new();
    for (running, key) in trials {
        let id = running.record.id;
        if !is_dry_run {
            let verdict = Verdict::new(
                Cause::Conflict,
                format!("another write has applied the current version of {key}"),
            );
            let unknown = |reason: &str| {
                Problem::unknown_outcome(format!(
                    "trial {id} of {key} could not be aborted: {reason}; repeat the write"
                ))
            };
            let ended = conclude(
                &shared.trials,
                &running,
                Decision::Abort(verdict),
                None,
                call.deadline,
            )
            .await
            .map_err(|error| unknown(&describe(&error)))?;
            if ended.revision.is_some() {
                return Err(unknown("it has just been promoted"));
            }
        }
        let tense = if is_dry_run { "would be" } else { "was" };
        notes.push(codes::trial_aborted(&key, id.to_string(), tense));
    }
    Ok(notes)
}
