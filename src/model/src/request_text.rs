//! Texts with placeholders for the parts of a request, such as `https://example.com{uri}`.
//!
//! Redirects and requests to authorization services use them. The values stay percent-encoded, unlike
//! those of header templates.

use std::net::IpAddr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::hostname::host_of;

/// The characters that cannot stay in the value of a query parameter.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The placeholders that may be part of a URL's origin.
const OF_ORIGIN: [&str; 3] = ["{scheme}", "{host}", "{hostname}"];

/// The list of placeholders for messages.
pub(crate) const PLACEHOLDERS: &str = "{scheme}, {host}, {hostname}, {method}, {uri}, \
                                       {escapedUri}, {trimmedUri}, {path}, {query}, {?query}, \
                                       {&query} and {1} to {9}";

/// The values of the placeholders.
#[derive(Clone, Copy)]
pub struct RequestParts<'a> {
    /// The scheme that the client used.
    pub scheme: &'a str,
    /// The host, with its port if it has one.
    pub host: &'a str,
    /// The method.
    pub method: &'a str,
    /// The normalised path.
    pub path: &'a str,
    /// The query, without `?`.
    pub query: Option<&'a str>,
    /// The client's verified address, or `None` if `{address}` is not available.
    pub address: Option<IpAddr>,
    /// The source of the groups of the path's expression.
    pub group: &'a dyn Fn(&str) -> Option<&'a str>,
}

impl RequestParts<'_> {
    /// Returns a request for the validation of texts. All values that a link can choose contain `?`.
    pub(crate) fn example() -> RequestParts<'static> {
        RequestParts {
            scheme: "https",
            host: "example.com",
            method: "?",
            path: "?",
            query: Some("?"),
            address: None,
            group: &|_| Some("?"),
        }
    }

    fn value(&self, name: &str) -> Option<String> {
        // The target of `OPTIONS *` has no path (RFC 9112 §3.2.4).
        let path = if self.path == "*" { "/" } else { self.path };
        let query = |separator| {
            self.query
                .map_or(String::new(), |it| format!("{separator}{it}"))
        };
        let uri = || format!("{path}{}", query("?"));
        Some(match name {
            "scheme" => self.scheme.to_owned(),
            "host" => self.host.to_owned(),
            "hostname" => host_of(self.host).unwrap_or_default().to_owned(),
            "method" => self.method.to_owned(),
            "address" => self.address?.to_string(),
            "path" => path.to_owned(),
            "query" => query(""),
            "?query" => query("?"),
            "&query" => query("&"),
            "uri" => uri(),
            "escapedUri" => utf8_percent_encode(&uri(), RESERVED).to_string(),
            "trimmedUri" => match uri().strip_suffix('/') {
                Some(trimmed) if !trimmed.is_empty() => trimmed.to_owned(),
                _ => uri(),
            },
            _ if matches!(name.as_bytes(), [b'1'..=b'9']) => {
                (self.group)(name).unwrap_or_default().to_owned()
            }
            _ => return None,
        })
    }

    /// Replaces the placeholders. Returns `None` if one is unknown, or if the result exceeds 64 KiB.
    pub fn fill(&self, text: &str) -> Option<String> {
        let mut parts = text.split('{');
        let mut filled = parts.next()?.to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}')?;
            filled += &self.value(name)?;
            filled += rest;
            (filled.len() <= 64 * 1024).then_some(())?;
        }
        Some(filled)
    }
}

/// The target of a redirect. The path and the query of a request cannot change its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UrlTemplate {
    origin: Box<str>,
    rest: Box<str>,
}

