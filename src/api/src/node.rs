//! A node's health and routing table.

use raftgate_model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a readiness check. Only clients that may read resources receive the details of
/// reasons and warnings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Readiness {
    /// Whether the node is ready.
    pub ready: bool,
    /// The reasons why the node is not ready.
    pub reasons: Vec<String>,
    /// Problems that do not affect readiness.
    pub warnings: Vec<String>,
    /// The revision that the node serves.
    pub revision: Revision,
}

/// The routing table that a node serves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Table {
    /// The table's revision.
    pub revision: Revision,
    /// The digest of the configuration at that revision.
    pub digest: String,
    /// The version of the registered and discovered endpoints.
    pub endpoints_version: u64,
    /// The source of discovered endpoints: `cluster`, or `local` while this node reads the
    /// registries itself.
    pub endpoints_from: String,
    /// The number of active routes.
    pub routes: usize,
    /// The number of services.
    pub services: usize,
    /// The number of certificates.
    pub certificates: usize,
    /// The time at which the node began to serve the table, or null if it has no table yet.
    #[schemars(extend("format" = "date-time"))]
    pub published_at: Option<String>,
    /// The names of this node's listeners.
    pub listeners: Vec<String>,
    /// The number of resources that this node cannot serve.
    pub not_compiled_count: usize,
    /// The first 1,000 resources that this node cannot serve.
    pub not_compiled: Vec<NotCompiled>,
}

/// A resource that a node cannot serve.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NotCompiled {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The reason why the resource is not served.
    pub reason: String,
}

/// The times at which a node published recent revisions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Publications {
    /// The publications, oldest first.
    pub publications: Vec<Publication>,
}

/// The publication of one routing table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Publication {
    /// The published revision. It includes any earlier revisions that were not published
    /// separately.
    pub revision: Revision,
    /// The `CLOCK_MONOTONIC` time in nanoseconds, which is comparable between processes on one
    /// machine.
    pub monotonic_nanos: u64,
}
