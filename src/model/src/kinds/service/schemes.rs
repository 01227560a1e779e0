//! Accepts endpoints that are written as URLs, such as `http://web:8080`.

use serde_json::{Map, Value};

use super::parse::PROTOCOLS;
use super::spec::Protocol;

/// Splits an HTTP URL without a path. Returns whether it uses TLS, and its `host:port`.
pub fn split_url(text: &str) -> Option<(bool, String)> {
    let (scheme, rest) = text.split_once("://")?;
    let (is_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
        "http" => (false, 80),
        "https" => (true, 443),
        _ => return None,
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.contains(['/', '?', '#', '@']) {
        return None;
    }
    let has_port = authority.contains(':') && !authority.ends_with(']');
    match has_port {
        true => Some((is_tls, authority.to_owned())),
        false => Some((is_tls, format!("{authority}:{default_port}"))),
    }
}

/// Removes the schemes of a service's endpoints if they agree with its `protocol`. If there is no
/// `protocol` and all endpoints are HTTPS URLs, sets it to `https`.
pub(super) fn remove_schemes(service: &mut Map<String, Value>) {
    let url = |endpoint: &Value| split_url(endpoint["address"].as_str()?);
    let Some(Value::Array(endpoints)) = service.get("endpoints") else {
        return;
    };
    let is_https = |endpoint| url(endpoint).is_some_and(|(is_tls, _)| is_tls);
    if !endpoints.is_empty() && endpoints.iter().all(is_https) {
        let protocol = service.entry("protocol");
        protocol.or_insert(Protocol::Https.as_str().into());
    }
    let name = service.get("protocol").and_then(Value::as_str);
    let protocol = PROTOCOLS.into_iter().find(|it| Some(it.as_str()) == name);
    let uses_tls = protocol.is_some_and(Protocol::is_over_tls);
    let endpoints = service.get_mut("endpoints").and_then(Value::as_array_mut);
    for endpoint in endpoints.into_iter().flatten() {
        if let Some((_, address)) = url(endpoint).filter(|(is_tls, _)| *is_tls == uses_tls) {
            endpoint["address"] = address.into();
        }
    }
}
