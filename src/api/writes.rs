//! Transactions, rollbacks and the result of a write.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Change, JsonObject, kind_schema};
use crate::model::{Name, NodeId, Revision};

/// Operations that take effect together or not at all.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Transaction {
    /// The conditions that must all be true.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) preconditions: Vec<Precondition>,
    /// The operations. Each resource may appear only once.
    #[schemars(length(min = 1))]
    pub(crate) operations: Vec<Operation>,
}

/// A condition on the revision of a resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Precondition {
    /// The resource's kind, such as `Route`.
    #[schemars(schema_with = "kind_schema")]
    pub(crate) kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub(crate) name: String,
    /// The revision that the resource must have, or 0 if the resource must not exist.
    pub(crate) revision: Revision,
}

/// A change to one resource.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Operation {
    /// The action.
    pub(crate) op: Op,
    /// The resource's kind, such as `Route`.
    pub(crate) kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub(crate) name: String,
    /// The resource's settings. Required for `put`, and not allowed for `delete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<JsonObject>")]
    pub(crate) spec: Option<Value>,
}

/// The action of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Op {
    /// Creates or replaces the resource.
    Put,
    /// Deletes the resource.
    Delete,
}

/// A request to restore an earlier revision, or to undo one. Either `toRevision` or `revert` is
/// required.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Rollback {
    /// The revision whose resources are restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) to_revision: Option<Revision>,
    /// The only resources to restore. The default is all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub(crate) resources: Option<Vec<ResourceName>>,
    /// The revision to undo. The response is 409 if its resources have changed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revert: Option<Revision>,
}

/// The kind and name of a resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ResourceName {
    /// The resource's kind, such as `Route`.
    #[schemars(schema_with = "kind_schema")]
    pub(crate) kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub(crate) name: String,
}

/// The result of a write or a dry run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct WriteResult {
    /// The new revision, or the current one after a dry run or if nothing changed.
    pub(crate) revision: Revision,
    /// Whether the write created a revision, or would create one.
    pub(crate) changed: bool,
    /// The result of each operation. Empty if the write was too large for one transaction.
    pub(crate) results: Vec<ResourceResult>,
    /// Settings that are valid but probably unintended.
    pub(crate) warnings: Vec<String>,
    /// The warnings of a prune or rollback that deserve a confirmation: it deletes a certificate in
    /// use or a consumer, or brings back an older certificate or a revoked credential.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) risks: Vec<String>,
    /// True for a dry run, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dry_run: Option<bool>,
    /// The changes that the write would make. Present only for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<Vec<Change>>,
    /// The number of changes that `changes` omits. Present only for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changes_omitted: Option<usize>,
    /// The numbers of operations. Present only if the write was too large for one transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operations: Option<OperationCounts>,
    /// The number of resources that needed no change. Present only for `PUT /v1/config`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unchanged: Option<usize>,
    /// With `wait=live`, whether every member serves the change. Otherwise the field is present
    /// only if it is false, which means that this node does not serve the change yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) live: Option<bool>,
    /// The progress of each member. Present only with `wait=live`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) members: Option<Vec<MemberLive>>,
}

/// The result of a write for one resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ResourceResult {
    /// The resource's kind, such as `Route`.
    pub(crate) kind: String,
    /// The resource's name.
    pub(crate) name: String,
    /// The last revision that changed the resource.
    pub(crate) revision: Revision,
    /// Whether the write created the resource.
    pub(crate) created: bool,
    /// The effect: `created`, `updated`, `deleted` or `unchanged`.
    pub(crate) change: String,
}

/// The numbers of operations in a large write.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct OperationCounts {
    /// The number of created or replaced resources.
    pub(crate) put: u64,
    /// The number of deleted resources.
    pub(crate) delete: u64,
}

/// A member's progress in serving a change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MemberLive {
    /// The member's ID.
    pub(crate) id: NodeId,
    /// The revision that the member serves, or null if it has never responded.
    pub(crate) revision: Option<Revision>,
    /// Whether the member serves the change.
    pub(crate) live: bool,
    /// The reason why the member does not serve the change, or null if it does.
    pub(crate) reason: Option<String>,
}
