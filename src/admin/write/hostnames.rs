//! Converts internationalized hostnames to ASCII before they are stored. Clients send the ASCII
//! form, and members running any version can read it.

use std::borrow::Cow;

use serde_json::Value;

use crate::model::Kind;
use crate::model::hostname::to_ascii;

/// Returns `spec` with the hosts in the route, its redirects and its rewrites converted to ASCII.
pub(super) fn with_ascii_hosts(kind: Kind, spec: &Value) -> Cow<'_, Value> {
    let mut spec = Cow::Borrowed(spec);
    if matches!(kind, Kind::Route | Kind::GrpcRoute) && !is_ascii(&spec) {
        convert(spec.to_mut(), false);
    }
    spec
}

fn is_ascii(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_ascii(),
        Value::Array(items) => items.iter().all(is_ascii),
        Value::Object(fields) => fields.values().all(is_ascii),
        _ => true,
    }
}

fn convert(value: &mut Value, is_host: bool) {
    match value {
        Value::String(text) if is_host => *text = to_ascii(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(|item| convert(item, is_host)),
        Value::Object(fields) => fields
            .iter_mut()
            .for_each(|(name, value)| convert(value, name == "hostnames" || name == "hostname")),
        _ => {}
    }
}
