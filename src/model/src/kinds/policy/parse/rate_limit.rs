//! Parses the `rateLimit` section of a policy.

use std::time::Duration;

use super::group;
use crate::kinds::route::parse::matches::header_name;
use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::spec::ClaimPath;
use crate::spec::{LimitKey, Quota, RateLimit};

/// The longest time that an empty bucket may take to refill to `burst`, in nanoseconds.
const REFILL_NANOS_MAX: u128 = 366 * 86_400 * 1_000_000_000;

/// The setting of each group, by its name.
type ByGroup<T> = Box<[(Box<str>, T)]>;

/// The keys that have no `:NAME` argument.
const SIMPLE_KEYS: [(&str, LimitKey); 4] = [
    ("address", LimitKey::Address),
    ("consumer", LimitKey::Consumer),
    ("host", LimitKey::Host),
    ("route", LimitKey::Route),
];

/// Parses a `rateLimit` section.
pub(crate) fn rate_limit(cursor: &Cursor<'_>, report: &mut Report) -> Option<RateLimit> {
    let object = cursor.object(report)?;
    let per = object.duration("per", report);
    if let Some(field) = object.get("per")
        && per.is_some_and(|per| per.subsec_nanos() != 0)
    {
        field.fail(report, "must be a whole number of seconds");
    }
    let quota = quota(&object, per, report);
    let by = keys(&object, report);
    let groups = groups(&object, report, |group, report| {
        self::quota(&group.object(report)?, per, report)
    });
    Some(RateLimit {
        is_report_only: object.boolean("reportOnly", report)?,
        quota: quota?,
        per: per?,
        by: by?,
        groups: groups?,
    })
}

/// Parses the field `by` of a limit.
pub(crate) fn keys(section: &Object<'_>, report: &mut Report) -> Option<Box<[LimitKey]>> {
    let field = section.require("by", report)?;
    let fields = field.list(report)?;
    let keys: Box<[LimitKey]> = fields
        .iter()
        .filter_map(|field| field.read(key, report))
        .collect();
    if !keys.is_empty() && keys.iter().all(|key| matches!(key, LimitKey::Header(_))) {
        report.warn(
            field.path(),
            "clients can get a new bucket by changing the header: add a second policy that counts \
             by \"address\"",
        );
    }
    Some(keys)
}

/// Parses the field `groups` of a section. `read` parses the setting of one group.
pub(crate) fn groups<T>(
    section: &Object<'_>,
    report: &mut Report,
    read: impl Fn(&Cursor<'_>, &mut Report) -> Option<T>,
) -> Option<ByGroup<T>> {
    let Some(field) = section.get("groups") else {
        return Some(Box::default());
    };
    let members = field.members(report)?;
    let parsed = Vec::from_iter(members.into_iter().map(|(name, settings)| {
        report.in_member(field.path(), name, |report| {
            settings
                .check(report, group(name))
                .zip(read(&settings, report))
        })
    }));
    parsed.into_iter().collect()
}

fn quota(object: &Object<'_>, per: Option<Duration>, report: &mut Report) -> Option<Quota> {
    let requests = object.integer("requests", report).map(u64::from);
    let burst = match object.get("burst") {
        None => requests,
        Some(field) => {
            let burst = field.integer(report).map(u64::from);
            if let (Some(per), Some(requests), Some(burst)) = (per, requests, burst)
                && per.as_nanos() / u128::from(requests) * u128::from(burst) > REFILL_NANOS_MAX
            {
                field.fail(
                    report,
                    "would take over a year to refill: lower `burst` or raise `requests`",
                );
            }
            burst
        }
    };
    Some(Quota {
        requests: requests?,
        burst: burst?,
    })
}

fn key(text: &str) -> Result<LimitKey, String> {
    if let Some((_, key)) = SIMPLE_KEYS.iter().find(|(name, _)| *name == text) {
        return Ok(key.clone());
    }
    match text.split_once(':') {
        Some((kind @ ("header" | "capture" | "claim"), "")) => {
            Err(format!("is missing the {kind} name: write \"{kind}:NAME\""))
        }
        Some(("header", name)) => header_name(name)
            .map(LimitKey::Header)
            .map_err(|error| error.to_string()),
        Some(("capture", name)) => Ok(LimitKey::Capture(name.into())),
        Some(("claim", name)) => Ok(LimitKey::Claim(ClaimPath(name.into()))),
        _ => Err(format!(
            "unknown key {text:?}; valid values are address, consumer, host, route, header:NAME, \
             capture:NAME and claim:NAME"
        )),
    }
}
