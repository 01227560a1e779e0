//! A service's `credentials`, with which the gateway authenticates itself to the endpoints.

use http::header::HOST;
use http::{HeaderName, HeaderValue};
use std::sync::Arc;

use crate::header_value;
use crate::kinds::route::parse::filters::RESERVED_HEADERS;
use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::Cursor;
use crate::schema::report::Report;
use crate::schema::secret::secret;
use crate::schema::{Field, Protection, Type};
use crate::spec::{CheckRequest, HealthCheck, Secret, ServiceSpec};

/// The secrets that only a service's endpoints get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendCredentials {
    /// The headers that replace the client's.
    pub headers: Vec<(HeaderName, Secret)>,
    /// Whether endpoints may register themselves.
    pub allows_registrations: bool,
    /// Whether the active health check sends the headers too.
    pub is_for_check: bool,
}

impl BackendCredentials {
    /// Returns each header with its value, unless that is still encrypted.
    pub fn values(&self) -> impl Iterator<Item = (&HeaderName, Option<HeaderValue>)> {
        self.headers.iter().map(|(name, secret)| {
            let mut value = match secret {
                Secret::Plain(text) => header_value(text.trim()).ok(),
                Secret::Kept { .. } | Secret::Sealed(_) => None,
            };
            value.iter_mut().for_each(|value| value.set_sensitive(true));
            (name, value)
        })
    }

    /// Adds the headers to the service's health check, if they are meant for it.
    pub fn add_to_check(&self, checks: &mut Option<Arc<HealthCheck>>) {
        let checks = checks.as_mut().filter(|_| self.is_for_check);
        if let Some(check) = checks.and_then(|checks| Arc::make_mut(checks).active.as_mut()) {
            let own = self.values().filter_map(|(name, value)| {
                Some(crate::spec::HeaderValue {
                    name: name.clone(),
                    value: value?,
                })
            });
            let others = check
                .headers
                .iter()
                .filter(|header| self.headers.iter().all(|(name, _)| *name != header.name));
            Arc::make_mut(check).headers = others.cloned().chain(own).collect();
        }
    }
}

/// Returns true if the service has a check that sends a request to each endpoint's own port and host.
pub(super) fn has_own_check(spec: &ServiceSpec) -> bool {
    spec.health_check().active.as_ref().is_some_and(|check| {
        check.port.is_none()
            && check.headers.iter().all(|header| header.name != HOST)
            && matches!(
                check.request,
                CheckRequest::Http { host: None, .. } | CheckRequest::Grpc { .. }
            )
    })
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
        Field::new(
            "forHealthCheck",
            Type::Bool,
            "Whether the active health check sends the headers too.",
        )
        .harmless(),
    ]);
    Field::new(
        "credentials",
        fields,
        "Secrets for the endpoints, whose own address then is the `Host`.",
    )
    .harmless()
}

pub(super) fn parse(cursor: &Cursor<'_>, report: &mut Report) -> Option<BackendCredentials> {
    let object = cursor.object(report)?;
    let all = object.require("headers", report)?;
    let mut headers: Vec<(HeaderName, Secret)> = Vec::new();
    for (name, field) in all.members(report)? {
        report.in_member(all.path(), name, |report| {
            let name = field.check(report, header_name(name))?;
            let value = secret(&field, report)?;
            if name == HOST || RESERVED_HEADERS.contains(&name.as_str()) {
                field.fail(report, "the gateway manages this header; use another one");
            } else if headers.iter().any(|(other, _)| *other == name) {
                field.fail(report, "is listed twice; remove one spelling");
            } else if matches!(&value, Secret::Plain(text) if !text.is_ascii()
            || header_value(text.trim()).is_err())
            {
                field.fail(report, "must be one line of ASCII text");
            }
            headers.push((name, value));
            Some(())
        })?;
    }
    if headers.is_empty() {
        all.fail(report, "must have at least one header");
    }
    Some(BackendCredentials {
        headers,
        is_for_check: object.optional("forHealthCheck", |field| field.boolean(report))?
            == Some(true),
        allows_registrations: object.boolean("allowRegistrations", report)?,
    })
}
