//! The fields `apiKey.headers` and `resourceMetadata` of `authentication`.

use http::HeaderName;

use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

pub(super) fn headers_field() -> Field {
    Field::new(
        "headers",
        Type::text(256).list(8),
        "Several headers that may carry the key, instead of `header`. They may be shared with \
         `jwt`.",
    )
    .harmless()
}

pub(super) fn metadata_field() -> Field {
    let scopes = Field::new(
        "scopes",
        Type::text(256).list(32),
        "The scopes that clients should request.",
    )
    .harmless();
    Field::new(
        "resourceMetadata",
        Type::object([scopes]),
        "Publishes the issuers of `jwt` (RFC 9728), so that MCP clients can log in. Write at \
         least `{}`.",
    )
    .harmless()
}

/// Parses `headers` in the field `apiKey`.
pub(super) fn key_headers(method: &Cursor<'_>, report: &mut Report) -> Option<Vec<HeaderName>> {
    let field = method.peek("headers")?;
    if field.is_empty_list() || method.peek("header").is_some() {
        field.fail(
            report,
            "must list at least one header, and replaces `header`",
        );
    }
    field
        .list(report)?
        .iter()
        .map(|name| name.read(header_name, report))
        .collect()
}

/// Parses `resourceMetadata` in the section `authentication`, and returns its scopes.
pub(super) fn published_scopes(methods: &Cursor<'_>, report: &mut Report) -> Option<Vec<String>> {
    let field = methods.peek("resourceMetadata")?;
    if methods
        .peek("jwt")
        .is_none_or(|issuers| issuers.is_empty_list())
        && methods
            .peek("introspection")
            .and_then(|provider| provider.peek("issuer"))
            .is_none()
    {
        field.fail(report, "needs an issuer in `jwt`");
    }
    let scope = |text: &str| {
        let is_valid = text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
        is_valid
            .then(|| text.to_owned())
            .ok_or("must be one scope, without spaces and quotes")
    };
    Some(
        field
            .object(report)?
            .each("scopes", |field, report| field.read(scope, report), report),
    )
}
