//! Endpoints, registrations and service registries.

use raftgate_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Drain, Mark, MemberLive, MissingNode, Open};
use std::collections::BTreeMap;

/// A service's endpoints as one node sees them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceEndpoints {
    /// The service's name.
    pub service: String,
    /// The ID of the responding node.
    pub node_id: NodeId,
    /// The node's time when it read the numbers of requests.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,
    /// The version of the registered and discovered endpoints that this node serves.
    pub endpoints_version: u64,
    /// The reason why the service has no endpoints from its registry, if that is the case.
    pub discovery_problem: Option<String>,
    /// The directory and the fallback, if the service has `files`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The endpoints. A hostname appears once for each of its IP addresses.
    pub endpoints: Vec<Endpoint>,
    /// The time until which the service's circuit breaker is open, or null if it is closed.
    #[schemars(extend("format" = "date-time"))]
    pub breaker_open_until: Option<String>,
    /// Whether so few endpoints are healthy that unhealthy ones also receive requests.
    pub panic: bool,
    /// The open requests and streams of this node, by address, including addresses that have left the service. Null
    /// if the node cannot count.
    pub open: Option<BTreeMap<String, Open>>,
    /// The number of requests on this node that wait for an endpoint.
    pub waiting: u64,
    /// The results of those waits, or null if the node cannot count them.
    pub waits: Option<EndpointWaits>,
    /// The samples of each address. They are empty with `shapes = false`.
    pub sampled: BTreeMap<String, EndpointSamples>,
    /// The marks that have not ended.
    pub marks: Vec<Mark>,
    /// The service's queue on this node, if it has `capacity` or `limits`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<Queue>,
}

/// The queue of a service on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Queue {
    /// The number of requests that all nodes together may have at the backend, or null without such a limit.
    pub limit: Option<u32>,
    /// The number of this node's requests at the backend, including those whose client has left.
    pub open: u32,
    /// The number of this node's requests that wait for a place.
    pub waiting: u32,
    /// The mean time of the latest requests in the queue, whether or not they got a place, in seconds.
    pub wait_seconds: f64,
}

/// An endpoint's responses to sampled requests whose method, host and path have usually succeeded in the last hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointSamples {
    /// The number of those responses. It starts again after an hour without one.
    pub responses: u64,
    /// The number of those that are redirects or errors.
    pub unusual: u64,
}

/// The waits of one node's requests for an endpoint of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointWaits {
    /// The number of requests that have run out of time or found no room to wait, since the node's start.
    pub failed: u64,
    /// The number of requests whose client has left while they waited, since the node's start.
    pub abandoned: u64,
    /// The seconds until the next waiting request runs out of time, or null if none waits.
    pub seconds_left: Option<f64>,
}

/// A service's endpoints as the responding node sees them, and optionally as all nodes do.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointViews {
    /// The view of the responding node.
    #[serde(flatten)]
    pub own: ServiceEndpoints,
    /// The view of each member, ordered by ID. Present only with `nodes=all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<ServiceEndpoints>>,
    /// The members that provided no view. Present only with `nodes=all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Vec<MissingNode>>,
}

/// An endpoint, with its health and its source.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Endpoint {
    /// The endpoint's address and health.
    #[serde(flatten)]
    pub health: EndpointHealth,
    /// The IDs under which the address is registered, or null if it is not registered.
    pub ids: Option<Vec<String>>,
    /// Whether the endpoint is still in use although its registry no longer lists it.
    pub held: bool,
    /// Whether a mark takes the endpoint out of use.
    pub marked: bool,
    /// Whether the endpoint is used only if no other endpoint is available.
    pub reserve: bool,
    /// The priority, or null for a reserve endpoint. Lower values are preferred.
    pub priority: Option<u32>,
    /// The number of requests, including retries, since this node began to use the endpoint.
    pub requests: u64,
    /// The number of those requests that got a 5xx response or none, unless the client caused that.
    pub failures: u64,

    /// The requests of the last 20 to 40 seconds, or null if the node is too old to report them.
    pub recent: Option<EndpointTraffic>,
}

