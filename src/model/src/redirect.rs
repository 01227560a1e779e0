//! Builds the `Location` of a redirect (Gateway API `HTTPRequestRedirectFilter`), and of a
//! listener's redirect to HTTPS.
//!
//! Parts that the filter omits come from the URL that the client used. That URL's scheme and port
//! may differ from the gateway's own, because a load balancer may terminate TLS and a container's
//! port may be remapped. The values therefore come from `Host` and from headers set by trusted
//! proxies.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use crate::acme::CHALLENGE_PATH;
use crate::client_info::{X_FORWARDED_HOST, X_FORWARDED_PORT, X_FORWARDED_PROTO};
use crate::hostname::{host_of, without_dot};
use crate::spec::{RedirectScheme, RequestRedirect};

/// The scheme, host and port of the URL that a client used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOrigin {
    is_https: bool,
    /// The host in lower case. An IPv6 address includes its brackets.
    host: String,
    /// The port, or `None` for the scheme's default.
    port: Option<u16>,
}

impl ClientOrigin {
    /// Reads the origin from headers that
    /// [`set_forwarded`](crate::client_info::set_forwarded) has already made trustworthy. If
    /// several proxies have added to a list, the first value is the client's.
    pub fn of(headers: &HeaderMap, is_secured: bool) -> ClientOrigin {
        let is_https = match first(headers, &X_FORWARDED_PROTO) {
            Some(scheme) if scheme.eq_ignore_ascii_case("https") => true,
            Some(scheme) if scheme.eq_ignore_ascii_case("http") => false,
            _ => is_secured,
        };
        let (host, port) = [X_FORWARDED_HOST, header::HOST]
            .iter()
            .find_map(|name| {
                let authority = first(headers, name)?;
                let host = host_of(authority)?;
                Some((
                    without_dot(host).to_ascii_lowercase(),
                    authority[host.len()..].strip_prefix(':').and_then(port),
                ))
            })
            .unwrap_or_default();
        ClientOrigin {
            is_https,
            host,
            port: first(headers, &X_FORWARDED_PORT)
                .and_then(self::port)
                .or(port),
        }
    }

    /// Returns the host, without a port.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the origin as browsers write it, such as `https://example.com:8443`.
    pub fn text(&self) -> String {
        let (scheme, default) = if self.is_https {
            ("https", 443)
        } else {
            ("http", 80)
        };
        match self.port.filter(|port| *port != default) {
            Some(port) => format!("{scheme}://{}:{port}", self.host),
            None => format!("{scheme}://{}", self.host),
        }
    }

    /// Returns true if browsers accept `Secure` cookies from this origin.
    pub fn is_trustworthy(&self) -> bool {
        let address = self.host.trim_matches(['[', ']']).parse();
        self.is_https
            || self.host.rsplit('.').next() == Some("localhost")
            || address.is_ok_and(|it: std::net::IpAddr| it.is_loopback())
    }
}

/// A listener's redirect of all requests to HTTPS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpsRedirect {
    /// Redirects to this port.
    Port(u16),
    /// Redirects to port 443 if the client used port 80, whatever ports the gateway has behind a
    /// port mapping. Otherwise redirects to this port, which is that of the node's HTTPS listener.
    Matching(u16),
}

impl HttpsRedirect {
    /// The status, with which clients repeat the method and the body.
    pub const STATUS: StatusCode = StatusCode::PERMANENT_REDIRECT;

    /// Returns the `Location` for a request. Returns `None` if a trusted proxy received it over
    /// HTTPS, or if it is an ACME challenge, which may be for a backend.
    pub fn location(self, headers: &HeaderMap, path: &str, query: Option<&str>) -> Option<String> {
        let client = ClientOrigin::of(headers, false);
        if client.is_https || path.starts_with(CHALLENGE_PATH) {
            return None;
        }
        let port = match (self, client.port) {
            (HttpsRedirect::Matching(_), None | Some(80)) => None,
            (HttpsRedirect::Matching(port) | HttpsRedirect::Port(port), _) => Some(port),
        };
        let redirect = RequestRedirect {
            url: None,
            scheme: Some(RedirectScheme::Https),
            hostname: None,
            path: None,
            port,
            status_code: HttpsRedirect::STATUS,
        };
        Some(location(&redirect, &client, path, query))
    }
}

fn first<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers
        .get(name)
        .map(HeaderValue::to_str)?
        .ok()?
        .split(',')
        .next()
        .map(str::trim)
}

fn port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port > 0)
}

/// Returns the `Location` for a redirect from the origin `client` to `path` and `query`.
pub fn location(
    redirect: &RequestRedirect,
    client: &ClientOrigin,
    path: &str,
    query: Option<&str>,
) -> String {
    let is_https = redirect
        .scheme
        .map_or(client.is_https, |scheme| scheme == RedirectScheme::Https);
    let (scheme, well_known) = if is_https {
        ("https", 443)
    } else {
        ("http", 80)
    };
    // Use the filter's port, falling back to the default port of the filter's scheme and then to
    // the client's port.
    let port = redirect
        .port
        .or(if redirect.scheme.is_some() {
            None
        } else {
            client.port
        })
        .unwrap_or(well_known);
    let host = redirect.hostname.as_deref().unwrap_or(&client.host);
    let mut location = format!("{scheme}://{host}");
    if port != well_known {
        location.push_str(&format!(":{port}"));
    }
    // The target of `OPTIONS *` has no path (RFC 9112 §3.2.4).
    location.push_str(if path == "*" { "/" } else { path });
    if let Some(query) = query {
        location.push('?');
        location.push_str(query);
    }
    location
}

