//! The recent errors of routes and services, and the use of consumers.

use raftgate_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// The 4xx and 5xx responses of the last 40 to 80 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RecentErrors {
    /// Up to 50 groups of responses. Those with 5xx come first, and then the most frequent ones.
    pub groups: Vec<ErrorGroup>,
    /// Up to ten of the latest requests with 5xx, newest first.
    pub requests: Vec<FailedRequest>,
    /// The members whose responses are not included.
    pub missing: Vec<MissingNode>,
}

/// Responses with the same rule, service, status and origin.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ErrorGroup {
    /// The route's name. Empty if no route has matched.
    pub route: String,
    /// The index of the rule.
    pub rule: Option<u32>,
    /// The service's name. Empty if none was chosen.
    pub service: String,
    /// The status.
    pub status: u16,
    /// The side that has produced the status: `backend`, `gateway`, or `client` if it has left.
    pub source: String,
    /// The gateway's reason for the latest response. It may be empty.
    pub reason: String,
    /// The number of responses.
    pub count: u64,
}

/// A request that got a 5xx response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FailedRequest {
    /// The end of the request.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,
    /// The ID of the node that handled it.
    pub node: NodeId,
    /// The method, host and path. Null unless the client may tail requests.
    pub request: Option<String>,
    /// The status.
    pub status: u16,
    /// The side that has produced the status: `backend` or `gateway`.
    pub source: String,
    /// The gateway's reason. It may be empty.
    pub reason: String,
    /// The last endpoint that was tried. It may be empty.
    pub endpoint: String,
    /// The duration in seconds.
    pub duration: f64,
}

/// A consumer's requests since the nodes started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerUse {
    /// The credentials that were used, by name.
    pub credentials: Vec<CredentialUse>,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
}

/// The requests with one credential.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialUse {
    /// The credential as in the access log, such as `key main`.
    pub credential: String,
    /// The number of requests.
    pub requests: u64,
    /// The time of the latest request.
    #[schemars(extend("format" = "date-time"))]
    pub last_used_at: String,
}
