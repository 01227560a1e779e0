//! Parses the `healthCheck` field of a service.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;

use super::cursor::{Cursor, Object};
use super::filters::header_value;
use super::host;
use super::report::Report;
use super::route::duration;
use crate::model::spec::duration::format_duration;
use crate::model::spec::health_check::{ActiveCheck, CheckRequest, HealthCheck, PassiveCheck};
use crate::model::spec::route::HeaderValue;
use crate::model::spec::service::Protocol;

const THRESHOLD_MAX: u32 = 100;
const ERRORS_MAX: u32 = 10_000;
const STATUSES_MAX: usize = 50;
const HEADERS_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 4096;
const SERVICE_BYTES_MAX: usize = 512;

const INTERVALS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(600);
const EJECTIONS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);

/// Parses the `healthCheck` of a service that uses `protocol`.
pub(super) fn health_check(
    cursor: &Cursor<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Option<HealthCheck> {
    let object = cursor.object(
        &["active", "passive", "panicPercent"],
        &["slowStart"],
        report,
    )?;
    let active = match object.get("active") {
        None => Some(None),
        Some(field) => active(&field, protocol, report).map(|active| Some(Arc::new(active))),
    };
    let passive = object
        .get("passive")
        .map_or(Some(PassiveCheck::DEFAULT), |field| passive(&field, report));
    let panic_percent = integer(&object, "panicPercent", 0, 0..=100, report);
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
    let object = cursor.object(
        &[
            "consecutiveErrors",
            "ejectFor",
            "maxEjectedPercent",
            "statuses",
        ],
        &[],
        report,
    )?;
    let default = PassiveCheck::DEFAULT;
    let consecutive_errors = integer(
        &object,
        "consecutiveErrors",
        default.consecutive_errors,
        0..=ERRORS_MAX,
        report,
    );
    let eject_for = time(&object, "ejectFor", default.eject_for, EJECTIONS, report);
    let max_ejected_percent = integer(
        &object,
        "maxEjectedPercent",
        default.max_ejected_percent,
        0..=100,
        report,
    );
    let statuses = object
        .get("statuses")
        .map_or(Some(None), |field| error_statuses(&field, report).map(Some));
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
enum CheckType {
    Http,
    Grpc,
    Tcp,
}

const TYPES: [(&str, CheckType); 3] = [
    ("HTTP", CheckType::Http),
    ("GRPC", CheckType::Grpc),
    ("TCP", CheckType::Tcp),
];

/// The fields that apply to only one check type.
const TYPE_SPECIFIC_FIELDS: [(&str, CheckType); 4] = [
    ("path", CheckType::Http),
    ("host", CheckType::Http),
    ("expectedStatuses", CheckType::Http),
    ("service", CheckType::Grpc),
];

fn active(
    cursor: &Cursor<'_>,
    protocol: Option<Protocol>,
    report: &mut Report,
) -> Option<ActiveCheck> {
    let served = [
        "type",
        "path",
        "host",
        "expectedStatuses",
        "service",
        "headers",
        "port",
        "interval",
        "timeout",
        "healthyAfter",
        "unhealthyAfter",
    ];
    let object = cursor.object(&served, &[], report)?;
    let request = request(&object, protocol, report);
    let headers = headers(&object, request.as_ref(), report);
    let port = match object.get("port") {
        None => Some(None),
        Some(field) => field
            .integer(1..=65535, report)
            .and_then(|port| u16::try_from(port).ok())
            .map(Some),
    };
    let interval = time(
        &object,
        "interval",
        Duration::from_secs(5),
        INTERVALS,
        report,
    );
    let timeout = time(&object, "timeout", Duration::from_secs(1), TIMEOUTS, report);
    let healthy_after = integer(&object, "healthyAfter", 2, 1..=THRESHOLD_MAX, report);
    let unhealthy_after = integer(&object, "unhealthyAfter", 3, 1..=THRESHOLD_MAX, report);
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
    let entries = object.list("headers", HEADERS_MAX, report);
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
    let check_type = field.as_ref().map_or(Some(CheckType::Http), |field| {
        field.choice(&TYPES, &[], report)
    })?;
    for (name, owner) in TYPE_SPECIFIC_FIELDS {
        if owner != check_type
            && let Some(field) = object.get(name)
        {
            let name_of = |wanted| {
                TYPES
                    .iter()
                    .find(|(_, known)| *known == wanted)
                    .map_or("", |(name, _)| name)
            };
            field.fail(
                report,
                format!(
                    "applies only to type {}, not to {}",
                    name_of(owner),
                    name_of(check_type)
                ),
            );
        }
    }
    match check_type {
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
            let service = object.get("service").map_or(Some(""), |field| {
                field.string(0..=SERVICE_BYTES_MAX, report)
            })?;
            Some(CheckRequest::Grpc {
                service: service.into(),
            })
        }
    }
}

fn http(object: &Object<'_>, report: &mut Report) -> Option<CheckRequest> {
    let path = object.get("path").map_or(Some("/".to_owned()), |field| {
        field.read(1..=PATH_BYTES_MAX, path, report)
    });
    let host = match object.get("host") {
        None => Some(None),
        Some(field) => field
            .read(1..=usize::MAX, host::hostname, report)
            .map(|host| Some(host.into())),
    };
    let expected_statuses = match object.get("expectedStatuses") {
        None => Some(vec![200..=299]),
        Some(field) => statuses(&field, report).and_then(|statuses| {
            let checked = if statuses.is_empty() {
                Err("must not be empty, because no endpoint would be healthy")
            } else {
                Ok(statuses)
            };
            field.check(report, checked)
        }),
    };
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
            "must be a path such as \"/healthz\"; percent-encode characters that are not \
             allowed in a URL",
        ),
    }
}

/// Parses a list of statuses and status ranges such as `"200-299"`.
fn statuses(cursor: &Cursor<'_>, report: &mut Report) -> Option<Vec<RangeInclusive<u16>>> {
    let fields = cursor.list(STATUSES_MAX, report)?;
    let read = |field: &Cursor<'_>, report: &mut Report| match field.is_string() {
        true => field.read(0..=usize::MAX, range_of_statuses, report),
        false => {
            let status = field
                .integer(100..=599, report)
                .and_then(|status| u16::try_from(status).ok());
            status.map(|status| status..=status)
        }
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

pub(super) fn integer(
    object: &Object<'_>,
    name: &'static str,
    default: u32,
    range: RangeInclusive<u32>,
    report: &mut Report,
) -> Option<u32> {
    object
        .get(name)
        .map_or(Some(default), |field| field.integer(range, report))
}

pub(super) fn time(
    object: &Object<'_>,
    name: &'static str,
    default: Duration,
    range: RangeInclusive<Duration>,
    report: &mut Report,
) -> Option<Duration> {
    let Some(field) = object.get(name) else {
        return Some(default);
    };
    let time = duration(&field, report)?;
    if !range.contains(&time) {
        let (min, max) = range.into_inner();
        let found = format_duration(time);
        field.fail(
            report,
            format!(
                "must be from {} to {}, found {found}",
                format_duration(min),
                format_duration(max)
            ),
        );
        return None;
    }
    Some(time)
}
