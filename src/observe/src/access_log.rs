//! The access log, which has one line per request. It is disabled by default.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::thread::JoinHandle;

use raftgate_model::NodeId;
use raftgate_model::trial::TrialId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::combined_format;
use super::line_log::{self, LineLog, LogEntry};
use super::metrics::Counter;
use super::outcome::{RequestOutcome, Side};

/// A handle to the access log.
pub type AccessLog = LineLog<AccessEntry>;

/// A completed request.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccessEntry {
    /// The time at which the response ended.
    pub time: String,
    /// The ID of the node that handled the request.
    pub node: NodeId,
    /// The ID that was sent to the backend.
    pub request_id: String,
    /// The ID of the request's trace, if it has one.
    pub trace_id: Option<String>,
    /// The client's IP address, which a trusted proxy may have reported.
    pub client: String,
    /// The IP address of the connection.
    pub peer: String,
    /// The client's HTTP version, such as `HTTP/1.1`. Empty if the request was malformed.
    pub protocol: &'static str,
    /// The method, or `other` for a nonstandard one.
    pub method: &'static str,
    /// The host, without a port.
    pub host: String,
    /// The path, without the query.
    pub path: String,
    /// The `User-Agent` header. A tail omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<String>,
    /// The `Referer` header, without its query. A tail omits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub referer: Option<String>,
    /// The route's kind. Empty if no route matched.
    pub kind: &'static str,
    /// The route's name. Empty if no route matched.
    pub route: String,
    /// The rule's name or position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The parameters of a path template.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub captures: BTreeMap<String, String>,
    /// The revision that handled the request.
    pub revision: u64,
    /// The service's name. Empty if the request reached none.
    pub service: String,
    /// The endpoint of the last attempt. Empty if there was none.
    pub endpoint: String,
    /// The status, or 499 if the client disconnected before the response began.
    pub status: u16,
    /// The size of the response body.
    pub bytes: u64,
    /// The seconds from the request headers to the end of the response.
    pub duration: f64,
    /// The seconds until the response headers of the last attempt arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_duration: Option<f64>,
    /// The number of attempts to reach the service.
    pub attempts: u32,
    /// The `Proxy-Status` error type, if the gateway generated the response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The cause of the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_detail: Option<String>,
    /// The authenticated consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// The name of the key or user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// The policy that rejected the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The reason for the rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The cache's result: hit, stale, revalidated, miss or bypass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<&'static str>,
    /// The reason why the response was not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_detail: Option<&'static str>,
    /// The ID of the trial whose change the request has got.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub trial: Option<TrialId>,
    /// The amount that the request has used of its quota, or the highest of several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cost: Option<u64>,
    /// The result: succeeded, refused, failed, broken or abandoned. A TCP connection has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<&'static str>,
    /// The side that is responsible unless the request succeeded: client, policy, gateway or endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub side: Option<&'static str>,
    /// The status by which the request is counted and filtered, if that is not `status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counted_status: Option<u16>,
    /// The status with which a gRPC call ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u8>,
    /// The seconds for which the request has waited for an endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_duration: Option<f64>,
    /// The request's headers that a policy's `telemetry` records, by their names in lower case.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub request_headers: BTreeMap<String, String>,
    /// The response's headers that a policy's `telemetry` records.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub response_headers: BTreeMap<String, String>,
}

impl AccessEntry {
    /// Adds the outcome of the request.
    pub fn set_outcome(&mut self, outcome: RequestOutcome) {
        self.result = Some(outcome.result.as_str());
        self.side = outcome.side.map(Side::as_str);
        self.counted_status = Some(outcome.status).filter(|counted| *counted != self.status);
    }
}

/// The headers that a policy's `telemetry` records, by their names in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordedHeaders {
    /// The request's headers.
    pub request_headers: BTreeMap<String, String>,
    /// The response's headers.
    pub response_headers: BTreeMap<String, String>,
}

/// The format of the access log's lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One JSON object.
    #[default]
    Json,
    /// The format `combined` of Apache and nginx.
    Combined,
}

impl AccessLog {
    /// Works like [`LineLog::open`], with a choice of the format.
    pub fn open_as(
        format: LogFormat,
        path: Option<&Path>,
        dropped: Counter,
    ) -> io::Result<(AccessLog, JoinHandle<()>)> {
        let append = match format {
            LogFormat::Json => line_log::append_json,
            LogFormat::Combined => combined_format::append,
        };
        LineLog::open_with(append, path, dropped)
    }
}

impl LogEntry for AccessEntry {
    const LOG: &'static str = "access log";
}
