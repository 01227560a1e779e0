//! Refuses a stored state whose feature level this version does not support.

use raftgate_model::State;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use thiserror::Error;

/// The level of a state that a later version has written. The message continues a sentence that
/// names the state, such as "the cluster is".
#[derive(Debug, Error)]
#[error("at feature level {found}, but this version supports up to {known}")]
pub struct NewerLevel {
    found: u32,
    known: u32,
}

/// The highest feature level that a store accepts.
#[derive(Debug, Clone, Copy)]
pub struct LevelLimit(pub(super) u32);

impl LevelLimit {
    /// The limit of this version.
    pub const PROGRAM: LevelLimit = LevelLimit(FEATURE_LEVEL_MAX);

    /// Fails if `state` is above the limit.
    pub(super) fn check(self, state: &State) -> Result<(), NewerLevel> {
        let found = state.feature_level();
        let LevelLimit(known) = self;
        if found > known {
            return Err(NewerLevel { found, known });
        }
        Ok(())
    }
}
