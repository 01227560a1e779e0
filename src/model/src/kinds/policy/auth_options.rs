//! The fields of `externalAuth` for services that are written for nginx or for Gateway API.

use std::net::Ipv4Addr;

use http::HeaderName;

use crate::header_value;
use crate::kinds::route::parse::matches::header_name;
use crate::request_text::{PLACEHOLDERS, RequestParts};
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Reach, Type};
use crate::spec::ExternalAuth;

const STYLES: [(&str, AuthStyle); 3] = [
    ("Forward", AuthStyle::Forward),
    ("Nginx", AuthStyle::Nginx),
    ("GatewayAPI", AuthStyle::GatewayApi),
];
/// The headers that delimit a body or describe a connection.
const FRAMING: [&str; 7] = [
    "connection",
    "content-length",
    "expect",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The conventions that an authorization service expects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AuthStyle {
    /// The service gets the headers of Traefik's `forwardAuth`.
    #[default]
    Forward,
    /// The service gets nginx's headers, and can only refuse with 401 or 403.
    Nginx,
    /// The service gets only the listed headers, and only 200 allows a request.
    GatewayApi,
}

pub(super) fn style_field() -> Field {
    let doc = "With `Nginx`, the service also gets `X-Original-URL`, `-URI`, `-Method` and \
               `X-Auth-Request-Redirect`, and only the client's verified address in `X-Real-IP` \
               and `X-Forwarded-For`. Only 401 and 403 are passed on, without their body. With \
               `GatewayAPI`, the service gets only `Host`, `Authorization` and `allowedHeaders`, \
               and only 200 allows a request. Without `allowedResponseHeaders`, all its headers \
               are then copied, except those that describe its body or connection.";
    Field::new("style", Type::choice(&STYLES), doc)
        .harmless()
        .or("Forward")
}

pub(super) fn sign_in_field() -> Field {
    let doc = "The URL to which a 401 is redirected. It may have the placeholders of a redirect's \
               `url`, such as `{host}` and `{escapedUri}`.";
    Field::new("signInUrl", Type::text(2048), doc).harmless()
}

pub(super) fn headers_field() -> Field {
    let doc = "Headers for the service, such as `{X-Method: \"{method}\"}`. They may have \
               `{address}` and the placeholders of a redirect's `url`. An empty value removes a \
               header.";
    Field::new("setHeaders", Type::Text(0..=2048).map(16), doc).reach(Reach::Cluster(
        "an authorization service trusts these headers; refer to a shared policy",
    ))
}

fn header((name, text): (String, String)) -> Result<(HeaderName, String), String> {
    let header = header_name(&name)?;
    if FRAMING.contains(&header.as_str()) || (header == "host" && text.is_empty()) {
        return Err(format!("{name:?} is set by the gateway; remove it"));
    }
    let example = RequestParts {
        address: Some(Ipv4Addr::LOCALHOST.into()),
        ..RequestParts::example()
    };
    match example.fill(&text).map(header_value) {
        Some(Ok(_)) => Ok((header, text)),
        _ => Err(format!(
            "{name:?} must have no control characters, and only the placeholders {{address}}, \
             {PLACEHOLDERS}"
        )),
    }
}

/// Adds the fields of this module to `auth`. Their errors are also reported if the section is invalid.
pub(super) fn parse(section: &Cursor<'_>, auth: Option<&mut ExternalAuth>, report: &mut Report) {
    let url = |text: &str| {
        // A start from the request's path would let a link choose the site. `?` stands for such a value.
        let example = RequestParts::example().fill(&text.replace("{&query}", "?"));
        let example = example.filter(|it| it.bytes().all(|it| it.is_ascii_graphic()));
        let is_valid = example.is_some_and(|it| {
            let path = it
                .strip_prefix("https://")
                .or(it.strip_prefix("http://"))
                .map_or(it.as_str(), |it| {
                    it.trim_start_matches(|it| !"/?".contains(it))
                });
            path.starts_with('/') && !it.starts_with("/?") && !it.starts_with("//")
        });
        is_valid.then(|| text.to_owned()).ok_or_else(|| {
            format!("must be a URL with a path, whose only placeholders are {PLACEHOLDERS}")
        })
    };
    let mut headers = Vec::new();
    if let Some(field) = section.peek("http").and_then(|it| it.peek("setHeaders")) {
        let texts = field.texts(report).into_iter().flatten();
        headers.extend(texts.filter_map(|it| field.check(report, header(it))));
    }
    let style = section
        .peek("style")
        .and_then(|field| field.choice(&STYLES, report));
    let sign_in_url = section
        .peek("signInUrl")
        .and_then(|field| field.read(url, report));
    if let Some(auth) = auth {
        auth.headers = headers;
        auth.style = style.unwrap_or_default();
        auth.sign_in_url = sign_in_url;
    }
}
