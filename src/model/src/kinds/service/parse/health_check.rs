//! Parses the `healthCheck` field of a service.

use std::ops::RangeInclusive;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;

use crate::kinds::route::parse::filters::header_value;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::host;
use crate::schema::report::Report;
use crate::spec::HeaderValue;
use crate::spec::Protocol;
use crate::spec::{ActiveCheck, CheckRequest, HealthCheck, PassiveCheck};

/// Parses the `healthCheck` of a service that uses `protocol`.
pub(crate) fn health_check(
    cursor: &Cursor<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Option<HealthCheck> {
    let object = cursor.object(report)?;
    let active = object.optional("active", |field| {
        active(field, protocol, report).map(Arc::new)
    });
    let passive = object
        .get("passive")
        .map_or(Some(PassiveCheck::DEFAULT), |field| passive(&field, report));
    let panic_percent = object.integer("panicPercent", report);
    if object.get("active").is_none()
        && let Some(field) = object.get("panicPercent")
    {
        field.fail(
            report,
            "has no effect without `active`, because only active checks mark endpoints as \
             unhealthy",
        );
    }
    Some(HealthCheck {
        active: active?,
        passive: passive?,
        panic_percent: panic_percent?,
    })
}

fn passive(cursor: &Cursor<'_>, report: &mut Report) -> Option<PassiveCheck> {
    let object = cursor.object(report)?;
    let consecutive_errors = object.integer("consecutiveErrors", report);
    let eject_for = object.duration("ejectFor", report);
    let max_ejected_percent = object.integer("maxEjectedPercent", report);
    let statuses = object.optional("statuses", |field| error_statuses(field, report));
    Some(PassiveCheck {
        consecutive_errors: consecutive_errors?,
        eject_for: eject_for?,
        max_ejected_percent: max_ejected_percent?,
        counts_responses: true,
        statuses: statuses?,
    })
}

fn error_statuses(cursor: &Cursor<'_>, report: &mut Report) -> Option<Box<[RangeInclusive<u16>]>> {
    let statuses = statuses(cursor, report)?;
    if statuses.iter().any(|range| *range.start() < 400) {
        cursor.fail(
            report,
            "must be from 400 to 599, because other statuses are not errors",
        );
        return None;
    }
    Some(statuses.into())
}

/// The `type` of an active check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckType {
    Http,
    Grpc,
    Tcp,
}

pub(crate) const TYPES: [(&str, CheckType); 3] = [
    ("HTTP", CheckType::Http),
    ("GRPC", CheckType::Grpc),
    ("TCP", CheckType::Tcp),
];

fn active(
    cursor: &Cursor<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Option<ActiveCheck> {
    let object = cursor.object(report)?;
    let request = request(&object, protocol, report);
    let headers = headers(&object, request.as_ref(), report);
    let port = object.optional("port", |field| field.short(report));
    let interval = object.duration("interval", report);
    let timeout = object.duration("timeout", report);
    let healthy_after = object.integer("healthyAfter", report);
    let unhealthy_after = object.integer("unhealthyAfter", report);
    Some(ActiveCheck {
        request: request?,
        headers,
        port: port?,
        interval: interval?,
        timeout: timeout?,
        healthy_after: healthy_after?,
        unhealthy_after: unhealthy_after?,
    })
}

fn headers(
    object: &Object<'_>,
    request: Option<&CheckRequest>,
    report: &mut Report,
) -> Box<[HeaderValue]> {
    let entries = object.list("headers", report);
    let mut seen = Vec::new();
    let read = |entry: &Cursor<'_>| {
        let header = header_value(entry, true, &mut seen, report)?;
        let problem = match request? {
            CheckRequest::Tcp => "applies only to types HTTP and GRPC, not to TCP",
            CheckRequest::Http { host: Some(_), .. } if header.name == HOST => {
                "`host` is already set: remove one of them"
            }
            CheckRequest::Grpc { .. } if header.name == CONTENT_TYPE => {
                "a GRPC check sets `content-type` itself: remove it"
            }
            _ => return Some(header),
        };
        entry.fail(report, problem);
        None
    };
    entries.iter().filter_map(read).collect()
}

fn request(
    object: &Object<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Option<CheckRequest> {
    let field = object.get("type");
    match object.tag(&TYPES, report)? {
        CheckType::Http => http(object, report),
        CheckType::Tcp => Some(CheckRequest::Tcp),
        CheckType::Grpc => {
            if let (Some(field), Some(protocol)) =
                (&field, protocol.filter(|protocol| !protocol.carries_grpc()))
            {
                field.fail(
                    report,
                    format!(
                        "GRPC needs `protocol` h2c or h2, but this service uses {}",
                        protocol.as_str()
                    ),
                );
                return None;
            }
            let service = object.string("service", report)?;
            Some(CheckRequest::Grpc {
                service: service.into(),
            })
        }
    }
}

fn http(object: &Object<'_>, report: &mut Report) -> Option<CheckRequest> {
    let path = object.read("path", path, report);
    let host = object.optional("host", |field| {
        field.read(host::hostname, report).map(Box::from)
    });
    let field = object.require("expectedStatuses", report)?;
    let expected_statuses = statuses(&field, report);
    if field.is_empty_list() {
        field.fail(
            report,
            "must not be empty, because no endpoint would be healthy",
        );
    }
    Some(CheckRequest::Http {
        path: path?.into(),
        host: host?,
        expected_statuses: expected_statuses?.into(),
    })
}

fn path(text: &str) -> Result<String, &'static str> {
    match text.parse::<PathAndQuery>() {
        Ok(_) if text.starts_with('/') => Ok(text.to_owned()),
        _ => Err(
            "must be a path such as \"/healthz\"; percent-encode characters that are not allowed \
             in a URL",
        ),
    }
}

/// Parses a list of statuses and status ranges such as `"200-299"`.
pub(crate) fn statuses(
    cursor: &Cursor<'_>,
    report: &mut Report,
) -> Option<Vec<RangeInclusive<u16>>> {
    let fields = cursor.list(report)?;
    let read = |field: &Cursor<'_>, report: &mut Report| match field.is_string() {
        true => field.read(range_of_statuses, report),
        false => field.short(report).map(|status| status..=status),
    };
    let ranges: Vec<_> = fields.iter().map(|field| read(field, report)).collect();
    ranges.into_iter().collect()
}

fn range_of_statuses(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let status = |text: &str| {
        text.trim()
            .parse::<u16>()
            .ok()
            .filter(|status| (100..=599).contains(status))
    };
    match (status(first), status(last)) {
        (Some(first), Some(last)) if first <= last => Ok(first..=last),
        _ => Err("must be a status from 100 to 599, or a range such as \"200-299\""),
    }
}
