//! The record that the effect of a revision is intended.

use raftgate_model::{Revision, State, Stored};
use serde::{Deserialize, Serialize};

/// The status document of a dismissed revision. Older nodes store it without reading it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dismissed {
    /// The share of the requests that may be harmed.
    pub expected_share: f64,
    /// Whether its holes and losses are intended too.
    #[serde(default)]
    pub covers_guards: bool,
}

impl Stored for Dismissed {
    const PREFIX: &'static str = "transient/dismissed/";
}

/// Returns the ID of a revision's document. The IDs sort like the revisions.
pub fn id(revision: Revision) -> String {
    format!("{:020}", revision.0)
}

/// Returns true if the revision is dismissed, and its harm is not clearly larger than was expected.
pub fn is_dismissed(state: &State, revision: Revision, share: f64, samples: f64) -> bool {
    // A share of few requests is imprecise.
    let tolerance = 0.05 + 1.5 / samples.max(1.0).sqrt();
    let dismissed = Dismissed::read(state.status(), &id(revision));
    dismissed.is_some_and(|dismissed| share.min(1.0) <= 1.25 * dismissed.expected_share + tolerance)
}

/// Returns true if a person has dismissed the revision itself, and not only confirmed its predicted harm.
pub fn is_wholly_dismissed(state: &State, revision: Revision) -> bool {
    Dismissed::read(state.status(), &id(revision)).is_some_and(|dismissed| dismissed.covers_guards)
}
