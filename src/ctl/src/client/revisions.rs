//! Remembers the revisions and trials of a client's writes, so that the command can wait for them afterwards.

use std::sync::atomic::Ordering;

use raftgate_api::{EndpointRef, Trial};
use raftgate_model::Revision;
use serde_json::Value;

use super::Client;

impl Client {
    /// Returns the last revision that this client has created.
    pub(crate) fn written_revision(&self) -> Option<Revision> {
        Some(Revision(self.written.load(Ordering::Relaxed)))
            .filter(|revision| *revision != Revision::ZERO)
    }

    /// Returns the revision that already had the content of a write which has changed nothing.
    pub(crate) fn repeated_revision(&self) -> Option<Revision> {
        Some(Revision(self.repeated.load(Ordering::Relaxed)))
            .filter(|revision| *revision != Revision::ZERO)
    }

    /// Returns the endpoints that only this client's last trial uses.
    pub(crate) fn tried_endpoints(&self) -> Vec<EndpointRef> {
        self.tried.lock().clone()
    }

    /// Notes a trial that a write has started or joined.
    pub(crate) fn note_trial(&self, trial: &Trial) {
        self.tried.lock().clone_from(&trial.new_endpoints);
    }

    /// Notes the revision if a response is that of a change of resources, or of a promoted trial.
    pub(super) fn note_revision(&self, response: &Value) {
        if let Some(results) = response["results"]
            .as_array()
            .filter(|_| response["changed"] == false && response["dryRun"] != true)
        {
            let latest = results
                .iter()
                .filter_map(|result| result["revision"].as_u64())
                .max();
            let latest = latest.or(response["revision"].as_u64());
            self.repeated
                .store(latest.unwrap_or_default(), Ordering::Relaxed);
        }
        let is_write = response["changed"] == true
            && response["dryRun"] != true
            && response["results"].is_array();
        if let Some(revision) = response["revision"]
            .as_u64()
            .filter(|_| is_write || response["state"] == "promoted")
        {
            self.written.store(revision, Ordering::Relaxed);
        }
    }
}
