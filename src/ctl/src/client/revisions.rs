//! Remembers the revisions and trials of a client's writes, so that the command can wait for them afterwards.

use std::sync::atomic::Ordering;

use raftgate_api::{EndpointRef, Trial};
use raftgate_model::Revision;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::Client;

/// The fields by which any response shows a change.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Written {
    revision: Option<u64>,
    changed: Value,
    dry_run: Value,
    state: Value,
    results: Option<Vec<Touched>>,
}

#[derive(Deserialize)]
struct Touched {
    revision: Option<u64>,
}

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
    pub(super) fn note_revision(&self, response: &RawValue) {
        let Ok(written) = serde_json::from_str::<Written>(response.get()) else {
            return;
        };
        let results = written.results.filter(|_| written.dry_run != true);
        if let Some(results) = results.as_ref().filter(|_| written.changed == false) {
            let latest = results.iter().filter_map(|result| result.revision).max();
            self.repeated.store(
                latest.or(written.revision).unwrap_or_default(),
                Ordering::Relaxed,
            );
        }
        let is_write = written.changed == true && results.is_some();
        if let Some(revision) = written
            .revision
            .filter(|_| is_write || written.state == "promoted")
        {
            self.written.store(revision, Ordering::Relaxed);
        }
    }
}