/// The recent requests to an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointTraffic {
    /// The requests per second, including retries.
    pub rate: f64,
    /// The share of failures, from 0 to 1.
    pub failure_share: f64,
    /// The mean time until a response's headers arrived in seconds, or null without a response.
    pub latency: Option<f64>,
}

/// An endpoint's health as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EndpointHealth {
    /// The address, as `host:port`.
    pub address: String,
    /// The IP address to which the host resolved, if the host is a name.
    pub ip: Option<String>,
    /// The load-balancing weight.
    pub weight: u32,
    /// The source: `Spec`, `Registered` or the name of a `Discovery`.
    pub origin: String,
    /// The status reported by the source: `Ready`, `Draining` or `Unready`.
    pub status: String,
    /// Whether this node considers the endpoint able to receive requests.
    pub healthy: bool,
    /// The kind of failure: `unchecked`, `ejected`, `unreachable` or `unhealthy`. Null if the
    /// endpoint is healthy.
    pub exclusion: Option<String>,
    /// A description of the failure.
    pub reason: Option<String>,
    /// The time at which the exclusion began.
    #[schemars(extend("format" = "date-time"))]
    pub since: Option<String>,
    /// The time at which the exclusion ends, if it is known.
    #[schemars(extend("format" = "date-time"))]
    pub until: Option<String>,
}

/// A request to register an endpoint or renew its registration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Registration {
    /// The address at which the gateway reaches the endpoint, as `host:port`.
    #[schemars(example = &"10.0.0.7:8080")]
    pub address: String,
    /// The time for which the registration is valid, from `5s` to `24h`. The default is `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"30s")]
    pub ttl: Option<String>,
    /// The load-balancing weight. The default is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 1_000_000))]
    pub weight: Option<u32>,
    /// The endpoint's status. The default is `Ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<RegistrationStatus>,
}

/// The status of a registered endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RegistrationStatus {
    /// The endpoint can receive requests.
    Ready,
    /// The endpoint should receive no new requests.
    Draining,
}

/// The result of registering, renewing or removing an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegistrationResult {
    /// Whether the call changed the registration. False for a renewal.
    pub changed: bool,
    /// An endpoints version that includes the change, or null if this node did not learn it in
    /// time.
    pub endpoints_version: Option<u64>,
    /// The time for which the registration is valid. Absent after a removal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Whether a leader has recently acknowledged this node's renewals. If false, renew at another
    /// node. Absent after a removal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<bool>,
    /// With `wait=live`, whether every member serves the change. Otherwise the field is present
    /// only if it is false, which means that this node does not serve the change yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<bool>,
    /// The progress of each member. Present only with `wait=live`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<MemberLive>>,
    /// The state of the endpoint's drain. Present only with `wait=drained`, and if there was a registration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// The reason why a drained or removed endpoint still gets requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The service registries as the leader sees them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Registries {
    /// The ID of the node that reads the registries, or null if there is none.
    pub node_id: Option<NodeId>,
    /// The status of each registry.
    pub registries: Vec<Registry>,
}

/// The status of a service registry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Registry {
    /// The name of the `Discovery` resource.
    pub name: String,
    /// The time of the registry's last response, or null if it has not responded yet.
    #[schemars(extend("format" = "date-time"))]
    pub answered_at: Option<String>,
    /// The number of services that are read from the registry.
    pub services: usize,
    /// The number of services whose last query failed.
    pub failed_services: usize,
    /// The number of instances that the registry lists.
    pub instances: usize,
    /// The number of instances that receive requests.
    pub ready: usize,
    /// The number of instances that are no longer listed but are still in use.
    pub held: usize,
    /// Descriptions of current problems.
    pub problems: Vec<String>,
    /// Facts that need no action, such as the containers that have only Traefik's labels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The number of generated routes.
    pub route_count: usize,
    /// The names of the first 1,000 generated routes.
    pub routes: Vec<String>,
}
