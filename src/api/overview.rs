//! The state and traffic of all nodes together.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Member;
use crate::model::{NodeId, Revision};

/// A member whose data is missing from a response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MissingNode {
    /// The member's ID.
    pub(crate) id: NodeId,
    /// The reason why the member provided no data.
    pub(crate) reason: String,
}

/// The condition of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    /// The cluster's configured name.
    pub(crate) cluster_name: String,
    /// The ID of the responding node.
    pub(crate) node_id: NodeId,
    /// The leader's ID, or null without a quorum.
    pub(crate) leader: Option<NodeId>,
    /// The latest revision that the responding node has applied.
    pub(crate) revision: Revision,
    /// The number of resources of each kind that the client may read.
    pub(crate) counts: BTreeMap<String, usize>,
    /// All members, ordered by ID.
    pub(crate) nodes: Vec<NodeStatus>,
    /// The first 100 problems, with the critical ones first.
    pub(crate) problems: Vec<Alert>,
    /// The number of all problems.
    pub(crate) problem_count: usize,
    /// The members that did not report their problems and traffic.
    pub(crate) missing: Vec<MissingNode>,
}

/// A member with its traffic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeStatus {
    #[serde(flatten)]
    pub(crate) member: Member,
    /// The traffic of the last 30 to 40 seconds, or null if the member did not report it.
    pub(crate) traffic: Option<Figures>,
}

/// A problem that needs attention.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Alert {
    /// The name of the Prometheus alert for this problem, such as `RaftgateRouteFailing`.
    pub(crate) name: String,
    /// The severity: `critical` or `warning`.
    pub(crate) severity: String,
    /// The affected resource as `KIND/NAME`, or null if the problem concerns nodes.
    pub(crate) resource: Option<String>,
    /// The IDs of the affected members. Empty if the problem does not depend on the member.
    pub(crate) nodes: Vec<NodeId>,
    /// The time at which the problem began, if it is known.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) since: Option<String>,
    /// A short description.
    pub(crate) text: String,
    /// The cause or effect.
    pub(crate) detail: String,
    /// The revision that changed the resource shortly before the problem began, if there is one.
    pub(crate) revision: Option<Revision>,
}

/// A summary of the requests in a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Figures {
    /// The requests per second.
    pub(crate) rate: f64,
    /// The share of 5xx responses, from 0 to 1.
    pub(crate) error_share: f64,
    /// An estimate of the median duration in seconds, or null if no request was timed.
    pub(crate) p50: Option<f64>,
    /// An estimate of the 99th percentile of the durations in seconds, which is at most 10.
    pub(crate) p99: Option<f64>,
}

/// The history of the selected requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Traffic {
    /// The start of the range.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) from: String,
    /// The responding node's time, at which the range ends.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) to: String,
    /// The length of a slot in seconds.
    pub(crate) step: u64,
    /// The upper bounds of all duration buckets except the last, in seconds.
    pub(crate) bucket_bounds: Vec<f64>,
    /// The last 30 to 40 seconds.
    pub(crate) recent: Figures,
    /// The slots in which a node was running, oldest first.
    pub(crate) slots: Vec<TrafficSlot>,
    /// The first `top` routes with recent requests.
    pub(crate) routes: Vec<RouteTraffic>,
    /// The first `top` services with recent requests.
    pub(crate) services: Vec<ServiceTraffic>,
    /// The members whose requests are not included.
    pub(crate) missing: Vec<MissingNode>,
}

/// The requests of one slot.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TrafficSlot {
    /// The start of the slot.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) at: String,
    /// The seconds that the numbers cover. The latest slot is incomplete.
    pub(crate) seconds: f64,
    /// The numbers of responses with a status below 300, and with 3xx, 4xx and 5xx.
    pub(crate) statuses: Vec<u64>,
    /// The number of requests in each duration bucket.
    pub(crate) buckets: Vec<u64>,
    #[serde(flatten)]
    pub(crate) figures: Figures,
}

/// The recent requests of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteTraffic {
    /// The route's kind: `Route` or `GRPCRoute`.
    pub(crate) kind: String,
    /// The route's name, or `*` for the routes that are not counted by name.
    pub(crate) name: String,
    /// The route's first host and path. Empty if the route no longer exists.
    pub(crate) r#match: String,
    /// The last 30 to 40 seconds.
    pub(crate) recent: Figures,
    /// The requests per second in each of `slots`. Empty after the first ten routes.
    pub(crate) rates: Vec<f64>,
}

/// The recent requests of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceTraffic {
    /// The service's name.
    pub(crate) name: String,
    /// The last 30 to 40 seconds.
    pub(crate) recent: Figures,
}

/// One line of a tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "TailLine")]
pub(crate) enum TailLine<R> {
    /// A message about the stream.
    Notice(TailNotice),
    /// A completed request.
    Request(R),
}

/// A message about a tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TailNotice {
    /// The event: `skipped` (too many requests), `missing` (a node's requests are not included),
    /// `resumed` (they are included again) or `ended`.
    pub(crate) notice: String,
    /// The ID of the affected node.
    pub(crate) node: NodeId,
    /// The number of skipped requests.
    pub(crate) count: u64,
    /// A description of the event.
    pub(crate) detail: String,
}

/// The latest audit lines of all nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AuditLines")]
pub(crate) struct AuditLines<E> {
    /// The lines, newest first.
    pub(crate) items: Vec<AuditLine<E>>,
    /// The members whose lines are not included.
    pub(crate) missing: Vec<MissingNode>,
}

/// An audit line with its node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AuditLine")]
pub(crate) struct AuditLine<E> {
    /// The ID of the node that handled the call.
    pub(crate) node: NodeId,
    #[serde(flatten)]
    pub(crate) entry: E,
}
