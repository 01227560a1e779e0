//! The largest callers, the requests in progress, and the requests that a limit would have refused.

use raftgate_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// The largest callers of the last 10 to 15 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Callers {
    /// The sums of all selected requests, including those without a consumer.
    pub total: CallerTraffic,
    /// The largest callers.
    pub items: Vec<CallerTraffic>,
    /// The requests per second by which a caller's `rate` may be too low, for each of its routes and services if
    /// there is a filter or a scope. It is 0 if all counts are exact.
    pub error: f64,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
}

/// The recent requests of one caller.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CallerTraffic {
    /// The consumer's name, an IPv4 address, or an IPv6 /64.
    pub name: String,
    /// The ended requests per second.
    pub rate: f64,
    /// The ended requests.
    pub requests: u64,
    /// The ended requests with a 4xx status, from the gateway or a backend.
    pub refused: u64,
    /// The ended requests that have failed or were broken off by the gateway or a backend.
    pub failed: u64,
    /// The requests and connections in progress.
    pub open: u64,
    /// The caller's share of the time that backends have needed until their responses, from 0 to 1.
    pub time_share: f64,
}

/// The requests and connections in progress.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OpenRequests {
    /// The oldest ones, oldest first.
    pub items: Vec<OpenRequest>,
    /// The number of all that match.
    pub matches: u64,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
}

/// A request or a connection in progress. A text is empty if the request has no such thing.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OpenRequest {
    /// The member that handles it.
    pub node: NodeId,
    /// Its age in seconds.
    pub duration: f64,
    /// The client's verified address.
    pub client: String,
    /// The authenticated consumer.
    pub consumer: String,
    /// The method, or the protocol of a connection.
    pub method: String,
    /// The host.
    pub host: String,
    /// The path without its query. A long one ends in `…`.
    pub path: String,
    /// The route.
    pub route: String,
    /// The service.
    pub service: String,
    /// The endpoint of the current attempt.
    pub endpoint: String,
    /// `gateway` (its policies, the cache or a pause before a retry), `queue`, `upload`, `backend`, `body` (more of
    /// the backend's response), `download` (the client's reading) or `stream`.
    pub waits_for: String,
}

/// The sections of a policy, and the effect that those with `reportOnly` would have had.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyReport {
    /// The sections.
    pub sections: Vec<ReportedSection>,
    /// The time of the first counted request. The counts begin again when the policy changes, and a node's
    /// when it restarts.
    pub since: Option<String>,
    /// Up to 20 callers with the most requests that would have been refused. Only editors and admins see addresses.
    pub callers: Vec<UnrefusedCaller>,
    /// The number by which a caller's `requests` may be too low.
    pub error: u64,
    /// The members whose counts are not included.
    pub missing: Vec<MissingNode>,
}

/// A section of a policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ReportedSection {
    /// The section's field in the spec.
    pub name: String,
    /// Its main setting.
    pub summary: String,
    /// The requests that it would have refused, or null if it does not have `reportOnly`.
    pub would_refuse: Option<u64>,
}

/// A caller whose requests would have been refused.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UnrefusedCaller {
    /// `consumer`, or `address` for requests without one.
    pub kind: String,
    /// The consumer's name, an IPv4 address, or an IPv6 /64.
    pub name: String,
    /// The number of those requests.
    pub requests: u64,
}
