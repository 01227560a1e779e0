//! Trials, which serve a change to a share of the requests before it becomes a revision.

use raftgate_model::{NodeId, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::EndpointRef;

/// A change that is being tried, or was.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Trial {
    /// The trial's ID.
    pub id: String,
    /// The author.
    pub actor: String,
    /// The author's reason.
    pub message: Option<String>,
    /// The time of the start.
    pub started_at: String,
    /// The time of the verdict.
    pub ended_at: Option<String>,
    /// The planned length in seconds.
    pub seconds: u64,
    /// The first 50 changes.
    pub changes: Vec<TrialChange>,
    /// The number of further changes.
    pub changes_omitted: usize,
    /// The endpoints that only the change uses, which can be drained after an abort. Only the response
    /// to the write lists them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub new_endpoints: Vec<EndpointRef>,
    /// The state: `running`, `promoted` or `aborted`.
    pub state: String,
    /// The kind of reason for the end: `passed`, `worse`, `quiet`, `manual`, `conflict`, `node` or
    /// `leader`. Only `passed` means that the change was judged to be good.
    pub cause: Option<String>,
    /// The reason for the end, in words.
    pub reason: Option<String>,
    /// A value of `expect` that would allow the responses which have aborted the trial.
    pub suggestion: Option<String>,
    /// The limits of the verdict, such as a small number of requests.
    pub warnings: Vec<String>,
    /// The revision that the trial has become.
    pub revision: Option<Revision>,
    /// The step from 1 to 3, or 0 before the first request.
    pub step: u8,
    /// The percentage of the affected requests in each group.
    pub share: u8,
    /// The members that take part.
    pub nodes: Vec<NodeId>,
    /// The seconds for which requests have taken part.
    pub elapsed: f64,
    /// The totals, or null if the leader does not provide them.
    pub groups: Option<TrialGroups>,
    /// Earlier totals, oldest first. A list omits them for ended trials.
    pub points: Vec<TrialPoint>,
}

/// A resource that a trial changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrialChange {
    /// The resource's kind, such as `Route`.
    pub kind: String,
    /// The resource's name.
    pub name: String,
    /// The effect: `created`, `updated` or `deleted`.
    pub change: String,
}

/// The two groups of a trial.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrialGroups {
    /// The requests that have got the change.
    pub trial: TrialGroup,
    /// The requests that have got the current revision instead.
    pub control: TrialGroup,
}

/// The responses of one group. Each request counts in at most one class.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TrialGroup {
    /// All requests.
    pub requests: u64,
    /// The 5xx responses, gRPC server errors and broken bodies.
    pub server_errors: u64,
    /// The 4xx responses and gRPC client errors.
    pub client_errors: u64,
    /// The 3xx responses other than 304.
    pub redirects: u64,
    /// The other requests that had no response headers in time.
    pub slow: u64,
    /// The responses that `expect` allows.
    pub expected: u64,
}

/// The totals of both groups at one time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TrialPoint {
    /// The seconds for which requests had taken part.
    pub elapsed: f64,
    /// The requests of the trial group.
    pub trial_requests: u64,
    /// The bad responses of the trial group.
    pub trial_bad: u64,
    /// The requests of the control group.
    pub control_requests: u64,
    /// The bad responses of the control group.
    pub control_bad: u64,
}

/// The running trials and the last 100 others, newest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Trials {
    /// The trials in the client's scope.
    pub items: Vec<Trial>,
}
