//! Encodes a line of the access log as a log record, whose attributes are the line's JSON fields.

use std::time::SystemTime;

use opentelemetry::trace::TraceId;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::{LogRecord, SeverityNumber};
use serde_json::Value as Json;

use super::Trace;
use super::export::Record;
use super::values::{any, attribute, nanos};
use crate::AccessEntry;

/// A queued line.
#[derive(Debug)]
pub(super) struct Logged {
    pub(super) line: AccessEntry,
    pub(super) trace: Option<Trace>,
    pub(super) time: SystemTime,
}

pub(super) fn encode(Logged { line, trace, time }: Logged) -> Vec<Record> {
    let entry = &line;
    let (severity, severity_text) = match entry.counted_status.unwrap_or(entry.status) {
        500.. => (SeverityNumber::Error, "ERROR"),
        400.. => (SeverityNumber::Warn, "WARN"),
        0 if entry.error.is_some() => (SeverityNumber::Warn, "WARN"),
        _ => (SeverityNumber::Info, "INFO"),
    };
    let summary = match entry.status {
        0 => format!("{} connection to {}", entry.protocol, entry.route),
        status => format!("{} {}{} {status}", entry.method, entry.host, entry.path),
    };
    let trace_id = entry
        .trace_id
        .as_ref()
        .and_then(|id| TraceId::from_hex(id).ok());
    let sampled = trace.filter(|trace| trace.is_sampled);
    let mut record = LogRecord {
        time_unix_nano: nanos(time),
        observed_time_unix_nano: nanos(time),
        severity_number: severity.into(),
        severity_text: severity_text.to_owned(),
        body: Some(any(Value::StringValue(summary))),
        event_name: "raftgate.access".to_owned(),
        trace_id: trace_id.map(|id| id.to_bytes().into()).unwrap_or_default(),
        span_id: sampled
            .map(|trace| trace.span_id.to_bytes().into())
            .unwrap_or_default(),
        flags: trace.map_or(0, |trace| trace.flags().into()),
        ..LogRecord::default()
    };
    let fields = serde_json::to_value(&line).unwrap_or_default();
    add(&mut record.attributes, String::new(), fields);
    vec![Record::of(&record)]
}

/// Adds a field, or each member of an object as `FIELD.MEMBER`.
fn add(attributes: &mut Vec<KeyValue>, name: String, field: Json) {
    let value = match field {
        Json::Object(members) => {
            let dot = if name.is_empty() { "" } else { "." };
            for (member, value) in members {
                add(attributes, format!("{name}{dot}{member}"), value);
            }
            return;
        }
        Json::Null => return,
        Json::String(text) => Value::StringValue(text),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::IntValue(integer),
            None => Value::DoubleValue(number.as_f64().unwrap_or_default()),
        },
        other => Value::StringValue(other.to_string()),
    };
    attributes.push(attribute(name, value));
}
