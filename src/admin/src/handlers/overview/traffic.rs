//! `GET /v1/traffic`: the sums of the members' rings, and the busiest routes and services.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use itertools::Itertools as _;
use raftgate_api as api;
use raftgate_controllers::members::Reports;
use raftgate_model::{Kind, Name, NodeId, ResourceKey, Timestamp};
use raftgate_observe::{BUCKET_BOUNDS, Counts, ErrorOrigins, Pair, Range, RouteFilter};
use raftgate_table::Snapshot;

use super::report::NodeReport;
use crate::Shared;
use crate::access::Principal;
use crate::protocol::call::{Admitted, Call};
use crate::protocol::problem::Problem;
use crate::protocol::query::PAGE_ITEMS_MAX;
use crate::protocol::render::{Reply, now, ok_at, time};
use crate::queries;

const TOP_DEFAULT: usize = 10;
/// The number of routes whose history is included.
const CHARTED_ROUTES_MAX: usize = 10;

/// The requests of one filter, by the Unix time of their slot.
type Series = BTreeMap<u64, Counts>;

/// `GET /v1/traffic?route=&service=&node=&range=&top=&order=`
pub(crate) async fn get(Admitted(shared, call): Admitted) -> Reply {
    let filter = route_filter(&call)?;
    let range = range(&call)?;
    let top = call.parameters.number("top", TOP_DEFAULT, PAGE_ITEMS_MAX)?;
    let by_errors = call.parameters.choice("order", "errors", "requests")?;
    let mut skipped = other_nodes(&shared, &call)?;

    let reports = shared.members.except(&queries::Status, &skipped).await;
    let ranking = Ranking {
        reports: &reports,
        filter: &filter,
        by_errors,
        top,
    };
    let routes = ranking.of(|pair| Some((pair.kind.as_str(), pair.route.as_str())));
    let services = ranking.of(|pair| Some(pair.service.as_str()).filter(|it| !it.is_empty()));
    let mut recent = Counts::default();
    let mut all_origins = ErrorOrigins::default();
    let mut by_route: HashMap<&str, ErrorOrigins> = HashMap::new();
    let mut by_service = by_route.clone();
    for (_, report) in &reports.received {
        recent += &recent_counts(report, &filter);
        all_origins += origins(report, &filter);
        for (route, service, origins) in report
            .origins
            .iter()
            .filter(|(route, service, _)| filter.matches(route, service))
        {
            *by_route.entry(route).or_default() += *origins;
            *by_service.entry(service).or_default() += *origins;
        }
    }

    let charted = routes.iter().take(CHARTED_ROUTES_MAX);
    let charted = charted.map(|((_, name), _)| RouteFilter {
        route: Some((*name).to_owned()),
        ..filter.clone()
    });
    let query = queries::Series([filter.clone()].into_iter().chain(charted).collect(), range);
    // A silent member must not delay the response twice.
    skipped.extend(reports.missing.iter().map(|node| node.id));
    let histories = shared.members.except(&query, &skipped).await;
    let mut series = sum_series(histories.received).into_iter();
    let slots = series.next().unwrap_or_default();

    let table = shared.admin.live.load();
    let routes = routes.into_iter().map(|((kind, name), counts)| {
        let history = series.next().into_iter().flat_map(Series::into_values);
        let (r#match, rules) = first_match(&table, kind, name).unwrap_or_default();
        api::RouteTraffic {
            kind: kind.to_owned(),
            name: name.to_owned(),
            r#match,
            rules,
            recent: figures_with(&counts, by_route.get(name).copied().unwrap_or_default()),
            rates: history.map(|counts| counts.rate()).collect(),
        }
    });
    let services = services.iter().map(|(name, counts)| api::ServiceTraffic {
        name: (*name).to_owned(),
        recent: figures_with(counts, by_service.get(name).copied().unwrap_or_default()),
    });
    let to = now();
    let body = api::Traffic {
        from: slot_time(range.starts(to.0 / 1000).next().unwrap_or_default()),
        to: time(to),
        step: range.step(),
        bucket_bounds: BUCKET_BOUNDS.into(),
        recent: figures_with(&recent, all_origins),
        slots: slots.into_iter().map(slot).collect(),
        routes: routes.collect(),
        services: services.collect(),
        missing: [reports.missing.clone(), histories.missing].concat(),
    };
    Ok(ok_at(table.revision, &body))
}

/// Returns the filter for all requests that a client may see.
pub(super) fn visible_routes(client: &Principal) -> RouteFilter {
    RouteFilter {
        prefixes: client.scope.as_ref().map(|scope| scope.prefixes.clone()),
        ..RouteFilter::default()
    }
}

/// Reads the parameters `route` and `service`.
pub(super) fn route_filter(call: &Call) -> Result<RouteFilter, Problem> {
    let name = |parameter: &str| {
        let name = call.parameters.get(parameter).map(Name::in_effect);
        let name = name.transpose().map_err(|error| {
            Problem::malformed(format!("query parameter {parameter:?}: {error}"))
        })?;
        Ok::<_, Problem>(name.map(|name| name.to_string()))
    };
    let route = name("route")?;
    if let Some(route) = &route {
        call.principal.check_name(Kind::Route, route)?;
    }
    Ok(RouteFilter {
        route,
        service: name("service")?,
        ..visible_routes(&call.principal)
    })
}

fn range(call: &Call) -> Result<Range, Problem> {
    match call.parameters.get("range") {
        None | Some("5m") => Ok(Range::FiveMinutes),
        Some("1h") => Ok(Range::Hour),
        Some("24h") => Ok(Range::Day),
        Some(other) => Err(Problem::malformed(format!(
            "query parameter \"range\" must be 5m, 1h or 24h, not {other:?}"
        ))),
    }
}

/// Returns the members that the parameter `node` excludes.
pub(super) fn other_nodes(shared: &Shared, call: &Call) -> Result<Vec<NodeId>, Problem> {
    if call.parameters.get("node").is_none() {
        return Ok(Vec::new());
    }
    let id = call.parameters.number("node", 1, usize::MAX)? as NodeId;
    let members = shared.admin.cluster.status().members.into_iter();
    let (chosen, others): (Vec<_>, _) = members.map(|it| it.id).partition(|it| *it == id);
    match chosen.is_empty() {
        true => Err(Problem::not_found(format!("node {id} is not a member"))),
        false => Ok(others),
    }
}

/// Returns a node's recent requests that match `filter`.
pub(super) fn recent_counts(report: &NodeReport, filter: &RouteFilter) -> Counts {
    if filter.is_all() {
        return report.traffic.all.clone();
    }
    let mut sum = Counts::default();
    for recent in &report.traffic.pairs {
        if filter.matches(&recent.pair.route, &recent.pair.service) {
            sum += &recent.counts;
        }
    }
    sum
}

/// Returns the origins of a node's recent 4xx and 5xx responses that match `filter`.
pub(super) fn origins(report: &NodeReport, filter: &RouteFilter) -> ErrorOrigins {
    let mut sum = ErrorOrigins::default();
    let matching = report
        .origins
        .iter()
        .filter(|(route, service, _)| filter.matches(route, service));
    matching.for_each(|(_, _, origins)| sum += *origins);
    sum
}

pub(super) fn figures_with(counts: &Counts, origins: ErrorOrigins) -> api::Figures {
    // The origins are kept a little longer than the counts.
    let [client_errors, errors] = origins.parts_of_gateway();
    api::Figures {
        client_error_share: counts.client_error_share(),
        client_errors_of_gateway: client_errors.filter(|_| counts.client_error_share() > 0.0),
        errors_of_gateway: errors.filter(|_| counts.errors() > 0),
        rate: counts.rate(),
        error_share: counts.error_share(),
        p50: counts.durations.quantile(0.5),
        p99: counts.durations.quantile(0.99),
    }
}

/// The order and number of the routes and services in a response.
struct Ranking<'a> {
    reports: &'a Reports<NodeReport>,
    filter: &'a RouteFilter,
    by_errors: bool,
    top: usize,
}

