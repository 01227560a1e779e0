//! Headers that a client can use to make a server act on a different request.
//!
//! Policies check the request line, so these headers are removed wherever they could make a backend
//! or an authorization service see a different request.

use http::header::CONNECTION;
use http::{HeaderMap, HeaderName};

/// Headers that IIS, Symfony and Laminas accept in place of the request's path.
const PATH_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];
const METHOD_OVERRIDES: [&str; 3] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];
/// Other headers from which authorization services read the URL to check or to redirect back to.
const TARGETS: [&str; 7] = [
    "forwarded",
    "x-host",
    "x-request-uri",
    "x-request-url",
    "x-scheme",
    "x-url-scheme",
    "x-auth-request-redirect",
];
/// The prefixes of other headers that describe the request target.
const TARGET_PREFIXES: [&str; 4] = [
    "x-forwarded-",
    "x-original-",
    "x-envoy-original-",
    "x-rewrite-",
];
/// Headers that match `TARGET_PREFIXES` but describe the client's connection, not its request.
const ABOUT_THE_CONNECTION: [&str; 3] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-client-cert",
];

/// Returns true if a backend may use this header in place of the request's path.
pub fn overrides_path(name: &HeaderName) -> bool {
    is_among(name, &PATH_OVERRIDES)
}

/// Returns true if a backend may use this header in place of the request's method.
pub fn overrides_method(name: &HeaderName) -> bool {
    is_among(name, &METHOD_OVERRIDES)
}

/// Returns true if an authorization service may read the method, host or URL from this header.
pub fn describes_target(name: &HeaderName) -> bool {
    let has_prefix = TARGET_PREFIXES
        .iter()
        .any(|prefix| starts_with(name, prefix));
    (has_prefix && !ABOUT_THE_CONNECTION.contains(&name.as_str()))
        || is_among(name, &TARGETS)
        || overrides_method(name)
}

/// Removes all headers whose name satisfies `is_unwanted`, and returns them.
pub fn remove_where(
    headers: &mut HeaderMap,
    is_unwanted: impl Fn(&HeaderName) -> bool,
) -> HeaderMap {
    let names: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_unwanted(name))
        .cloned()
        .collect();
    let mut removed = HeaderMap::new();
    for name in names {
        removed.extend(
            headers
                .get_all(&name)
                .iter()
                .map(|value| (name.clone(), value.clone())),
        );
        headers.remove(name);
    }
    removed
}

fn is_among(name: &HeaderName, list: &[&str]) -> bool {
    list.iter()
        .any(|listed| listed.len() == name.as_str().len() && starts_with(name, listed))
}

/// Compares names the way CGI does, treating `X_Original_URL` and `X-Original-URL` as equal (RFC
/// 3875 4.1.18).
fn starts_with(name: &HeaderName, prefix: &str) -> bool {
    let bytes = name.as_str().bytes().map(|byte| {
        if byte.is_ascii_alphanumeric() {
            byte
        } else {
            b'-'
        }
    });
    bytes.take(prefix.len()).eq(prefix.bytes())
}

/// Removes the headers that `Connection` lists, except for protected headers. Without that
/// exception, a client could hide its address or credentials from the backend, or break the
/// framing.
pub fn remove_listed(headers: &mut HeaderMap) {
    let listed = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let listed = listed.map(<[u8]>::trim_ascii);
    let listed = listed.filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    let names = listed.filter_map(|name| HeaderName::from_bytes(name).ok());
    let listed: Vec<HeaderName> = names.filter(|name| !is_protected(name)).collect();
    for name in listed {
        headers.remove(name);
    }
}

fn is_protected(name: &HeaderName) -> bool {
    let fixed = [
        "host",
        "content-length",
        "content-type",
        "content-encoding",
        "authorization",
        "cookie",
        "set-cookie",
        "forwarded",
        "via",
        "x-real-ip",
        "x-request-id",
        "traceparent",
        "tracestate",
        "b3",
        "x-b3-traceid",
        "x-b3-spanid",
        "x-b3-sampled",
        "uber-trace-id",
        "origin",
        "date",
        "cache-control",
        "location",
        "proxy-status",
        "strict-transport-security",
        "content-security-policy",
        "x-frame-options",
        "x-content-type-options",
        "www-authenticate",
    ];
    name.as_str().starts_with("x-forwarded-") || fixed.contains(&name.as_str())
}
