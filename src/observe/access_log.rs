//! The access log, which has one line of JSON per request. It is disabled by default.

use std::collections::BTreeMap;

use serde::Serialize;

use super::line_log::{LineLog, LogEntry};

/// A handle to the access log.
pub type AccessLog = LineLog<AccessEntry>;

/// The log entry for one request. Durations are in seconds.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "docs/observability.md explains them")]
pub struct AccessEntry {
    pub time: String,
    pub request_id: String,
    pub trace_id: Option<String>,
    pub client: String,
    pub peer: String,
    pub method: &'static str,
    pub host: String,
    pub path: String,
    pub kind: &'static str,
    pub route: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub captures: BTreeMap<String, String>,
    pub revision: u64,
    pub service: String,
    pub endpoint: String,
    pub status: u16,
    pub bytes: u64,
    pub duration: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_duration: Option<f64>,
    pub attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

impl LogEntry for AccessEntry {
    const LOG: &'static str = "access log";
}
