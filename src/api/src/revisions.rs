//! The history, and the events of a watch.

use raftgate_model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::JsonObject;

/// A revision in the history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "RevisionWith{C}s", bound = "C: JsonSchema + Default")]
pub struct RevisionOf<C> {
    /// The revision's number.
    pub revision: Revision,
    /// The time of the write.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,
    /// The name of the client that made the write.
    pub actor: String,
    /// The client's reason for the write, if it gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The digest of the configuration after the write.
    pub digest: String,
    /// The numbers of changed resources.
    pub counts: ChangeCounts,
    /// The changes, or null if the write was too large for one transaction.
    pub changes: Option<Vec<C>>,
}

/// A revision as it is listed, with only the names of the changed resources.
pub type RevisionSummary = RevisionOf<ChangedName>;

/// A revision with the specs from before and after each change.
pub type RevisionDetail<S = Value> = RevisionOf<Change<S>>;

/// The numbers of resources that a revision changed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangeCounts {
    /// The number of created resources.
    pub created: u64,
    /// The number of deleted resources.
    pub deleted: u64,
    /// The number of updated resources.
    pub updated: u64,
}

/// A changed resource, without its specs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangedName {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The effect: `created`, `updated` or `deleted`.
    pub change: String,
}

/// A changed resource. Each secret is replaced by its digest.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "Change", bound = "S: Default")]
pub struct Change<S = Value> {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The effect: `created`, `updated` or `deleted`.
    pub change: String,
    /// The change of `createdRevision`. Present only if the resource was recreated or restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_revision: Option<CreatedRevisions>,
    /// The spec before the change, or null if the resource was created.
    #[schemars(with = "Option<JsonObject>")]
    pub before: Option<S>,
    /// The spec after the change, or null if the resource was deleted.
    #[schemars(with = "Option<JsonObject>")]
    pub after: Option<S>,
}

/// A resource's `createdRevision` before and after a change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CreatedRevisions {
    /// The value before the change.
    pub before: Revision,
    /// The value after the change.
    pub after: Revision,
}

/// The net changes between two revisions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Difference {
    /// The first revision.
    pub from: Revision,
    /// The second revision.
    pub to: Revision,
    /// The changes that turn the first revision into the second.
    pub changes: Vec<Change>,
}

/// One revision, or the difference between two.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RevisionOrDifference {
    /// The response to a request for two revisions.
    Difference(Difference),
    /// The response to a request for one revision.
    Revision(RevisionDetail),
}

/// One event of a watch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum WatchEvent {
    /// The end of the stream.
    Gone(WatchGone),
    /// A revision that this node has published.
    Revision(RevisionDetail),
}

/// The last event for a client that has fallen behind the history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WatchGone {
    /// Always true.
    pub gone: bool,
    /// An explanation, with advice on how to continue.
    pub detail: String,
}
