//! Validates hostnames and addresses.

use std::net::{Ipv4Addr, SocketAddr};

use super::report::shown;

/// The maximum length of a hostname (RFC 1123 §2.1).
const HOSTNAME_BYTES_MAX: usize = 253;

/// The maximum length of an address: a hostname, a colon and a port.
pub(super) const ADDRESS_BYTES_MAX: usize = HOSTNAME_BYTES_MAX + ":65535".len();

/// The maximum length of a label (RFC 1035 §2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// Validates a lower-case hostname (RFC 1123, not an IP address), like Gateway API's
/// `PreciseHostname`. Underscores are allowed too, because the names of containers have them.
pub(crate) fn hostname(text: &str) -> Result<String, String> {
    well_formed(text)?;
    in_lower_case(text)
}

/// Validates a hostname whose first label may be `*`, like Gateway API's `Hostname`. The error is
/// a message for the user.
pub fn hostname_or_wildcard(text: &str) -> Result<String, String> {
    well_formed(text.strip_prefix("*.").unwrap_or(text))?;
    in_lower_case(text)
}

fn in_lower_case(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase() {
        lower if lower == text => Ok(lower),
        lower => Err(format!(
            "a hostname must be written in lower case: {lower:?}"
        )),
    }
}

fn well_formed(text: &str) -> Result<(), String> {
    if let Some((_, rest)) = text.split_once("://") {
        let host = rest.split(['/', ':', '?']).next().unwrap_or_default();
        return Err(format!(
            "must be a hostname, not a URL: write {}",
            shown(host)
        ));
    }
    if let Some((host, port)) = text.split_once(':')
        && port.parse::<u16>().is_ok()
        && well_formed(host).is_ok()
    {
        return Err(format!(
            "must be a hostname without a port: write {}",
            shown(host)
        ));
    }
    if text.parse::<Ipv4Addr>().is_ok() || text.contains([':', '[']) {
        return Err("must be a hostname without a port, not an IP address".to_owned());
    }
    if text.contains('*') {
        return Err(
            "a wildcard is either not allowed here or must be the whole first label, as in \
             \"*.example.com\""
                .to_owned(),
        );
    }
    if text.is_empty() || text.len() > HOSTNAME_BYTES_MAX {
        return Err(format!(
            "a hostname must have 1 to {HOSTNAME_BYTES_MAX} characters"
        ));
    }
    if !text.split('.').all(is_label) {
        return Err(format!(
            "a hostname must consist of dot-separated labels of 1 to {LABEL_BYTES_MAX} letters, \
             digits, hyphens and underscores, with no hyphen at either end"
        ));
    }
    if text
        .rsplit('.')
        .next()
        .is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()))
    {
        return Err("the last label of a hostname must not be a number".to_owned());
    }
    Ok(())
}

/// Parses `host:port`, `ip:port` or `[ip6]:port` and returns its canonical spelling.
pub(crate) fn address(text: &str) -> Result<String, String> {
    let shape = || "an address must be host:port, ip:port or [ip6]:port".to_owned();
    if text.contains("unix:") && (text.contains('/') || text.ends_with(".sock")) {
        return Err(
            "a socket must be written as unix:/run/app.sock, and only a Service's own `endpoints` \
             can have one"
                .to_owned(),
        );
    }
    if let Some((scheme, rest)) = text.split_once("://") {
        if rest.trim_end_matches('/').contains('/') {
            return Err(format!(
                "{}; to add a path, use a URLRewrite filter in the route",
                shape()
            ));
        }
        return Err(format!(
            "{}, without the scheme {}",
            shape(),
            shown(&format!("{scheme}://"))
        ));
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(shape)?;
    let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let port = port
        .parse::<u16>()
        .ok()
        .filter(|port| digits && *port > 0)
        .ok_or("the port must be a number from 1 to 65535")?;
    if let Some(inner) = host.strip_prefix('[') {
        let ip = inner
            .strip_suffix(']')
            .and_then(|ip| ip.parse::<std::net::Ipv6Addr>().ok())
            .ok_or_else(shape)?;
        return Ok(SocketAddr::from((ip, port)).to_string());
    }
    if host.contains(':') {
        return Err("an IPv6 address must be in brackets, as in \"[::1]:80\"".to_owned());
    }
    match host.parse::<Ipv4Addr>() {
        Ok(ip) => Ok(SocketAddr::from((ip, port)).to_string()),
        Err(_) => well_formed(host).map(|()| format!("{}:{port}", host.to_ascii_lowercase())),
    }
}

fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        && !label.starts_with('-')
        && !label.ends_with('-')
}
