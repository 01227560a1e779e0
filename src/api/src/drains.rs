//! ProbeResults, drains and marks, with which a backend is replaced without losing a request.

use raftgate_model::{NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MemberLive, MissingNode};

/// An endpoint of a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct EndpointRef {
    /// The service's name.
    pub service: String,
    /// The address, as the service lists it.
    pub address: String,
}

/// A request to drain endpoints that are out of use. It needs one of the two fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct DrainRequest {
    /// A revision, for the endpoints that it has taken out of use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoints: Option<Vec<EndpointRef>>,
}

impl DrainRequest {
    /// The number of endpoints that one request can name.
    pub const ENDPOINTS_MAX: usize = 1000;
}

/// The progress of a drain, from best to worst.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum DrainState {
    /// No node has a connection to the endpoint, or sends it any further byte of a request.
    Drained,
    /// Something is still open, or can still choose the endpoint.
    Draining,
    /// A node that may send requests has not reported.
    #[default]
    Unknown,
    /// New requests can choose the endpoint, so nothing is closed.
    InUse,
}

/// The state of a drain on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Drain {
    /// The worst state of the endpoints.
    pub state: DrainState,
    /// The endpoints.
    pub endpoints: Vec<EndpointDrain>,
    /// The number of nodes that have reported.
    pub nodes: usize,
    /// The nodes that have not, without those in the parameter `without`.
    pub missing: Vec<MissingNode>,
}

impl Drain {
    /// Combines the drains of different endpoints. Without any, the result is drained.
    pub fn joined(parts: Vec<Drain>) -> Drain {
        let states = parts.iter().map(|part| part.state);
        let mut whole = Drain {
            state: states.max().unwrap_or(DrainState::Drained),
            nodes: parts
                .iter()
                .map(|part| part.nodes)
                .min()
                .unwrap_or_default(),
            ..Drain::default()
        };
        for part in parts {
            whole.endpoints.extend(part.endpoints);
            whole.missing.extend(part.missing);
        }
        whole.missing.sort_by_key(|node| node.id);
        whole.missing.dedup_by_key(|node| node.id);
        whole
    }
}

/// The endpoints of a service that are marked, or that the cluster is still draining.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceDrains {
    /// The endpoints, without `examples`.
    pub endpoints: Vec<EndpointDrain>,
    /// The nodes that have not reported.
    pub missing: Vec<MissingNode>,
}

/// The state of one endpoint's drain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointDrain {
    /// The service's name.
    pub service: String,
    /// The address.
    pub address: String,
    /// The progress.
    pub state: DrainState,
    /// The sums of all nodes.
    pub open: Open,
    /// The requests that wait because the service has no usable endpoint.
    pub waiting: u64,
    /// The descriptions of some open requests.
    pub examples: Vec<String>,
    /// The services that list the same backend, also under another address. It must not be stopped while they use it.
    pub shared_with: Vec<String>,
    /// The seconds, from the start of the call, for which no node ends the endpoint's mark. Null if no mark is
    /// needed to keep requests away.
    pub holds_for: Option<f64>,
}

/// The numbers of things that are open at an endpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Open {
    /// The ordinary requests, including mirrored ones and the calls of policies.
    pub requests: u64,
    /// The WebSockets.
    pub websockets: u64,
    /// The event streams and gRPC streams.
    pub streams: u64,
    /// The TCP connections, and the tunnels of other protocols. A drain also counts the connections that remain
    /// after the last request.
    pub connections: u64,
    /// The requests of an earlier revision that can still choose the endpoint. Only a drain counts them.
    pub pending: u64,
}

impl Open {
    /// Combines each number with that of `other`.
    pub fn combined(self, other: Open, combine: fn(u64, u64) -> u64) -> Open {
        Open {
            requests: combine(self.requests, other.requests),
            websockets: combine(self.websockets, other.websockets),
            streams: combine(self.streams, other.streams),
            connections: combine(self.connections, other.connections),
            pending: combine(self.pending, other.pending),
        }
    }
}

/// A request to set or renew a mark.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct MarkRequest {
    /// The time after which the mark ends, from `5s` to `24h`. The default is `10m`.
    #[serde(rename = "for", skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
    /// The only owner that can extend the mark. The default is the client's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Whether to fail if the mark has ended in the meantime.
    pub renew: bool,
    /// The time for which a request waits if the service has no usable endpoint, from `1s` to `5m`. The default is
    /// `30s`. It needs feature level 53.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_wait: Option<String>,
}

