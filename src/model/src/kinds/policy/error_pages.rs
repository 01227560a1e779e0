//! A policy's `errorPages`.

use std::ops::RangeInclusive;

use http::HeaderValue;

use super::parse::content_type;
use crate::kinds::service::parse::health_check::statuses;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::{Field, Type};

/// A body that replaces the body of an error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorPage {
    /// The statuses, from 400 to 599.
    pub status_codes: Vec<RangeInclusive<u16>>,
    /// The `Content-Type`, which the client must accept.
    pub content_type: HeaderValue,
    /// The body, in which `{status}`, `{reason}` and `{requestId}` are replaced.
    pub body: Box<str>,
    /// Whether the page also replaces the responses of backends.
    pub from_backend: bool,
}

pub(super) fn field() -> Field {
    let page = Type::object([
        Field::required(
            "statusCodes",
            Type::Status.list(50),
            "The statuses, from 400 to 599.",
        )
        .harmless(),
        Field::new("contentType", Type::text(256), "The media type.")
            .harmless()
            .or("text/html; charset=utf-8"),
        Field::required(
            "body",
            Type::text(64 * 1024),
            "The body, up to 64 KiB. `{status}`, `{reason}` and `{requestId}` are replaced.",
        )
        .harmless(),
        Field::new(
            "fromBackend",
            Type::Bool,
            "If `true`, the page also replaces the error responses of backends.",
        )
        .harmless()
        .or(false),
    ]);
    Field::new(
        "errorPages",
        page.list(16),
        "The bodies of error responses. Of the pages for a status, the client gets the first one \
         with the type that it prefers.",
    )
    .harmless()
}

pub(super) fn page(cursor: &Cursor<'_>, report: &mut Report) -> Option<ErrorPage> {
    let object = cursor.object(report)?;
    let content_type = object.read("contentType", content_type, report);
    let body = object.string("body", report);
    let from_backend = object.boolean("fromBackend", report);
    let field = object.require("statusCodes", report)?;
    let status_codes = statuses(&field, report)?;
    if status_codes.is_empty() || status_codes.iter().any(|range| *range.start() < 400) {
        field.fail(
            report,
            "must list statuses from 400 to 599, such as [404, \"500-599\"]",
        );
    }
    Some(ErrorPage {
        status_codes,
        content_type: content_type?,
        body: body?.into(),
        from_backend: from_backend?,
    })
}
