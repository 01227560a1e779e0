//! Transactions, rollbacks and the result of a write.

use raftgate_model::{Name, NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Change, JsonObject, kind_schema};

/// Operations that take effect together or not at all.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Transaction {
    /// The conditions that must all be true.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preconditions: Vec<Precondition>,
    /// The operations. Each resource may appear only once.
    #[schemars(length(min = 1))]
    pub operations: Vec<Operation>,
}

/// A condition on the revision of a resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Precondition {
    /// The resource's kind, such as `Route`.
    #[schemars(schema_with = "kind_schema")]
    pub kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub name: String,
    /// The revision that the resource must have, or 0 if the resource must not exist.
    pub revision: Revision,
}

/// A change to one resource.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    /// The action.
    pub op: Op,
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub name: String,
    /// The resource's settings. Required for `put`, and not allowed for `delete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<JsonObject>")]
    pub spec: Option<Value>,
}

/// The action of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Op {
    /// Creates or replaces the resource.
    Put,
    /// Deletes the resource.
    Delete,
}

/// A request to restore an earlier revision, or to undo one. Either `toRevision` or `revert` is
/// required.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rollback {
    /// The revision whose resources are restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_revision: Option<Revision>,
    /// The only resources to restore. The default is all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub resources: Option<Vec<ResourceName>>,
    /// The revision to undo. The response is 409 if its resources have changed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revert: Option<Revision>,
}

/// The kind and name of a resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResourceName {
    /// The resource's kind, such as `Route`.
    #[schemars(schema_with = "kind_schema")]
    pub kind: String,
    /// The resource's name.
    #[schemars(with = "Name")]
    pub name: String,
}

/// The result of a write or a dry run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WriteResult {
    /// The new revision, or the current one after a dry run or if nothing changed.
    pub revision: Revision,
    /// Whether the write created a revision, or would create one.
    pub changed: bool,
    /// The result of each operation. Empty if the write was too large for one transaction.
    pub results: Vec<ResourceResult>,
    /// Everything that the checks have found, with one entry for each cause. The next five fields are derived from it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<crate::findings::Rendered>,
    /// Settings that are valid but probably unintended.
    pub warnings: Vec<String>,
    /// The warnings of a prune or rollback that deserve a confirmation: it deletes a certificate in
    /// use, a consumer or most resources, or brings back an older certificate or a revoked credential.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<String>,
    /// The requests that passed a guard, and now reach a backend without it. They never fail `strict`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_guards: Vec<String>,
    /// Advice that never fails `strict`, such as a request that just misses a guard.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The advice that the write newly causes. It never fails `strict`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<crate::Advice>,
    /// True for a dry run, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// The changes that the write would make. Present only for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<Change>>,
    /// The number of changes that `changes` omits. Present only for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes_omitted: Option<usize>,
    /// The effect on recent requests. Present only for a dry run with `impact`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impact: Option<super::Impact>,
    /// The trial that the write has started, instead of creating a revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<super::Trial>,
    /// The numbers of operations. Present only if the write was too large for one transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operations: Option<OperationCounts>,
    /// The number of resources that needed no change. Present only for `PUT /v1/config`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged: Option<usize>,
    /// With `wait=live`, whether every member serves the change. Otherwise the field is present
    /// only if it is false, which means that this node does not serve the change yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<bool>,
    /// The progress of each member. Present only with `wait=live`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberLive>>,
    /// The probes of the new endpoints. Present only with `ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<super::ProbeResults>,
    /// The drain of the endpoints that the write has taken out of use. Present only with `wait=drained`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<super::Drain>,
}

/// The result of a write for one resource.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceResult {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The last revision that changed the resource.
    pub revision: Revision,
    /// Whether the write created the resource.
    pub created: bool,
    /// The effect: `created`, `updated`, `deleted` or `unchanged`.
    pub change: String,
}

/// The numbers of operations in a large write.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OperationCounts {
    /// The number of created or replaced resources.
    pub put: u64,
    /// The number of deleted resources.
    pub delete: u64,
}

/// A member's progress in serving a change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberLive {
    /// The member's ID.
    pub id: NodeId,
    /// The revision that the member serves, or null if it has never responded.
    pub revision: Option<Revision>,
    /// Whether the member serves the change.
    pub live: bool,
    /// The reason why the member does not serve the change, or null if it does.
    pub reason: Option<String>,
    /// Whether the member does not respond. Absent if it is live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent: Option<bool>,
}
