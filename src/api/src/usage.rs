//! The usage of quotas.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of usage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UsagePage {
    /// The amounts by policy and caller, newest period first.
    pub items: Vec<PeriodUsage>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
}

/// The amount that one caller has used in one period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PeriodUsage {
    /// The policy with the quota.
    pub policy: String,
    /// The consumer, or the claim's value.
    pub caller: String,
    /// The local start of the period, such as `2027-01`.
    pub period: String,
    /// The unit, if the policy no longer counts in it: `requests`, `cost` or `tokens`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_unit: Option<String>,
    /// The amount.
    pub used: u64,
    /// The part of it that was estimated.
    pub estimated: u64,
    /// The caller's limit, if it is known and the period is the current one.
    pub limit: Option<u64>,
}

/// A request to remove usage. It names a caller, a policy or both.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct UsageReset {
    /// The consumer, or the claim's value.
    pub caller: Option<String>,
    /// The policy.
    pub policy: Option<String>,
    /// Whether earlier periods are removed too.
    pub history: bool,
}

/// The result of a reset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UsageResetResult {
    /// The number of totals that were removed, one for each policy and caller.
    pub count: usize,
}
