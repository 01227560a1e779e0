//! The fields of `externalAuth` for services that are written for nginx.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::limits::INGRESS_LEVEL;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

/// Each style, with whether it is nginx's.
const STYLES: [(&str, bool); 2] = [("Forward", false), ("Nginx", true)];
/// The characters that cannot stay in the value of a query parameter.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The settings that the released `ExternalAuth` lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthOptions {
    /// Whether the service gets nginx's headers, and can only refuse with 401 or 403.
    pub is_like_nginx: bool,
    sign_in_url: Option<String>,
}

impl AuthOptions {
    /// Returns the URL to which a 401 for this request is redirected, if there is one.
    pub fn sign_in_url(&self, scheme: &str, host: &str, uri: &str) -> Option<String> {
        fill(self.sign_in_url.as_ref()?, scheme, host, uri)
    }
}

/// Replaces the placeholders. Returns `None` if one is unknown.
fn fill(template: &str, scheme: &str, host: &str, uri: &str) -> Option<String> {
    let mut parts = template.split('{');
    let mut url = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        match name {
            "scheme" => url.push_str(scheme),
            "host" => url.push_str(host),
            "uri" => url.push_str(uri),
            "escapedUri" => url.extend(utf8_percent_encode(uri, RESERVED)),
            _ => return None,
        }
        url.push_str(rest);
    }
    Some(url)
}

pub(super) fn style_field() -> Field {
    let doc = "With `Nginx`, the service also gets `X-Original-URL`, `-URI`, `-Method` and `X-Auth-Request-Redirect`. \
               Only 401 and 403 are passed on, without their body.";
    Field::new("style", Type::choice(&STYLES), doc)
        .harmless()
        .or("Forward")
        .since(INGRESS_LEVEL)
}

pub(super) fn sign_in_field() -> Field {
    let doc = "The URL to which a 401 is redirected. `{scheme}`, `{host}`, `{uri}` and `{escapedUri}` describe the request.";
    Field::new("signInUrl", Type::text(2048), doc)
        .harmless()
        .since(INGRESS_LEVEL)
}

pub(super) fn parse(section: &Cursor<'_>, report: &mut Report) -> AuthOptions {
    let url = |text: &str| {
        // A start from the request's path would let a link choose the site.
        let example = fill(text, "https", "example.com", "?")
            .filter(|it| it.bytes().all(|it| it.is_ascii_graphic()));
        let is_valid = example.is_some_and(|it| {
            let path = it
                .strip_prefix("https://")
                .or(it.strip_prefix("http://"))
                .map_or(it.as_str(), |it| {
                    it.trim_start_matches(|it| !"/?".contains(it))
                });
            path.starts_with('/') && !it.starts_with("/?") && !it.starts_with("//")
        });
        is_valid.then(|| text.to_owned()).ok_or("must be a URL with a path, whose only placeholders are {scheme}, {host}, {uri} and {escapedUri}")
    };
    AuthOptions {
        is_like_nginx: section
            .peek("style")
            .and_then(|it| it.choice(&STYLES, report))
            == Some(true),
        sign_in_url: section
            .peek("signInUrl")
            .and_then(|it| it.read(url, report)),
    }
}
