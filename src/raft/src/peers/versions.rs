//! Keeps members from before the previous release out of elections and replication.
//!
//! Their messages look like those of 0.7.0, so a member's status report decides. Status calls are
//! never refused, so that an upgrade of the member is noticed.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raftgate_model::NodeId;
use raftgate_model::limits::UPGRADE_PATHS;
use thiserror::Error;

use crate::store::AppliedState;

/// The major and minor version of the previous release.
const PREDECESSOR: (u32, u32) = (0, 7);

/// The reason why this node exchanges no votes or entries with a member.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum VersionError {
    #[error("node {id} runs version {version}, which is too old: {UPGRADE_PATHS}")]
    TooOld { id: NodeId, version: String },
    #[error("node {0} has not reported its version yet")]
    Unreported(NodeId),
}

/// Fails if node `id` runs a `version` from before the previous release.
pub(crate) fn check_supported(id: NodeId, version: &str) -> Result<(), VersionError> {
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    let release = numbers.next().flatten().zip(numbers.next().flatten());
    if release.is_some_and(|release| release < PREDECESSOR) {
        let version = version.to_owned();
        return Err(VersionError::TooOld { id, version });
    }
    Ok(())
}

/// The verdicts on the versions that the other members have reported.
#[derive(Debug)]
pub(crate) struct Versions {
    /// Whether this node started as a member. A new member only passes through old states while it
    /// replays the log, and must not wait for the voters that they list.
    was_member: bool,
    verdicts: Mutex<BTreeMap<NodeId, Result<(), VersionError>>>,
}

impl Versions {
    pub(crate) fn new(was_member: bool) -> Versions {
        Versions {
            was_member,
            verdicts: Mutex::default(),
        }
    }

    /// Records the version in a member's report.
    pub(crate) fn note(&self, id: NodeId, version: &str, applied: &AppliedState) {
        if !applied.state.is_current() {
            let verdict = check_supported(id, version);
            self.verdicts.lock().insert(id, verdict);
        }
    }

    /// Fails if member `id` is too old, or is a voter that may be.
    pub(crate) fn check(&self, id: NodeId, applied: &AppliedState) -> Result<(), VersionError> {
        // An older version stops by itself once the cluster is current.
        if applied.state.is_current() {
            return Ok(());
        }
        if let Some(verdict) = self.verdicts.lock().get(&id) {
            return verdict.clone();
        }
        let is_voter = applied.membership.voter_ids().any(|voter| voter == id);
        if self.was_member && applied.state.is_outdated() && is_voter {
            return Err(VersionError::Unreported(id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_previous_release_are_refused() {
        for version in ["0.7.0", "0.7.1-rc.1", "0.10.0", "1.0.0"] {
            assert_eq!(check_supported(2, version), Ok(()), "{version}");
        }
        for version in ["0.1.0", "0.6.9"] {
            let message = check_supported(2, version).unwrap_err().to_string();
            assert!(message.contains("to 0.7.0 first, or stop all"), "{message}");
        }
    }
}
