//! Parses the `limits` and `breaker` fields of a service.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::cursor::{Cursor, Object};
use super::health_check::{integer, time};
use super::report::Report;
use crate::model::spec::overload::{BreakerPolicy, Limits, OverloadPolicy};

const LIMIT_MAX: u32 = 1_000_000;
const WINDOWS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);
const OPEN_DURATIONS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(60);

/// Parses `limits` and `breaker`. Returns `Some(None)` if both are absent, and `None` if either is
/// invalid.
pub(super) fn overload(
    service: &Object<'_>,
    report: &mut Report,
) -> Option<Option<Arc<OverloadPolicy>>> {
    let limits = service.get("limits").map(|field| limits(&field, report));
    let breaker = service.get("breaker").map(|field| breaker(&field, report));
    let policy = match (limits, breaker) {
        (None, None) => return Some(None),
        (limits, breaker) => OverloadPolicy {
            limits: limits.unwrap_or_else(|| Some(Limits::default()))?,
            breaker: breaker.map_or(Some(None), |breaker| breaker.map(Some))?,
        },
    };
    Some(Some(Arc::new(policy)))
}

fn limits(cursor: &Cursor<'_>, report: &mut Report) -> Option<Limits> {
    let object = cursor.object(
        &[
            "maxConnections",
            "maxRequests",
            "maxPending",
            "retryBudgetPercent",
        ],
        &[],
        report,
    )?;
    let mut limit = |name, range| match object.get(name) {
        None => Some(None),
        Some(field) => field.integer(range, report).map(Some),
    };
    let limits = Limits {
        max_connections: limit("maxConnections", 1..=LIMIT_MAX)?,
        max_requests: limit("maxRequests", 1..=LIMIT_MAX)?,
        max_pending: limit("maxPending", 0..=LIMIT_MAX)?,
        retry_budget_percent: limit("retryBudgetPercent", 0..=100)?,
    };
    if limits.max_requests.is_none()
        && let Some(field) = object.get("maxPending")
    {
        field.fail(
            report,
            "has no effect without `maxRequests`, because no request ever waits",
        );
        return None;
    }
    Some(limits)
}

fn breaker(cursor: &Cursor<'_>, report: &mut Report) -> Option<BreakerPolicy> {
    let object = cursor.object(
        &["errorPercent", "window", "minRequests", "openFor", "probes"],
        &[],
        report,
    )?;
    let error_percent = integer(&object, "errorPercent", 50, 1..=100, report);
    let window = time(&object, "window", Duration::from_secs(10), WINDOWS, report);
    let min_requests = integer(&object, "minRequests", 20, 1..=LIMIT_MAX, report);
    let open_for = time(
        &object,
        "openFor",
        Duration::from_secs(5),
        OPEN_DURATIONS,
        report,
    );
    let probes = integer(&object, "probes", 3, 1..=1_000, report);
    Some(BreakerPolicy {
        error_percent: error_percent?,
        window: window?,
        min_requests: min_requests?,
        open_for: open_for?,
        probes: probes?,
    })
}
