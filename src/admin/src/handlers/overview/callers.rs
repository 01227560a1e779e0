//! The largest callers of all members, their open requests, and those that a limit would have refused.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::Instant;

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_api::openapi::Right;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, Name, ResourceKey};
use raftgate_observe::callers::open::{OpenQuery, OpenReport};
use raftgate_observe::callers::{By, CallerCounts, CallerId, CallerReport, REPORTED_MAX};
use raftgate_observe::{RequesterFilter, RouteFilter, TailFilter};
use raftgate_upstream::census::Question;

use super::filters::{filters, parsed};
use super::traffic::{other_nodes, route_filter};
use crate::access::Principal;
use crate::handlers::policy_summary::sections;
use crate::protocol::call::Admitted;
use crate::protocol::consistency::table_of;
use crate::protocol::problem::Problem;
use crate::protocol::query::PAGE_ITEMS_MAX;
use crate::protocol::render::{Reply, ok_at, time};
use crate::protocol::target::Segments;
use crate::{Shared, queries};

const CALLERS_DEFAULT: usize = 20;
const OPEN_DEFAULT: usize = 40;

/// `GET /v1/callers`
pub(crate) async fn list(Admitted(shared, call): Admitted) -> Reply {
    let by = parsed(&call, "by", "address or consumer", |text| match text {
        "address" => Some(By::Address),
        "consumer" => Some(By::Consumer),
        _ => None,
    })?;
    let query = queries::Callers(by.unwrap_or(By::Address), route_filter(&call)?);
    let top = call
        .parameters
        .number("top", CALLERS_DEFAULT, REPORTED_MAX)?;
    let by_errors = call.parameters.choice("order", "errors", "load")?;
    let skipped = other_nodes(&shared, &call)?;
    call.confirm(&shared).await?;
    let reports = shared.members.except(&query, &skipped).await;

    let mut total = (0.0, CallerCounts::default());
    let mut sums = BTreeMap::<CallerId, (f64, CallerCounts)>::new();
    let mut error = 0.0;
    for (_, report) in reports.received {
        let rate = |requests: u64| requests as f64 / report.seconds.max(1.0);
        let add = |sum: &mut (f64, CallerCounts), counts: CallerCounts| {
            sum.0 += rate(counts.requests);
            sum.1 += counts;
        };
        error += rate(report.error);
        add(&mut total, report.total);
        for (caller, counts) in report.callers {
            add(sums.entry(caller).or_default(), counts);
        }
    }
    let share = |part: f64, whole: f64| {
        if whole > 0.0 {
            (part / whole).min(1.0)
        } else {
            0.0
        }
    };
    let row = |name: String, (rate, counts): (f64, CallerCounts)| api::CallerTraffic {
        name,
        rate,
        requests: counts.requests,
        refused: counts.refused,
        failed: counts.failed,
        open: counts.open,
        time_share: share(counts.seconds, total.1.seconds),
    };
    // A caller with a few slow or stalled requests must rank next to one that floods.
    let rank = |row: &api::CallerTraffic| {
        let of_open = share(
            row.open as f64,
            (total.1.open + total.1.requests / 10) as f64,
        );
        let load = share(row.rate, total.0).max(row.time_share).max(of_open);
        (
            by_errors.then_some(row.refused + row.failed),
            load.to_bits(),
        )
    };
    let rows = sums
        .into_iter()
        .map(|(caller, sum)| row(name_of(&call.principal, &caller), sum));
    let body = api::Callers {
        items: rows.k_largest_by_key(top, rank).collect(),
        total: row(String::new(), total),
        error,
        missing: reports.missing,
    };
    Ok(ok_at(shared.admin.live.load().revision, &body))
}

/// Returns this node's callers, with their open requests.
pub(crate) async fn of_this_node(
    shared: &Shared,
    by: By,
    filter: RouteFilter,
) -> Result<CallerReport, String> {
    let callers = &shared.admin.records.callers;
    if !callers.is_enabled() {
        return Err("it counts no callers; set `requests.memory` in its file".to_owned());
    }
    let mut report = callers.report(by, &filter, Instant::now());
    let query = OpenQuery {
        filter: TailFilter::of_routes(filter),
        requester: RequesterFilter::default(),
        limit: 0,
        by: Some(by),
    };
    let open = open_on_this_node(shared, query).await?.counts;
    report.add(open.total, open.callers);
    Ok(report)
}

/// Returns this node's oldest requests in progress.
pub(crate) async fn open_on_this_node(
    shared: &Shared,
    query: OpenQuery,
) -> Result<OpenReport, String> {
    let limit = query.limit;
    let report = shared
        .admin
        .endpoints
        .census(Question::Open(Box::new(query)))
        .await;
    let mut report = report
        .ok_or("it cannot list its open requests while it restarts")?
        .open;
    report
        .oldest
        .sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
    report.oldest.truncate(limit);
    Ok(report)
}

