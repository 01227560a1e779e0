//! The state and traffic of all nodes together.

use std::collections::BTreeMap;

use raftgate_model::{NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Member;

/// A member whose data is missing from a response.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MissingNode {
    /// The member's ID.
    pub id: NodeId,
    /// The reason why the member provided no data.
    pub reason: String,
}

/// The condition of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The cluster's configured name.
    pub cluster_name: String,
    /// The ID of the responding node.
    pub node_id: NodeId,
    /// The leader's ID, or null without a quorum.
    pub leader: Option<NodeId>,
    /// The number of further voters that can fail without stopping writes. Older nodes omit it.
    pub failures_tolerated: Option<usize>,
    /// The number of voters that the leader maintains, if it does.
    pub voter_goal: Option<usize>,
    /// The working learners that the leader may promote.
    pub spares: Vec<NodeId>,
    /// The latest revision that the responding node has applied.
    pub revision: Revision,
    /// The number of resources of each kind that the client may read.
    pub counts: BTreeMap<String, usize>,
    /// All members, ordered by ID.
    pub nodes: Vec<NodeStatus>,
    /// The first 100 problems, with the critical ones first.
    pub problems: Vec<Alert>,
    /// The problems, with one entry for each cause, and then the warnings.
    pub findings: Vec<crate::findings::Rendered>,
    /// The number of all problems, except those with the severity `notice`.
    pub problem_count: usize,
    /// Settings that are valid but risky. Only clients without a scope see them.
    pub warnings: Vec<String>,
    /// The oldest revision to which all resources that the client may read can be rolled back.
    pub oldest_revision: Revision,
    /// The time of the first change after `oldestRevision` that the history has, if there is one.
    #[schemars(extend("format" = "date-time"))]
    pub history_since: Option<String>,
    /// The time at which a member last sent a complete backup, if one has.
    #[schemars(extend("format" = "date-time"))]
    pub last_backup: Option<String>,
    /// The members that did not report their problems and traffic.
    pub missing: Vec<MissingNode>,
}

/// A member with its traffic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatus {
    /// The member's address, role and progress.
    #[serde(flatten)]
    pub member: Member,
    /// The time at which the node last wrote or confirmed its scheduled backup.
    #[schemars(extend("format" = "date-time"))]
    pub last_backup: Option<String>,
    /// The traffic of the last 30 to 40 seconds, or null if the member did not report it.
    pub traffic: Option<Figures>,
    /// The member's use of its machine, or null if it did not report it.
    pub process: Option<Process>,
    /// The member's longer Raft timeouts, or null if it uses the configured ones.
    pub stretch: Option<Stretch>,
}

/// Raft timeouts that a node has lengthened by itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Stretch {
    /// The timeouts relative to the configured ones, up to 20.
    pub factor: f64,
    /// The slow part: `disk`, `network`, `scheduler`, or `leader` if the node follows the leader's timing.
    pub cause: String,
}

/// A node's use of its machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Process {
    /// The time since the node started, in seconds.
    pub uptime: u64,
    /// The average number of busy cores, over at least ten seconds if the node is that old.
    pub cpu: f64,
    /// The resident memory.
    pub memory_bytes: Option<u64>,
    /// The free space in the data directory's file system.
    pub disk_free_bytes: Option<u64>,
    /// The size of that file system.
    pub disk_bytes: Option<u64>,
}

/// A problem that needs attention.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Alert {
    /// The name of the Prometheus alert for this problem, such as `RaftgateRouteFailing`.
    pub name: String,
    /// The severity: `critical`, `warning`, or `notice` for an effect that may be intended.
    pub severity: String,
    /// The affected resource as `KIND/NAME`, or null if the problem concerns nodes.
    pub resource: Option<String>,
    /// The IDs of the affected members. Empty if the problem does not depend on the member.
    pub nodes: Vec<NodeId>,
    /// The time at which the problem began, if it is known.
    #[schemars(extend("format" = "date-time"))]
    pub since: Option<String>,
    /// A short description.
    pub text: String,
    /// The cause or effect.
    pub detail: String,
    /// The revision that has caused the problem, if it is known and can be undone.
    pub revision: Option<Revision>,
    /// Whether a later change seems to have ended the problem, which the figures do not show yet.
    pub recovering: bool,
    /// The revision for `POST /v1/dismissals`, if the notice is about a guard or advises no undo.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dismissal: Option<Revision>,
}

impl Alert {
    /// Returns true if the problem may be intended, so that it fails no check by default.
    pub fn is_notice(&self) -> bool {
        self.severity == "notice"
    }
}

