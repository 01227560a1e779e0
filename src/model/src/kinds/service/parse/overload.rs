//! Parses the `capacity`, `limits` and `breaker` fields of a service.

use std::sync::Arc;

use crate::schema::cursor::{Cursor, Object};
use crate::schema::report::Report;
use crate::spec::{BreakerPolicy, Capacity, Limits, OverloadPolicy, Workers};

/// Parses the three fields. Returns `Some(None)` if all are absent, and `None` if any is invalid.
pub(crate) fn overload(
    service: &Object<'_>,
    report: &mut Report,
) -> Option<Option<Arc<OverloadPolicy>>> {
    let capacity = service.optional("capacity", |field| capacity(field, report));
    let limits = service.optional("limits", |field| limits(field, report));
    let breaker = service.optional("breaker", |field| breaker(field, report));
    let policy = OverloadPolicy {
        capacity: capacity?,
        limits: limits?.unwrap_or_default(),
        breaker: breaker?,
    };
    Some((policy != OverloadPolicy::default()).then(|| Arc::new(policy)))
}

fn capacity(cursor: &Cursor<'_>, report: &mut Report) -> Option<Capacity> {
    if !cursor.is_object() {
        let forms = "must be `{perEndpoint: N}` for each endpoint's workers, `{total: N}` for those of all \
                     endpoints, or `{}` to learn the number";
        cursor.fail(report, forms);
        return None;
    }
    let object = cursor.object(report)?;
    let per_endpoint = object.optional("perEndpoint", |field| field.integer(report));
    let total = object.optional("total", |field| field.integer(report));
    let max_wait = object.duration("maxWait", report);
    let counts_streams = object.boolean("countStreams", report);
    let workers = match (per_endpoint?, total?) {
        (Some(count), None) => Workers::PerEndpoint(count),
        (None, Some(count)) => Workers::Total(count),
        (None, None) => Workers::Learned,
        (Some(_), Some(_)) => {
            cursor.fail(
                report,
                "has both `perEndpoint` and `total`; keep the one that runs out first",
            );
            return None;
        }
    };
    Some(Capacity {
        workers,
        max_wait: max_wait?,
        counts_streams: counts_streams?,
    })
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