/// `GET /v1/open-requests`
pub(crate) async fn open(Admitted(shared, call): Admitted) -> Reply {
    let (filter, requester) = filters(&call)?;
    let limit = call
        .parameters
        .number("limit", OPEN_DEFAULT, PAGE_ITEMS_MAX)?;
    call.confirm(&shared).await?;
    let query = queries::OpenRequests(OpenQuery {
        filter,
        requester,
        limit,
        by: None,
    });
    let reports = shared.members.unshared(&query, &[]).await;
    let matches = reports
        .received
        .iter()
        .map(|(_, report)| report.counts.total.open)
        .sum();
    let all = reports.received.into_iter().flat_map(|(node, report)| {
        report
            .oldest
            .into_iter()
            .map(move |request| (node, request))
    });
    let client = &call.principal;
    let oldest = all.k_largest_by_key(limit, |(_, request)| request.seconds.to_bits());
    let items = oldest.map(|(node, request)| api::OpenRequest {
        node,
        duration: request.seconds,
        client: request.client.to_string(),
        consumer: known(
            client,
            Kind::Consumer,
            request.consumer.as_ref().map_or("", Name::as_str),
        ),
        method: request.method,
        host: request.host,
        path: request.path,
        route: request.route,
        endpoint: if request.endpoint.is_empty() || client.sees(&request.service) {
            request.endpoint
        } else {
            HIDDEN.to_owned()
        },
        service: known(client, Kind::Service, &request.service),
        waits_for: request.awaiting.as_str().to_owned(),
    });
    let body = api::OpenRequests {
        items: items.collect(),
        matches,
        missing: reports.missing,
    };
    Ok(ok_at(shared.admin.live.load().revision, &body))
}

/// `GET /v1/policies/{name}/report`
pub(crate) async fn of_policy(
    Admitted(shared, call): Admitted,
    Segments(text): Segments<String>,
) -> Reply {
    let client = &call.principal;
    client.check_name(Kind::Policy, &text)?;
    let table = table_of(&shared, &call, &shared.admin.cluster.state()).await?;
    let found = Name::in_effect(&text).ok().and_then(|name| {
        let revision = table.revision_of(&ResourceKey::new(Kind::Policy, name.clone()))?;
        Some((table.policy(&name)?, queries::Unrefused(name, revision)))
    });
    let (policy, query) = found.ok_or_else(|| {
        Problem::not_found(format!(
            "there is no valid Policy {text:?}; see `raftgate get policies`"
        ))
    })?;
    let reports = shared.members.unshared(&query, &[]).await;
    let all = || {
        reports
            .received
            .iter()
            .filter_map(|(_, report)| report.as_ref())
    };
    let sections = sections(&policy.spec).into_iter().map(|(name, summary)| {
        let is_report_only = policy.spec.report_only_sections().contains(&name);
        api::ReportedSection {
            name: name.to_owned(),
            summary,
            would_refuse: is_report_only
                .then(|| all().filter_map(|report| report.sections.get(name)).sum()),
        }
    });
    let mut sums = HashMap::<&CallerId, u64>::new();
    let sees_addresses = Right::Write.roles().contains(&client.role);
    for (caller, requests) in all().flat_map(|report| &report.callers) {
        if sees_addresses || matches!(caller, CallerId::Consumer(_)) {
            *sums.entry(caller).or_default() += requests;
        }
    }
    let largest = sums
        .into_iter()
        .k_largest_by_key(CALLERS_DEFAULT, |(caller, requests)| (*requests, *caller));
    let callers = largest.map(|(caller, requests)| api::UnrefusedCaller {
        kind: if matches!(caller, CallerId::Consumer(_)) {
            "consumer"
        } else {
            "address"
        }
        .to_owned(),
        name: name_of(client, caller),
        requests,
    });
    let body = api::PolicyReport {
        sections: sections.collect(),
        since: all().map(|report| report.since).min().map(time),
        callers: callers.collect(),
        error: all().map(|report| report.error).sum(),
        missing: reports.missing.clone(),
    };
    Ok(ok_at(table.revision, &body))
}

/// Returns the name with which the caller can be blocked.
fn name_of(client: &Principal, caller: &CallerId) -> String {
    match caller {
        CallerId::Address(IpAddr::V4(address)) => address.to_string(),
        CallerId::Address(IpAddr::V6(address)) => format!("{address}/64"),
        CallerId::Consumer(name) => known(client, Kind::Consumer, name.as_str()),
    }
}

/// Hides the name of another team's resource.
fn known(client: &Principal, kind: Kind, name: &str) -> String {
    let is_known = name.is_empty() || client.knows(kind, name);
    if is_known { name } else { HIDDEN }.to_owned()
}
