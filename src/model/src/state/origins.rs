//! Records the clusters from which a cluster was recovered or restored, so that their ephemeral nodes
//! can follow.

use super::State;

/// The prefix of the status documents, which a cluster's ID follows.
const ORIGIN: &str = "origin/";

impl State {
    /// Returns the state as the seed of a cluster that succeeds `cluster`.
    ///
    /// Sessions compare their status version with that of logouts. The version therefore skips those
    /// that the old cluster may still have reached.
    #[must_use]
    pub fn succeeding(mut self, cluster: &str) -> State {
        if self.reserves_ephemeral_ids() {
            self.status
                .set(&format!("{ORIGIN}{cluster}"), Some("{}".into()));
            self.status.skip_versions();
        }
        self
    }

    /// Returns the IDs of the clusters that this state comes from.
    pub fn origins(&self) -> impl Iterator<Item = &str> {
        self.status.under(ORIGIN).map(|(cluster, _)| cluster)
    }

    /// Returns true if this state comes from `cluster`, and has something to serve.
    pub fn succeeds(&self, cluster: &str) -> bool {
        !self.resources.is_empty() && self.status.get(&format!("{ORIGIN}{cluster}")).is_some()
    }
}
