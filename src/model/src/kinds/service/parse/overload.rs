//! Parses the `limits` and `breaker` fields of a service.

use std::sync::Arc;

use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::spec::{BreakerPolicy, Limits, OverloadPolicy};

/// Parses `limits` and `breaker`. Returns `Some(None)` if both are absent, and `None` if either is
/// invalid.
pub(crate) fn overload(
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
    let object = cursor.object(report)?;
    let mut limit = |name| object.optional(name, |field| field.integer(report));
    let limits = Limits {
        max_connections: limit("maxConnections")?,
        max_requests: limit("maxRequests")?,
        max_pending: limit("maxPending")?,
        retry_budget_percent: limit("retryBudgetPercent")?,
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
    let object = cursor.object(report)?;
    let error_percent = object.integer("errorPercent", report);
    let window = object.duration("window", report);
    let min_requests = object.integer("minRequests", report);
    let open_for = object.duration("openFor", report);
    let probes = object.integer("probes", report);
    Some(BreakerPolicy {
        error_percent: error_percent?,
        window: window?,
        min_requests: min_requests?,
        open_for: open_for?,
        probes: probes?,
    })
}
