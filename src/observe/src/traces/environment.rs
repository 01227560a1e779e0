//! Reads the standard OpenTelemetry environment variables.

use std::collections::BTreeMap;

use http::HeaderMap;
use percent_encoding::percent_decode_str;

use super::TraceOptions;

/// The methods listed in the semantic conventions for HTTP.
const KNOWN_METHODS: &str = "CONNECT,DELETE,GET,HEAD,OPTIONS,PATCH,POST,PUT,QUERY,TRACE";
const SERVICE_NAME: &str = "service.name";

/// Reads an environment variable, treating an empty value as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses a variable as a percent-encoded `key=value,key=value` list. A malformed list is ignored
/// entirely.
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

/// Returns the headers to send to the collector.
pub(super) fn headers() -> HeaderMap {
    let pairs =
        pairs("OTEL_EXPORTER_OTLP_TRACES_HEADERS").or_else(|| pairs("OTEL_EXPORTER_OTLP_HEADERS"));
    pairs
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)))
        .collect()
}

/// Returns the HTTP methods that spans report by name.
pub(super) fn known_methods() -> Vec<String> {
    let methods = variable("OTEL_INSTRUMENTATION_HTTP_KNOWN_METHODS");
    methods
        .as_deref()
        .unwrap_or(KNOWN_METHODS)
        .split(',')
        .map(|method| method.trim().to_owned())
        .collect()
}

/// Returns this node's resource attributes. Environment variables override the defaults, but do not
/// override a configured service name.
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
    let name = name.filter(|_| options.service_name == "raftgate");
    attributes.insert(
        SERVICE_NAME.to_owned(),
        name.unwrap_or_else(|| options.service_name.clone()),
    );
    attributes
}
