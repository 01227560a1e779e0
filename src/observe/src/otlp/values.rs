//! Builds the attributes and times that all signals use.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;

use super::ExportSettings;

pub(super) const INSTANCE_ID: &str = "service.instance.id";

pub(super) fn any(value: Value) -> AnyValue {
    AnyValue { value: Some(value) }
}

pub(super) fn attribute(key: impl Into<String>, value: Value) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: Some(any(value)),
        ..KeyValue::default()
    }
}

pub(super) fn text(key: impl Into<String>, value: impl Into<String>) -> KeyValue {
    attribute(key, Value::StringValue(value.into()))
}

pub(super) fn number(key: &str, number: impl Into<u64>) -> KeyValue {
    let number = i64::try_from(number.into()).unwrap_or(i64::MAX);
    attribute(key, Value::IntValue(number))
}

pub(super) fn seconds(key: &str, seconds: f64) -> KeyValue {
    attribute(key, Value::DoubleValue(seconds))
}

/// Returns the nanoseconds since 1970.
pub(super) fn nanos(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the description of this node. Receivers tell series apart only by the service's name and
/// instance, and other clusters and the old process of a restart have the same node ID. The instance
/// therefore includes `process`, which is random.
pub(super) fn resource(settings: &ExportSettings, node_id: u64, process: u64) -> Resource {
    let mut all = BTreeMap::from([
        (
            "service.version".to_owned(),
            env!("CARGO_PKG_VERSION").to_owned(),
        ),
        (INSTANCE_ID.to_owned(), format!("{node_id}-{process:016x}")),
        ("raftgate.node".to_owned(), node_id.to_string()),
    ]);
    all.extend(settings.resource.clone());
    Resource {
        attributes: all
            .into_iter()
            .map(|(key, value)| text(key, value))
            .collect(),
        ..Resource::default()
    }
}
