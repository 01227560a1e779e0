//! The failed and slow requests that the nodes keep.

use raftgate_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// The kept requests that match a filter.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptRequests {
    /// The requests, oldest first. If more match than the limit, these are the latest of each
    /// route, cause and consumer.
    pub items: Vec<KeptRequest>,
    /// The number of kept requests that match.
    pub matches: usize,
    /// The highest number of matching requests that may have been dropped to make room.
    pub dropped: u64,
    /// The time since which `nodes` have kept every match, or null if there are none.
    pub complete_since: Option<String>,
    /// The members whose requests are included.
    pub nodes: Vec<KeepingNode>,
    /// The members that do not respond, or keep no requests.
    pub missing: Vec<MissingNode>,
}

/// A member that keeps requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeepingNode {
    /// The member's ID.
    pub id: NodeId,
    /// The time at which it has started, or begun to keep requests, if that is within the period.
    pub started_at: Option<String>,
}

/// A failed or slow request, or a failed connection. A text is empty if it does not apply.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptRequest {
    /// The time at which it ended.
    pub time: String,
    /// The ID of the node that handled it.
    pub node: NodeId,
    /// The ID, which a client can choose with `X-Request-Id`.
    pub request_id: String,
    /// The client's IP address, which a trusted proxy may have reported.
    pub client: String,
    /// The IP address of the connection.
    pub peer: String,
    /// The authenticated consumer, or the owner of a refused request's API key.
    pub consumer: String,
    /// The listener's name.
    pub listener: String,
    /// The client's scheme, which a trusted proxy may have reported.
    pub scheme: String,
    /// The HTTP version, or `TCP`, `TLS` or `QUIC` for a connection.
    pub protocol: String,
    /// The method, or `other` for a nonstandard one.
    pub method: String,
    /// The host, without a port.
    pub host: String,
    /// The path, without the query. It is cut with `…` if it has 128 bytes together with the host.
    pub path: String,
    /// The revision that handled it.
    pub revision: u64,
    /// The ID of the trial whose change it has got.
    pub trial: String,
    /// The route's kind.
    pub kind: String,
    /// The route's name.
    pub route: String,
    /// The rule's name or position.
    pub rule: String,
    /// The policies that applied.
    pub policies: Vec<String>,
    /// The policy that refused it.
    pub policy: String,
    /// The last service's name.
    pub service: String,
    /// The last endpoint's address.
    pub endpoint: String,
    /// The first seven attempts, and the last one.
    pub tries: Vec<KeptAttempt>,
    /// The status. It is 499 if the client left before the response, and 0 for a connection.
    pub status: u16,
    /// The status by which it is counted and filtered. It differs for a gRPC error or a broken response.
    pub counted_status: u16,
    /// The result: `succeeded`, `refused`, `failed`, `broken` or `abandoned`. A connection has none.
    pub result: String,
    /// The side that caused the failure or most of the delay: `client`, `policy`, `gateway` or `endpoint`.
    pub side: String,
    /// The kind of cause: `backend`, `grpc_status`, `own_response`, `client_left`, `slow`, or the
    /// type of the gateway's error.
    pub code: String,
    /// The cause, whose wording may change.
    pub cause: String,
    /// The size of the response's body.
    pub bytes: u64,
    /// The seconds from the request's headers to the end of the response.
    pub duration: f64,
}

/// An attempt to get a response from an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptAttempt {
    /// The service's name.
    pub service: String,
    /// The endpoint's address.
    pub endpoint: String,
    /// The seconds from the request's headers to the attempt's start.
    pub start: f64,
    /// The seconds until the response's headers, or the failure.
    pub duration: f64,
    /// The status or the failure, in words.
    pub result: String,
}
