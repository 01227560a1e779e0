//! The audit log, which has one line of JSON per write, refusal, backup and tail at the admin API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::line_log::{LineLog, LogEntry};

/// A handle to the audit log's file.
pub type AuditLog = LineLog<AuditEntry>;

/// The log entry for one call. It contains no body and no secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditEntry {
    /// The time at which the call ended.
    pub time: String,
    /// The client's name, if it was authenticated.
    pub account: Option<String>,
    /// The client's proof, such as `token:ID`.
    pub credential: Option<String>,
    /// The client's IP address.
    pub address: Option<String>,
    /// The method and path.
    pub call: String,
    /// Whether the call was a dry run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The first resources that the call proposed to change, as `KIND/NAME`.
    pub resources: Vec<String>,
    /// The entries of `resources` that were created.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub created: Vec<String>,
    /// The entries of `resources` that are deletions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<String>,
    /// The number of resources that `resources` omits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_resources: Option<usize>,
    /// The response's status, or null if the client disconnected.
    pub status: Option<u16>,
    /// The response's revision, or null if the client disconnected.
    pub revision: Option<u64>,
    /// The client's reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The reason for a 401 or 403.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The number of similar refusals since the previous line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Whether the write succeeded without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// The address that the call registered, or whose registration it removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
}

impl LogEntry for AuditEntry {
    const LOG: &'static str = "audit log";
}
