//! The predicted effect of a write on recent requests, and the dismissal of its real one.

use raftgate_model::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MissingNode;

/// The effect that a write would have had on recent requests. A TCP or TLS connection counts as one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Impact {
    /// The period: `5m`, `1h` or `24h`.
    pub period: String,
    /// An estimate of the requests to the affected hosts. All shares refer to them.
    pub requests: u64,
    /// The number of members whose requests are included.
    pub nodes: usize,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
    /// The other limits of the prediction, such as a node that has just started.
    pub gaps: Vec<String>,
    /// Whether any member has reported its requests, and the whole write was considered.
    pub available: bool,
    /// The first 50 effects, with the harmful ones first.
    pub effects: Vec<ImpactEffect>,
    /// The number of further effects.
    pub effects_omitted: usize,
    /// The share that would or may get a new error or redirect from the gateway, or fail to connect.
    pub harm_share: f64,
    /// The share that is certain to be harmed or to leave an emptied route. Pass it to
    /// `POST /v1/dismissals` once a person has confirmed the risks.
    pub expected_share: f64,
    /// Whether any request would lose a guard.
    pub loses_guard: bool,
    /// The findings that deserve a confirmation.
    pub risks: Vec<String>,
    /// The number of the first `risks` that are lost guards, one for each policy.
    pub guard_risks: usize,
}

/// One effect of a write.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ImpactEffect {
    /// The class: `harm`, `lostGuard`, `change` or `unknown`.
    pub class: String,
    /// The share of the requests, from 0 to 1. It is 0 if they are too rare for the sample.
    pub share: f64,
    /// A description, such as `would get 404: Route shop is deleted`.
    pub text: String,
    /// A masked request, or null if it belongs to a route outside the client's scope.
    pub example: Option<String>,
}

/// A request to stop reporting the harm that a revision has done.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Dismissal {
    /// The revision.
    pub revision: Revision,
    /// The share of the requests that is meant to be affected. A clearly larger share is still
    /// reported. The default is all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1))]
    pub expected_share: Option<f64>,
}

/// The outcomes of the requests that a revision affects, compared with the time before it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RevisionVerdict {
    /// The revision.
    pub revision: Revision,
    /// The result so far: `harm`, `harmless`, `quiet` for too few requests, `ended` for harm that is over,
    /// `accepted` for dismissed harm, `unclear` for new failures that are not shown to be its harm,
    /// `undone`, or `unjudged`.
    pub result: String,
    /// The result in words.
    pub summary: String,
    /// The number of affected requests in the sample that have succeeded.
    pub requests: u64,
    /// Whether there has been an affected request in the last ten seconds.
    pub has_traffic: bool,
    /// The affected requests in the sample, by outcome.
    pub outcomes: Vec<OutcomeCount>,
    /// The largest kinds of harm.
    pub harm: Vec<String>,
    /// The effects that are not harm, or that the revision does not explain.
    pub notes: Vec<String>,
    /// Whether there is harm that the client can end with an undo.
    pub can_undo: bool,
    /// The reason why the harm must not be undone without a person's decision, if there is one.
    pub caution: Option<String>,
    /// The members whose requests are not included.
    pub missing: Vec<MissingNode>,
}

/// The sampled requests with one outcome.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OutcomeCount {
    /// The outcome in words, such as `succeed` or `get 500`.
    pub outcome: String,
    /// The number in the control group.
    pub before: u64,
    /// The number since the revision.
    pub after: u64,
    /// Whether it is a failure that the control group lacks, or has clearly less often.
    pub is_new_failure: bool,
}