impl<'a> Ranking<'a> {
    /// Sums the recent requests by `key`, and returns the first sums.
    fn of<K: Ord>(&self, key: impl Fn(&'a Pair) -> Option<K>) -> Vec<(K, Counts)> {
        let mut sums: BTreeMap<K, Counts> = BTreeMap::new();
        let reports = self.reports.received.iter();
        for recent in reports.flat_map(|(_, report)| &report.traffic.pairs) {
            if self
                .filter
                .matches(&recent.pair.route, &recent.pair.service)
                && let Some(key) = key(&recent.pair)
            {
                *sums.entry(key).or_default() += &recent.counts;
            }
        }
        let rank = |counts: &Counts| (self.by_errors.then(|| counts.errors()), counts.requests());
        let ranked = sums.into_iter().sorted_by_key(|(_, it)| Reverse(rank(it)));
        ranked.take(self.top).collect()
    }
}

/// The slots of each filter on one node.
type NodeSeries = Vec<Vec<(u64, Counts)>>;

fn sum_series(nodes: Vec<(NodeId, NodeSeries)>) -> Vec<Series> {
    let mut sums = Vec::new();
    for (_, all_series) in nodes {
        sums.resize_with(all_series.len().max(sums.len()), Series::new);
        for (sum, series) in sums.iter_mut().zip(all_series) {
            for (at, counts) in series {
                *sum.entry(at).or_default() += &counts;
            }
        }
    }
    sums
}

fn slot((at, counts): (u64, Counts)) -> api::TrafficSlot {
    api::TrafficSlot {
        at: slot_time(at),
        seconds: counts.millis as f64 / 1000.0,
        statuses: counts.statuses.into(),
        buckets: counts.all_buckets().into(),
        figures: figures_with(&counts, ErrorOrigins::default()),
    }
}

fn slot_time(seconds: u64) -> String {
    time(Timestamp(seconds.saturating_mul(1000)))
}

/// Returns a route's first host and path, and the number of its rules.
fn first_match(table: &Snapshot, kind: &str, name: &str) -> Option<(String, usize)> {
    let key = ResourceKey::new(kind.parse().ok()?, Name::in_effect(name).ok()?);
    if key.kind.is_stream_route() {
        let (_, rule) = table.stream_routes().find(|(other, _)| **other == key)?;
        let place = rule
            .hostnames()
            .next()
            .or(rule.listeners().first().map(|name| &**name));
        return Some((
            format!(
                "{} {}",
                kind.trim_end_matches("Route"),
                place.unwrap_or("*")
            ),
            1,
        ));
    }
    let rules = table.rules_of(&key)?;
    let rule = rules.first()?;
    let host = rule.hostnames().next().unwrap_or_default();
    Some((
        format!("{host}{}", rule.rule.matches.first()?.path.value),
        rules.len(),
    ))
}
