//! The documents in which each node reports its Docker engine and its containers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Name, NodeId, Stored};

/// The `kind` in the `managedBy` of a resource that is derived from labels.
pub const OWNER_KIND: &str = "Docker service";

/// The engine of the node whose ID the document has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Engine {
    /// The reason why it cannot be read.
    pub error: Option<String>,
    /// The names of the first containers that have only Traefik's labels.
    pub foreign: Vec<String>,
}

impl Stored for Engine {
    const PREFIX: &'static str = "transient/docker/engines/";
}

/// A container that has labels, or that a Service selects. The document's ID is `NODE/CONTAINER`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The node that reports it.
    pub node: NodeId,
    /// The name in its engine.
    pub name: String,
    /// The Unix time of its creation.
    pub created: i64,
    /// The Compose project, or `-`.
    pub project: String,
    /// The name of its service, which is valid in a resource's name.
    pub service: String,
    /// The hosts that it claims.
    pub hosts: BTreeSet<String>,
    /// The path prefix that it claims, unless that is invalid.
    pub path: Option<String>,
    /// Whether it gets requests without that prefix.
    pub strips_prefix: bool,
    /// The policies of its routes.
    pub policies: Vec<Name>,
    /// The `waitForEndpoint` of its service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
    /// The host and port at which all nodes reach it, while it may get requests.
    pub address: Option<(String, Option<u16>)>,
    /// The reason why it has no such address although it is ready, with the fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Whether that port is published on all addresses of its machine.
    pub is_exposed: bool,
    /// The reason why its routes must refuse requests, with the fix.
    pub fault: Option<String>,
}

impl Stored for Container {
    const PREFIX: &'static str = "transient/docker/containers/";
}
