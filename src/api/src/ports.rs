//! The state of the `Listener` resources on each node.

use raftgate_model::{NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// The state of the `Listener` resources on all members.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Ports {
    /// The members that responded, by ID.
    pub nodes: Vec<NodePorts>,
    /// The HTTP and HTTPS listeners of the responding node.
    pub listeners: Vec<super::PathListener>,
    /// The members that did not respond.
    pub missing: Vec<MissingNode>,
}

/// One node's result. A listener that is not in `failures` is `Programmed`, if the node has
/// `opensResources`, follows the listener's revision, and is not `truncated`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodePorts {
    /// The node's ID.
    pub id: NodeId,
    /// The revision whose listeners the node has tried to open, or null if its proxy does not run yet.
    pub revision: Option<Revision>,
    /// Whether the node's file has `listener_resources`. If not, every listener is `NotAllowed`.
    pub opens_resources: bool,
    /// Up to 64 listeners that the node does not serve.
    pub failures: Vec<PortFailure>,
    /// Whether further listeners have failed.
    pub truncated: bool,
    /// The listeners in the node's own file.
    pub file_listeners: Vec<FileListener>,
}

/// A `[[listener]]` in a node's file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FileListener {
    /// The name.
    pub name: String,
    /// `HTTP`, `HTTPS`, `TCP` or `TLS`.
    pub protocol: String,
    /// The configured address.
    pub address: String,
    /// The host or wildcard that it accepts, or null for all.
    pub hostname: Option<String>,
}

/// A listener that a node does not serve, or serves only over TCP.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PortFailure {
    /// The listener's name.
    pub listener: String,
    /// `PortUnavailable`, `NotAllowed`, `Conflicted`, `UdpUnavailable` or `UdpBlocked`.
    pub state: String,
    /// The cause.
    pub reason: String,
}

impl PortFailure {
    /// Returns true if only HTTP/3 is affected, and the listener is served over TCP.
    pub fn is_of_udp(&self) -> bool {
        self.state.starts_with("Udp")
    }
}

impl NodePorts {
    /// Returns the state of a listener that was last changed at `revision`, and its cause.
    pub fn state_of(&self, listener: &str, revision: Revision) -> (&str, &str) {
        match self.failures.iter().find(|it| it.listener == listener) {
            _ if !self.opens_resources => (
                "NotAllowed",
                "the node's file has no `[listener_resources]`",
            ),
            _ if self.revision < Some(revision) => {
                ("Pending", "the node does not have this revision yet")
            }
            Some(failure) => (&failure.state, &failure.reason),
            None if self.truncated => ("Unknown", "too many listeners have failed"),
            None => ("Programmed", ""),
        }
    }
}
