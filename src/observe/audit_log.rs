//! The audit log, which has one line of JSON per write, refusal and backup at the admin API.

use serde::Serialize;

use super::line_log::{LineLog, LogEntry};

/// A handle to the audit log's file.
pub type AuditLog = LineLog<AuditEntry>;

/// The log entry for one call. It contains no body and no secret.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "docs/teams.md explains them")]
pub struct AuditEntry {
    pub time: String,
    pub account: Option<String>,
    pub credential: Option<String>,
    pub address: Option<String>,
    pub call: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    pub resources: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub created: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_resources: Option<usize>,
    pub status: Option<u16>,
    pub revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

impl LogEntry for AuditEntry {
    const LOG: &'static str = "audit log";
}
