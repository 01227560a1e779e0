//! Determines the host of a request. Routing and forwarding both use the same result.

use http::header::HOST;
use http::{HeaderValue, request};
use raftgate_model::header_value;
use raftgate_model::hostname::{host_of, without_dot};
use smol_str::SmolStr;

use super::error::ProxyError;
use super::protocol::Protocol;

/// A request's authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Authority {
    /// The `Host` value to forward, exactly as the client sent it, including the port.
    pub(crate) field: HeaderValue,
    /// The host in lower case, without the port or a trailing dot.
    host: SmolStr,
    /// Whether the value came from the request's `Host` header.
    pub(crate) is_host: bool,
}

impl Authority {
    /// Creates an authority from `field`, which must start with `host`.
    fn new(field: HeaderValue, host: &str, is_host: bool) -> Authority {
        let host = without_dot(host);
        let host = match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => host.to_ascii_lowercase().into(),
            false => SmolStr::new(host),
        };
        Authority {
            host,
            is_host,
            field,
        }
    }

    /// Returns the host in lower case, without the port or a trailing dot.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }
}

/// Returns the authority of a request.
///
/// HTTP/1.1 (RFC 9112 §3.2) requires exactly one valid `Host`, but an absolute-form target takes
/// precedence. HTTP/2 (RFC 9113 §8.3.1) uses `:authority` and falls back to `Host`. If both are
/// present, they must match.
pub(crate) fn authority(head: &request::Parts) -> Result<Authority, ProxyError> {
    let is_stream = Protocol::of(head.version).has_streams();
    let mut fields = head.headers.get_all(HOST).iter();
    let host = fields.next();
    if fields.next().is_some() {
        return Err(ProxyError::bad_request("duplicate Host header"));
    }
    let host_text = host.map(|host| host.to_str().ok().and_then(host_of));
    if host_text == Some(None) {
        return Err(ProxyError::bad_request(
            "Host must be a valid host with an optional port",
        ));
    }
    match (head.uri.authority(), host) {
        (None, None) => Err(ProxyError::bad_request(if is_stream {
            ":authority is missing"
        } else {
            "Host is missing"
        })),
        (Some(_), None) if !is_stream => Err(ProxyError::bad_request("Host is missing")),
        (None, Some(host)) => Ok(Authority::new(
            host.clone(),
            host_text.flatten().unwrap_or_default(),
            true,
        )),
        (Some(authority), Some(host))
            if is_stream
                && !host
                    .as_bytes()
                    .eq_ignore_ascii_case(authority.as_str().as_bytes()) =>
        {
            Err(ProxyError::bad_request("Host does not match :authority"))
        }
        (Some(authority), _) => match (
            header_value(authority.as_str()),
            host_of(authority.as_str()),
        ) {
            (Ok(field), Some(host)) => Ok(Authority::new(field, host, false)),
            _ => Err(ProxyError::bad_request(
                "the target's authority must be a valid host with an optional port",
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use http::Version;

    use super::*;

    fn found(version: Version, target: &str, hosts: &[&str]) -> Option<(String, String)> {
        let mut request = http::Request::builder().uri(target).version(version);
        for host in hosts {
            request = request.header(HOST, HeaderValue::from_bytes(host.as_bytes()).unwrap());
        }
        let authority = authority(&request.body(()).unwrap().into_parts().0).ok()?;
        Some((
            authority.field.to_str().unwrap().to_owned(),
            authority.host().to_owned(),
        ))
    }

    #[test]
    fn http1_requires_one_valid_authority() {
        type Case<'a> = (&'a str, &'a [&'a str], Option<(&'a str, &'a str)>);
        let table: &[Case<'_>] = &[
            ("/", &["a.example"], Some(("a.example", "a.example"))),
            ("/", &["A.Example:80"], Some(("A.Example:80", "a.example"))),
            ("/", &["a.example."], Some(("a.example.", "a.example"))),
            ("/", &["[::1]:80"], Some(("[::1]:80", "[::1]"))),
            ("/", &["[::1]"], Some(("[::1]", "[::1]"))),
            ("/", &["127.0.0.1:1"], Some(("127.0.0.1:1", "127.0.0.1"))),
            ("/", &[], None),
            ("/", &[""], None),
            ("/", &["a", "a"], None),
            ("/", &["a, b"], None),
            ("/", &["a@b"], None),
            ("/", &["a@b/c"], None),
            ("/", &["a/b"], None),
            ("/", &["a:x"], None),
            ("/", &["a:99999"], None),
            ("/", &["a:+1"], None),
            ("/", &["[::1"], None),
            ("/", &["::1"], None),
            ("/", &["a b"], None),
            (
                "http://x.example/p",
                &["y.example"],
                Some(("x.example", "x.example")),
            ),
            (
                "http://x.example:81/p",
                &["y.example"],
                Some(("x.example:81", "x.example")),
            ),
            ("http://u@x.example/p", &["x.example"], None),
            ("http://x.example/p", &[], None),
        ];
        for (target, hosts, expected) in table {
            let expected = expected.map(|(field, host)| (field.to_owned(), host.to_owned()));
            assert_eq!(
                found(Version::HTTP_11, target, hosts),
                expected,
                "{target} {hosts:?}"
            );
        }
    }

    #[test]
    fn http2_host_must_match_the_authority() {
        let table: &[(&str, &[&str], Option<&str>)] = &[
            ("http://a.example/p", &[], Some("a.example")),
            (
                "http://a.example:81/p",
                &["A.example:81"],
                Some("a.example:81"),
            ),
            ("/p", &["a.example"], Some("a.example")),
            ("http://a.example/p", &["b.example"], None),
            ("http://a.example/p", &["a.example", "a.example"], None),
            ("http://u@a.example/p", &[], None),
            ("/p", &[], None),
        ];
        for (target, hosts, expected) in table {
            let found = found(Version::HTTP_2, target, hosts).map(|(field, _)| field);
            assert_eq!(found.as_deref(), *expected, "{target} {hosts:?}");
        }
    }
}
