//! Cross-origin resource sharing (Gateway API `HTTPCORSFilter`, CORS in the Fetch standard).

use http::HeaderValue;

/// The origins that may read a rule's responses, and their permissions. The gateway responds to
/// preflight requests and sets the CORS headers itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    /// The allowed origins.
    pub allow_origins: Origins,
    /// Whether requests may carry the user's cookies and credentials. If true, response headers
    /// never use `*`.
    pub allow_credentials: bool,
    /// The value of `Access-Control-Allow-Methods`.
    pub allow_methods: Listed,
    /// The value of `Access-Control-Allow-Headers`.
    pub allow_headers: Listed,
    /// The value of `Access-Control-Expose-Headers`.
    pub expose_headers: Listed,
    /// The number of seconds for which a browser may cache a preflight response. Must be at least
    /// 1, and defaults to 5.
    pub max_age: u32,
}

/// The list of method or header names in a CORS header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Listed {
    /// An empty list. The header is omitted.
    Nothing,
    /// The wildcard `*`.
    All,
    /// The names, joined by commas.
    Names(HeaderValue),
}

/// The allowed origins of a [`Cors`] filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origins {
    /// Any origin (`*`).
    All,
    /// Origins that match any of these patterns (at most 64).
    Of(Vec<OriginPattern>),
}

/// An origin pattern such as `https://example.com`, `https://*.example.com:8443` or `http://*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginPattern {
    /// Whether the scheme is `https` rather than `http`.
    pub is_https: bool,
    /// The pattern for the host.
    pub host: OriginHost,
    /// The port. Defaults to the scheme's port. It is 0 for another scheme, and `host` then has the whole origin.
    pub port: u16,
}

/// The host of an [`OriginPattern`], in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OriginHost {
    /// Any host (`*`).
    Any,
    /// Exactly this host.
    Exact(String),
    /// Any host with at least one label before this suffix, which starts with a dot.
    Under(String),
}

/// The scheme, host and port of an origin. The serialised form omits the scheme's default port (RFC
/// 6454 6.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin<'a> {
    /// Whether the scheme is `https` rather than `http`.
    pub is_https: bool,
    /// The host, exactly as written.
    pub host: &'a str,
    /// The port, from 1 to 65535.
    pub port: u16,
}

impl<'a> Origin<'a> {
    /// Parses an HTTP or HTTPS origin. Does not check that the host is a valid name or address.
    pub fn parse(text: &'a str) -> Option<Origin<'a>> {
        let (scheme, rest) = text.split_once("://")?;
        let (is_https, default) = match scheme {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        // The colons of an IPv6 address are inside brackets.
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
                (
                    host,
                    port.parse().ok().filter(|port| is_number && *port > 0)?,
                )
            }
            _ => (rest, default),
        };
        let is_host = !host.is_empty() && !host.contains(['/', '\\', '?', '#', '@', ' ']);
        is_host.then_some(Origin {
            is_https,
            host,
            port,
        })
    }
}

impl OriginPattern {
    /// Returns true if `origin` matches this pattern.
    pub fn matches(&self, origin: &Origin<'_>) -> bool {
        let is_host = match &self.host {
            OriginHost::Any => true,
            OriginHost::Exact(host) => host == origin.host,
            OriginHost::Under(suffix) => {
                origin.host.len() > suffix.len() && origin.host.ends_with(suffix.as_str())
            }
        };
        self.is_https == origin.is_https && self.port == origin.port && is_host
    }
}

impl Origins {
    /// Returns true if this `Origin` header value is allowed.
    pub fn contain(&self, value: &HeaderValue) -> bool {
        match self {
            Origins::All => true,
            Origins::Of(patterns) => value.to_str().is_ok_and(|text| match Origin::parse(text) {
                Some(origin) => patterns.iter().any(|pattern| pattern.matches(&origin)),
                None => patterns.iter().any(|it| {
                    it.port == 0 && matches!(&it.host, OriginHost::Exact(own) if own == text)
                }),
            }),
        }
    }
}
