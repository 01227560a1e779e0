//! The environment variables that OpenTelemetry defines for all programs.

use std::collections::BTreeMap;

use http::HeaderMap;
use percent_encoding::percent_decode_str;

use super::TraceOptions;

/// Those that the conventions for HTTP know.
const KNOWN_METHODS: &str = "CONNECT,DELETE,GET,HEAD,OPTIONS,PATCH,POST,PUT,QUERY,TRACE";
const SERVICE_NAME: &str = "service.name";

/// An empty variable counts as not set.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// `key=value,key=value`, percent-encoded. A malformed list is ignored as a whole.
fn pairs(name: &str) -> Option<Vec<(String, String)>> {
    let decoded = |text: &str| {
        Some(
            percent_decode_str(text.trim())
                .decode_utf8()
                .ok()?
                .into_owned(),
        )
    };
    let pair = |text: &str| {
        text.split_once('=')
            .and_then(|(key, value)| decoded(key).zip(decoded(value)))
    };
    let pairs: Option<_> = variable(name)?
        .split(',')
        .filter(|text| !text.trim().is_empty())
        .map(pair)
        .collect();
    if pairs.is_none() {
        tracing::warn!(variable = name, "ignored: expected key=value,key=value");
    }
    pairs
}

/// Headers for the collector.
pub(super) fn headers() -> HeaderMap {
    let pairs =
        pairs("OTEL_EXPORTER_OTLP_TRACES_HEADERS").or_else(|| pairs("OTEL_EXPORTER_OTLP_HEADERS"));
    pairs
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)))
        .collect()
}

/// Methods that spans have under their own names.
pub(super) fn known_methods() -> Vec<String> {
    let methods = variable("OTEL_INSTRUMENTATION_HTTP_KNOWN_METHODS");
    methods
        .as_deref()
        .unwrap_or(KNOWN_METHODS)
        .split(',')
        .map(|method| method.trim().to_owned())
        .collect()
}

/// Attributes of the node. The environment overrides defaults, and not a configured name.
pub(super) fn resource(options: &TraceOptions) -> BTreeMap<String, String> {
    let mut attributes = BTreeMap::from([
        (
            "service.version".to_owned(),
            env!("CARGO_PKG_VERSION").to_owned(),
        ),
        (
            "service.instance.id".to_owned(),
            options.node_id.to_string(),
        ),
    ]);
    attributes.extend(pairs("OTEL_RESOURCE_ATTRIBUTES").into_iter().flatten());
    let name = variable("OTEL_SERVICE_NAME").or_else(|| attributes.remove(SERVICE_NAME));
    let name = name.filter(|_| options.service_name == env!("CARGO_PKG_NAME"));
    attributes.insert(
        SERVICE_NAME.to_owned(),
        name.unwrap_or_else(|| options.service_name.clone()),
    );
    attributes
}