/// A mark, which takes endpoints out of use without an edit of their service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Mark {
    /// An address, `all` for all endpoints, or `deploy` for the mark that only excludes a second deploy.
    pub target: String,
    /// The mark's owner.
    pub owner: String,
    /// The client that has set it.
    pub actor: String,
    /// The time at which it ends.
    #[schemars(extend("format" = "date-time"))]
    pub until: String,
}

/// The marks of a service after a change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Marks {
    /// Whether the call has changed a mark.
    pub changed: bool,
    /// The marks that have not ended.
    pub marks: Vec<Mark>,
}

/// A request to probe endpoints that a service lists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ProbeRequest {
    /// The addresses.
    pub addresses: Vec<String>,
}

/// The results of probes on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProbeResults {
    /// The endpoints.
    pub endpoints: Vec<EndpointProbe>,
    /// The number of nodes that have reported.
    pub nodes: usize,
    /// The nodes that have not, without those in the parameter `without`.
    pub missing: Vec<MissingNode>,
}

/// The results of the probes of one endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointProbe {
    /// The service's name.
    pub service: String,
    /// The address.
    pub address: String,
    /// Whether every node has found the endpoint ready.
    pub ready: bool,
    /// The nodes that have found it not ready.
    pub failures: Vec<ProbeFailure>,
    /// The `Host` of real requests, which the probe has unless the active check has its own. Null for the address.
    pub host: Option<String>,
    /// The responses to `GET /`, which is the probe without a path and without an active check.
    pub responses: Vec<ProbeResponse>,
}

/// A response to a probe that accepts any status below 500.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProbeResponse {
    /// The ID of the probing node.
    pub node: NodeId,
    /// The status.
    pub status: u16,
}

impl ProbeResponse {
    fn is_refusal(&self) -> bool {
        self.status >= 400
    }
}

/// A failed probe.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProbeFailure {
    /// The ID of the probing node.
    pub node: NodeId,
    /// The reason.
    pub reason: String,
}

impl ProbeResults {
    /// Returns true if a probe has passed with a 4xx status.
    pub fn has_refusal(&self) -> bool {
        let mut responses = self.endpoints.iter().flat_map(|one| &one.responses);
        responses.any(ProbeResponse::is_refusal)
    }

    /// Turns each refusal into a failure, unless an endpoint of the same service gives that status in `former`. If
    /// none of those has responded, there is nothing to compare with.
    pub fn fail_new_refusals(&mut self, former: &ProbeResults) {
        for endpoint in &mut self.endpoints {
            let old = former.endpoints.iter();
            let old = old.filter(|old| old.service == endpoint.service);
            let usual = Vec::from_iter(old.flat_map(|old| &old.responses).map(|old| old.status));
            let Some(example) = usual.first() else {
                continue;
            };
            let host = endpoint.host.as_ref().unwrap_or(&endpoint.address);
            for response in &endpoint.responses {
                if response.is_refusal() && !usual.contains(&response.status) {
                    endpoint.ready = false;
                    endpoint.failures.push(ProbeFailure {
                        node: response.node,
                        reason: format!(
                            "GET / for host {host}: status {}, but the former version gives {example}; if that is \
                             intended, name a path with --check",
                            response.status
                        ),
                    });
                }
            }
        }
    }

    /// Returns one line for each failure and each missing node.
    pub fn obstacles(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for EndpointProbe {
            service,
            address,
            failures,
            ..
        } in &self.endpoints
        {
            let mut reasons = std::collections::BTreeMap::<_, Vec<_>>::new();
            for failure in failures {
                reasons
                    .entry(failure.reason.trim_start_matches(&format!("{address}: ")))
                    .or_default()
                    .push(failure.node.to_string());
            }
            for (reason, nodes) in reasons {
                let noun = if nodes.len() == 1 { "node" } else { "nodes" };
                let nodes = nodes.join(", ");
                lines.push(format!(
                    "{address} of service {service} is not ready on {noun} {nodes}: {reason}"
                ));
            }
        }
        let missing = self.missing.iter();
        lines.extend(
            missing.map(|node| format!("node {} has not reported: {}", node.id, node.reason)),
        );
        lines
    }
}

/// The nodes that serve a revision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RevisionLive {
    /// Whether every member serves the revision.
    pub live: bool,
    /// The progress of each member.
    pub members: Vec<MemberLive>,
}