/// A summary of the requests in a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Figures {
    /// The requests per second.
    pub rate: f64,
    /// The share of 5xx responses, from 0 to 1.
    pub error_share: f64,
    /// The share of 4xx responses, from 0 to 1.
    #[serde(default = "not_reported")]
    #[schemars(!default)]
    pub client_error_share: f64,
    /// The part of the 5xx responses that the gateway has produced instead of a backend, from 0 to 1.
    /// Null if there were none, and for a slot.
    pub errors_of_gateway: Option<f64>,
    /// The same part of the 4xx responses.
    pub client_errors_of_gateway: Option<f64>,
    /// An estimate of the median duration in seconds, or null if no request was timed.
    pub p50: Option<f64>,
    /// An estimate of the 99th percentile of the durations in seconds, which is at most 10.
    pub p99: Option<f64>,
}

/// Returns the value of a share that an older node does not report.
fn not_reported() -> f64 {
    f64::NAN
}

/// The history of the selected requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Traffic {
    /// The start of the range.
    #[schemars(extend("format" = "date-time"))]
    pub from: String,
    /// The responding node's time, at which the range ends.
    #[schemars(extend("format" = "date-time"))]
    pub to: String,
    /// The length of a slot in seconds.
    pub step: u64,
    /// The upper bounds of all duration buckets except the last, in seconds.
    pub bucket_bounds: Vec<f64>,
    /// The last 30 to 40 seconds.
    pub recent: Figures,
    /// The slots in which a node was running, oldest first.
    pub slots: Vec<TrafficSlot>,
    /// The first `top` routes with recent requests.
    pub routes: Vec<RouteTraffic>,
    /// The first `top` services with recent requests.
    pub services: Vec<ServiceTraffic>,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
}

/// The requests of one slot.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficSlot {
    /// The start of the slot.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,
    /// The seconds that the numbers cover. The latest slot is incomplete.
    pub seconds: f64,
    /// The numbers of responses with a status below 300, and with 3xx, 4xx and 5xx.
    pub statuses: Vec<u64>,
    /// The number of requests in each duration bucket.
    pub buckets: Vec<u64>,
    /// The rates and latencies.
    #[serde(flatten)]
    pub figures: Figures,
}

/// The recent requests of a route.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteTraffic {
    /// The route's kind: `Route`, `GRPCRoute`, `TCPRoute`, `TLSRoute` or `UDPRoute`. The last three count new
    /// connections: a refused one as 4xx, and one that reaches no backend as 5xx.
    pub kind: String,
    /// The route's name, or `*` for the routes that are not counted by name.
    pub name: String,
    /// The route's first host and path. Empty if the route no longer exists.
    pub r#match: String,
    /// The number of the route's rules. With several, `match` describes only some of the requests.
    pub rules: usize,
    /// The last 30 to 40 seconds.
    pub recent: Figures,
    /// The requests per second in each of `slots`. Empty after the first ten routes.
    pub rates: Vec<f64>,
}

/// The recent requests of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceTraffic {
    /// The service's name.
    pub name: String,
    /// The last 30 to 40 seconds.
    pub recent: Figures,
}

/// One line of a tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "TailLine")]
pub enum TailLine<R> {
    /// A message about the stream.
    Notice(TailNotice),
    /// A completed request.
    Request(R),
}

/// A message about a tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TailNotice {
    /// The event: `skipped` (too many requests), `missing` (a node's requests are not included),
    /// `resumed` (they are included again) or `ended`.
    pub notice: String,
    /// The ID of the affected node.
    pub node: NodeId,
    /// The number of skipped requests.
    pub count: u64,
    /// A description of the event.
    pub detail: String,
}

/// The latest audit lines of all nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AuditLines")]
pub struct AuditLines<E> {
    /// The lines, newest first.
    pub items: Vec<AuditLine<E>>,
    /// The members whose lines are not included.
    pub missing: Vec<MissingNode>,
    /// The periods within the time of `items` for which a member no longer has its lines.
    pub gaps: Vec<AuditGap>,
}

/// A period whose audit lines are no longer in a node's memory.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditGap {
    /// The node's ID.
    pub node: NodeId,
    /// The start of the period, or null if it includes all earlier time.
    #[schemars(extend("format" = "date-time"))]
    pub from: Option<String>,
    /// The end of the period.
    #[schemars(extend("format" = "date-time"))]
    pub until: String,
    /// The reason why the lines are gone.
    pub reason: String,
}

/// An audit line with its node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AuditLine")]
pub struct AuditLine<E> {
    /// The ID of the node that handled the call.
    pub node: NodeId,
    /// The line of the audit log.
    #[serde(flatten)]
    pub entry: E,
}