#[cfg(test)]
mod tests {
    use raftgate_testing::headers::map;

    use super::*;

    #[test]
    fn a_listener_redirects_to_the_port_that_clients_use() {
        use HttpsRedirect::{Matching, Port};
        for (redirect, host, expected) in [
            (Matching(8443), "a.example", "https://a.example/x?y"),
            (Matching(8443), "a.example:80", "https://a.example/x?y"),
            (Matching(8443), "[::1]:8080", "https://[::1]:8443/x?y"),
            (Port(443), "a.example:8080", "https://a.example/x?y"),
            (Port(444), "a.example", "https://a.example:444/x?y"),
        ] {
            let location = redirect.location(&map(&format!("host: {host}")), "/x", Some("y"));
            assert_eq!(location.as_deref(), Some(expected));
        }
        let secured = map("host: a.example\nx-forwarded-proto: https");
        assert_eq!(Port(443).location(&secured, "/", None), None);
        let plain = map("host: a.example");
        assert_eq!(
            Port(443).location(&plain, "/.well-known/acme-challenge/a", None),
            None
        );
    }

    fn redirect(
        scheme: Option<RedirectScheme>,
        hostname: Option<&str>,
        port: Option<u16>,
    ) -> RequestRedirect {
        RequestRedirect {
            url: None,
            scheme,
            hostname: hostname.map(str::to_owned),
            path: None,
            port,
            status_code: StatusCode::FOUND,
        }
    }

    #[test]
    fn omitted_parts_come_from_the_client_url() {
        use RedirectScheme::{Http, Https};
        let client = |is_https, port| ClientOrigin {
            is_https,
            host: "a.example".to_owned(),
            port,
        };
        let table = [
            (
                client(false, None),
                redirect(None, None, None),
                "http://a.example/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(None, None, None),
                "http://a.example:8081/p?q=1",
            ),
            (
                client(false, Some(80)),
                redirect(None, None, None),
                "http://a.example/p?q=1",
            ),
            (
                client(true, None),
                redirect(None, None, None),
                "https://a.example/p?q=1",
            ),
            (
                client(true, Some(80)),
                redirect(None, None, None),
                "https://a.example:80/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(None, Some("b.example"), None),
                "http://b.example:8081/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(Some(Http), None, None),
                "http://a.example/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(Some(Https), None, None),
                "https://a.example/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(Some(Https), None, Some(443)),
                "https://a.example/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(Some(Https), None, Some(8443)),
                "https://a.example:8443/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(Some(Http), None, Some(443)),
                "http://a.example:443/p?q=1",
            ),
            (
                client(false, Some(8081)),
                redirect(None, None, Some(80)),
                "http://a.example/p?q=1",
            ),
            (
                client(true, None),
                redirect(None, None, Some(80)),
                "https://a.example:80/p?q=1",
            ),
        ];
        for (client, redirect, expected) in table {
            assert_eq!(
                location(&redirect, &client, "/p", Some("q=1")),
                expected,
                "{client:?} {redirect:?}"
            );
        }
    }

    #[test]
    fn the_client_origin_is_read_from_the_headers() {
        let table = [
            ("Host: A.example", false, (false, "a.example", None)),
            (
                "Host: a.example.:8080",
                true,
                (true, "a.example", Some(8080)),
            ),
            ("Host: [::1]:8080", false, (false, "[::1]", Some(8080))),
            ("Host: [::1]", false, (false, "[::1]", None)),
            ("Host: a:", false, (false, "a", None)),
            (
                "Host: a\nX-Forwarded-Proto: HTTPS",
                false,
                (true, "a", None),
            ),
            ("Host: a\nX-Forwarded-Proto: http", true, (false, "a", None)),
            (
                "Host: a\nX-Forwarded-Proto: https, http",
                false,
                (true, "a", None),
            ),
            (
                "Host: a\nX-Forwarded-Proto: gopher",
                true,
                (true, "a", None),
            ),
            (
                "Host: a:1\nX-Forwarded-Host: b:2, c:3",
                false,
                (false, "b", Some(2)),
            ),
            ("Host: a:1\nX-Forwarded-Host: b", false, (false, "b", None)),
            (
                "Host: a:1\nX-Forwarded-Host: b/c",
                false,
                (false, "a", Some(1)),
            ),
            (
                "Host: a:1\nX-Forwarded-Port: 443",
                false,
                (false, "a", Some(443)),
            ),
            (
                "Host: a:1\nX-Forwarded-Port: 0",
                false,
                (false, "a", Some(1)),
            ),
        ];
        for (fields, is_secured, (is_https, host, port)) in table {
            let expected = ClientOrigin {
                is_https,
                host: host.to_owned(),
                port,
            };
            assert_eq!(
                ClientOrigin::of(&map(fields), is_secured),
                expected,
                "{fields}"
            );
        }
    }
}
