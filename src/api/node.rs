//! A node's health and routing table.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::Revision;

/// The result of a readiness check. Only clients that may read resources receive the details of
/// reasons and warnings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Readiness {
    /// Whether the node is ready.
    pub(crate) ready: bool,
    /// The reasons why the node is not ready.
    pub(crate) reasons: Vec<String>,
    /// Problems that do not affect readiness.
    pub(crate) warnings: Vec<String>,
    /// The revision that the node serves.
    pub(crate) revision: Revision,
}

/// The routing table that a node serves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Table {
    /// The table's revision.
    pub(crate) revision: Revision,
    /// The digest of the configuration at that revision.
    pub(crate) digest: String,
    /// The version of the registered and discovered endpoints.
    pub(crate) endpoints_version: u64,
    /// The source of discovered endpoints: `cluster`, or `local` while this node reads the
    /// registries itself.
    pub(crate) endpoints_from: String,
    /// The number of active routes.
    pub(crate) routes: usize,
    /// The number of services.
    pub(crate) services: usize,
    /// The number of certificates.
    pub(crate) certificates: usize,
    /// The time at which the node began to serve the table, or null if it has no table yet.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) published_at: Option<String>,
    /// The names of this node's listeners.
    pub(crate) listeners: Vec<String>,
    /// The number of resources that this node cannot serve.
    pub(crate) not_compiled_count: usize,
    /// The first 1,000 resources that this node cannot serve.
    pub(crate) not_compiled: Vec<NotCompiled>,
}

/// A resource that a node cannot serve.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NotCompiled {
    /// The resource's kind, such as `Route`.
    pub(crate) kind: String,
    /// The resource's name.
    pub(crate) name: String,
    /// The reason why the resource is not served.
    pub(crate) reason: String,
}

/// The times at which a node published recent revisions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Publications {
    /// The publications, oldest first.
    pub(crate) publications: Vec<Publication>,
}

/// The publication of one routing table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Publication {
    /// The published revision. It includes any earlier revisions that were not published
    /// separately.
    pub(crate) revision: Revision,
    /// The `CLOCK_MONOTONIC` time in nanoseconds, which is comparable between processes on one
    /// machine.
    pub(crate) monotonic_nanos: u64,
}
