//! A service's `credentials`, with which the gateway authenticates itself to the endpoints.

use http::header::HOST;
use http::{HeaderName, HeaderValue};

use crate::kinds::route::parse::filters::RESERVED_HEADERS;
use crate::kinds::route::parse::matches::header_name;
use crate::limits::FAILOVER_LEVEL;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Type};
use crate::spec::Secret;

/// The secrets that only a service's endpoints get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendCredentials {
    /// The headers that replace the client's.
    pub headers: Vec<(HeaderName, Secret)>,
    /// Whether endpoints may register themselves.
    pub allows_registrations: bool,
}

pub(super) fn field() -> Field {
    let fields = Type::object([
        Field::required(
            "headers",
            Type::Secret(Protection::Sealed).map(8),
            "The headers that replace the client's, such as `Authorization`.",
        )
        .harmless(),
        Field::new(
            "allowRegistrations",
            Type::Bool,
            "Whether endpoints may register themselves, and so get the secrets.",
        )
        .harmless()
        .or(false),
    ]);
    Field::new(
        "credentials",
        fields,
        "Secrets for the endpoints, whose own address then is the `Host`.",
    )
    .harmless()
    .since(FAILOVER_LEVEL)
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<BackendCredentials> {
    let object = cursor.object(report)?;
    let all = object.require("headers", report)?;
    let mut headers: Vec<(HeaderName, Secret)> = Vec::new();
    for (name, field) in all.members(report)? {
        report.in_member(all.path(), name, |report| { let name = field.check(report, header_name(name))?;
        let value = secret(&field, report)?;
        if name == HOST || RESERVED_HEADERS.contains(&name.as_str()) {
            field.fail(report, "the gateway manages this header; use another one");
        } else if headers.iter().any(|(other, _)| *other == name) {
            field.fail(report, "is listed twice; remove one spelling");
        } else if matches!(&value, Secret::Plain(text) if !text.is_ascii() || HeaderValue::from_str(text.trim()).is_err())
        {
            field.fail(report, "must be one line of ASCII text");
        }
        headers.push((name, value)); Some(()) })?;
    }
    if headers.is_empty() {
        all.fail(report, "must have at least one header");
    }
    Some(BackendCredentials {
        headers,
        allows_registrations: object.boolean("allowRegistrations", report)?,
    })
}