impl UrlTemplate {
    /// Parses a URL or a path. The error is a message for the user.
    pub(crate) fn new(text: &str) -> Result<UrlTemplate, String> {
        let example = RequestParts::example();
        if !example
            .fill(text)
            .is_some_and(|it| it.bytes().all(|it| it.is_ascii_graphic()))
        {
            return Err(format!(
                "must consist of visible ASCII characters, and the placeholders {PLACEHOLDERS}"
            ));
        }
        let scheme = ["http://", "https://", "{scheme}://"]
            .into_iter()
            .find(|it| text.starts_with(it));
        let (origin, rest) = match scheme {
            Some(scheme) => {
                let ends_origin = |at: &usize| match text.as_bytes()[*at] {
                    b'{' => !OF_ORIGIN.iter().any(|it| text[*at..].starts_with(it)),
                    other => b"/?#".contains(&other),
                };
                text.split_at(
                    (scheme.len()..text.len())
                        .find(ends_origin)
                        .unwrap_or(text.len()),
                )
            }
            None if text.starts_with(['/', '{']) && !text.starts_with("//") => {
                ("{scheme}://{host}", text)
            }
            None => ("", ""),
        };
        let url = example
            .fill(origin)
            .and_then(|it| it.parse::<http::Uri>().ok());
        let has_host = url.is_some_and(|it| it.host().is_some_and(|it| !it.is_empty()));
        if !has_host
            || origin.ends_with(['.', ':']) && rest.starts_with('{')
            || origin.contains('@')
        {
            return Err(
                "must be a path, or an HTTP or HTTPS URL whose host has no placeholder other than \
                 {host} or {hostname}"
                    .to_owned(),
            );
        }
        Ok(UrlTemplate {
            origin: origin.into(),
            rest: rest.into(),
        })
    }

    /// Returns the URL for a request, or `None` if it would be too long.
    pub fn fill(&self, request: &RequestParts<'_>) -> Option<String> {
        let rest = request.fill(&self.rest)?;
        let is_separate = rest.is_empty() || rest.starts_with(['/', '?', '#']);
        let separator = if is_separate { "" } else { "/" };
        Some(format!("{}{separator}{rest}", request.fill(&self.origin)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str, target: &str, group: &'static str) -> String {
        let (path, query) = target
            .split_once('?')
            .map_or((target, None), |(path, query)| (path, Some(query)));
        let request = RequestParts {
            scheme: "http",
            host: "a.test:81",
            method: "GET",
            path,
            query,
            address: None,
            group: &|name| (name == "1").then_some(group),
        };
        UrlTemplate::new(text).unwrap().fill(&request).unwrap()
    }

    #[test]
    fn placeholders_describe_the_request() {
        for (text, target, expected) in [
            ("https://b.test", "/x?y", "https://b.test"),
            (
                "https://www.{hostname}{uri}",
                "/x/?y",
                "https://www.a.test/x/?y",
            ),
            ("https://{hostname}{trimmedUri}", "/x/", "https://a.test/x"),
            ("https://{hostname}{trimmedUri}", "/", "https://a.test/"),
            (
                "/in?rd={escapedUri}&m={method}",
                "/x?y=1",
                "http://a.test:81/in?rd=%2Fx%3Fy%3D1&m=GET",
            ),
            ("{scheme}://b.test{path}{?query}", "/x", "http://b.test/x"),
            (
                "/{1}{2}?a=b{&query}#top",
                "/x?y",
                "http://a.test:81/one?a=b&y#top",
            ),
            ("https://b.test{uri}", "*", "https://b.test/"),
        ] {
            assert_eq!(filled(text, target, "one"), expected, "{text}");
        }
    }

    #[test]
    fn a_link_cannot_choose_the_site() {
        for (text, group, expected) in [
            (
                "https://b.test{1}",
                "@evil.test",
                "https://b.test/@evil.test",
            ),
            (
                "https://b.test{1}",
                ".evil.test",
                "https://b.test/.evil.test",
            ),
            ("/{1}", "/evil.test", "http://a.test:81//evil.test"),
            (
                "{1}",
                "https://evil.test",
                "http://a.test:81/https://evil.test",
            ),
        ] {
            assert_eq!(filled(text, "/", group), expected, "{text}");
        }
        for text in [
            "https://{1}.test",
            "https://b.{1}",
            "//b.test",
            "b.test",
            "https://u@b.test",
            "ftp://b.test",
            "/{address}",
            "/a b",
            "/é",
            "/{uri",
            "",
        ] {
            assert!(UrlTemplate::new(text).is_err(), "{text}");
        }
    }
}
