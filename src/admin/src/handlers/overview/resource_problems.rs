//! Finds the problems of routes, services and registries.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools as _;
use raftgate_checks::judge::harm::Harm;
use raftgate_checks::{Cause, Fact, Finding, codes};
use raftgate_controllers::members::Reports;
use raftgate_model::schema::walk::references_in;
use raftgate_model::trial::{Ended, Running, TrialId};
use raftgate_model::{Kind, Name, NodeId, ResourceKey, Revision, State, Stored as _, Timestamp};
use raftgate_observe::{Counts, ErrorOrigins, FAILING_SHARE, Range};
use raftgate_table::Snapshot;

use super::report::{Exclusions, NodeReport, endpoint_count};
use crate::Shared;
use crate::access::Principal;
use crate::protocol::render::node_list;
use crate::protocol::render::{now, time};

/// The number of 5xx responses below which a route does not count as failing.
const ERRORS_MIN: u64 = 5;
/// The number of a service's failing endpoints that its alert shows.
const ADDRESSES_MAX: usize = 5;
/// The number of a registry's problems that its alert shows.
const REGISTRY_PROBLEMS_MAX: usize = 5;

/// The recent requests of a route on all nodes.
#[derive(Default)]
struct RouteTotal {
    counts: Counts,
    failing_since: Option<u64>,
    failing_nodes: BTreeSet<NodeId>,
    /// The services that the failed requests were meant for.
    services: BTreeSet<String>,
    /// The latest revision in which a request may have failed.
    failed_revision: Revision,
    /// The Unix time of the latest sample with only successful requests.
    succeeded_at: u64,
}

/// Returns the routes with too many 5xx responses, worst first.
pub(super) fn of_routes(
    reports: &Reports<NodeReport>,
    harms: &[Harm],
    state: &State,
    client: &Principal,
) -> Vec<Finding> {
    let mut routes: BTreeMap<(&str, &str), RouteTotal> = BTreeMap::new();
    for (id, report) in &reports.received {
        for recent in &report.traffic.pairs {
            let key = (recent.pair.kind.as_str(), recent.pair.route.as_str());
            let total = routes.entry(key).or_default();
            total.counts += &recent.counts;
            total.succeeded_at = total.succeeded_at.max(recent.succeeded_at);
            if recent.counts.errors() > 0 {
                // A member keeps a limited number of error groups, so it may not know the revision.
                let revision = report.failed_revisions.get(key.1).copied();
                total.failed_revision = total
                    .failed_revision
                    .max(revision.unwrap_or(Revision(u64::MAX)));
            }
            if recent.counts.error_share() > FAILING_SHARE {
                total.failing_nodes.insert(*id);
                total
                    .services
                    .extend(Some(recent.pair.service.clone()).filter(|name| !name.is_empty()));
                let starts = total.failing_since.into_iter().chain(recent.failing_since);
                total.failing_since = starts.min();
            }
        }
    }
    let mut origins: BTreeMap<&str, ErrorOrigins> = BTreeMap::new();
    for (route, _, own) in reports
        .received
        .iter()
        .flat_map(|(_, report)| &report.origins)
    {
        *origins.entry(route).or_default() += *own;
    }
    let failing = routes.into_iter().filter(|((_, name), total)| {
        // A service that sheds load does what it was configured to do, and has its own notice.
        let unintended = origins.get(name).map_or(1.0, |all| {
            1.0 - all.shed as f64 / (all.gateway[1] + all.backend[1]).max(1) as f64
        });
        total.counts.errors() as f64 * unintended >= ERRORS_MIN as f64
            && total.counts.error_share() * unintended > FAILING_SHARE
    });
    let worst_first = failing.sorted_by_key(|(_, total)| std::cmp::Reverse(total.counts.errors()));
    let alerts = worst_first.filter_map(|((kind, name), total)| {
        let key = ResourceKey::new(kind.parse().ok()?, Name::in_effect(name).ok()?);
        let exists = name.contains(':') || state.get(&key).is_some();
        exists.then(|| failing_route(&key, total, harms, reports.received.len(), state, client))
    });
    alerts.collect()
}

/// Returns the failing endpoints of the services to which no `known` finding points.
pub(super) fn of_avoided(reports: &Reports<NodeReport>, known: &[Finding]) -> Vec<Finding> {
    let all = BTreeSet::from_iter(
        reports
            .received
            .iter()
            .flat_map(|(_, report)| &report.failing),
    );
    // The failures before a repair are as outdated as the figures of the route that had them.
    let recovering = known.iter().filter(|finding| finding.recovering);
    let recovering = Vec::from_iter(
        recovering.filter_map(|finding| finding.resource.as_deref()?.split_once('/')),
    );
    let pairs = reports
        .received
        .iter()
        .flat_map(|(_, report)| &report.traffic.pairs)
        .map(|recent| &recent.pair);
    let repaired =
        pairs.filter(|pair| recovering.contains(&(pair.kind.as_str(), pair.route.as_str())));
    let repaired = BTreeSet::from_iter(repaired.map(|pair| pair.service.as_str()));
    let current = all
        .into_iter()
        .filter(|(service, _)| !repaired.contains(service.as_str()));
    let by_service = current.chunk_by(|(service, _)| service);
    let findings = by_service.into_iter().filter_map(|(service, endpoints)| {
        let cause = Cause::Service(service.to_string());
        let addresses = endpoints
            .map(|(_, address)| address)
            .take(ADDRESSES_MAX)
            .join(", ");
        let is_new = known.iter().all(|finding| !finding.causes.contains(&cause));
        is_new
            .then(|| codes::endpoint_failing((Kind::Service, service), addresses).caused_by(cause))
    });
    findings.collect()
}

fn failing_route(
    key: &ResourceKey,
    total: RouteTotal,
    harms: &[Harm],
    node_count: usize,
    state: &State,
    client: &Principal,
) -> Finding {
    let since = (total.failing_since).map(|seconds| Timestamp(seconds.saturating_mul(1000)));
    let trial = since.and_then(|since| trial_at(state, key, since));
    // The judge of revisions does not see a trial's requests, so those never revive an ended harm.
    let cause = harms
        .iter()
        .filter(|harm| harm.explains(key.name.as_str(), since, total.failed_revision, state))
        .filter(|harm| !harm.is_over || trial.is_none())
        .min_by_key(|harm| (harm.is_over, !harm.is_blamed));
    let of_endpoints = cause.and_then(|harm| crate::judge::report::other_cause(harm, client));
    let cause = cause.filter(|harm| harm.is_blamed);
    let stored = related(state, key)
        .into_iter()
        .filter_map(|it| state.get(&it).map(|it| (it.revision, it.updated_at)));
    let repair = stored.max().filter(|(latest, at)| {
        *latest > total.failed_revision && total.succeeded_at >= at.0 / 1000
    });
    let succeeds = total.succeeded_at + 2 * Range::FiveMinutes.step() >= now().0 / 1000;
    let recovery = repair
        .map(|(latest, _)| format!("No request has failed since revision {latest}."))
        .or_else(|| {
            let ended = cause.filter(|harm| {
                harm.is_over && succeeds && total.failed_revision <= harm.revision
            })?;
            Some(format!(
                "The harm of revision {} has ended.",
                ended.revision
            ))
        });
    if let Some(reason) = recovery {
        return Finding {
            recovering: true,
            ..codes::route_recovering(key, reason)
        };
    }
    let percent = format!("{:.1}", total.counts.error_share() * 100.0);
    let current = cause.filter(|harm| !harm.is_over);
    let nodes: Vec<NodeId> = total.failing_nodes.into_iter().collect();
    let (revision, advice) = current
        .map(|harm| crate::judge::report::advice(harm, state, client))
        .unwrap_or_default();
    let mut detail = match (cause, trial) {
        (Some(harm), _) => {
            let visible = harm
                .causes
                .iter()
                .filter(|changed| client.sees(changed.name.as_str()));
            let began = match visible.max_by_key(|changed| *changed == key) {
                Some(changed) => describe_cause(state, harm.revision, changed, key),
                None => format!("Began after revision {}.", harm.revision),
            };
            format!("{began} {advice}").trim_end().to_owned()
        }
        (None, Some(id)) => format!("Began during trial {id}, which has changed no resource."),
        (None, None) => of_endpoints.map_or(
            "No revision is known to have caused this.".to_owned(),
            |change| format!("Began after {change}."),
        ),
    };
    if nodes.len() < node_count {
        detail = format!("{detail} Seen on {}.", node_list(&nodes));
    }

    let causes = total
        .services
        .into_iter()
        .map(Cause::Service)
        .chain(current.map(|harm| Cause::Revision(harm.revision)));
    Finding {
        since: since.map(time),
        revision,
        causes: causes.collect(),
        ..codes::route_failing(key, percent, detail).on(nodes)
    }
}

fn describe_cause(
    state: &State,
    revision: Revision,
    changed: &ResourceKey,
    route: &ResourceKey,
) -> String {
    let name = match changed == route {
        true => "it".to_owned(),
        false => format!("{} {}", changed.kind, changed.name),
    };
    let began = format!("Began after revision {revision}");
    match state.get(changed).map(|stored| stored.revision) {
        None => format!("{began}; {name} is deleted."),
        Some(latest) if latest == revision => format!("{began} changed {name}."),
        Some(latest) => format!("{began} changed {name}. Revision {latest} has changed it again."),
    }
}

/// Returns a route, the resources that it uses, and those that they use.
fn related(state: &State, route: &ResourceKey) -> BTreeSet<ResourceKey> {
    let used = |key: &ResourceKey| {
        let stored = state.get(key).into_iter();
        stored.flat_map(|it| references_in(it.key.kind, &it.spec).map(|found| found.target))
    };
    let mut related: BTreeSet<ResourceKey> = used(route).collect();
    related.extend(related.iter().flat_map(used).collect_vec());
    related.insert(route.clone());
    related
}

/// Returns a trial of a route, or of a resource that it uses, that ran in the slot that starts at
/// `since`, and was not promoted.
fn trial_at(state: &State, route: &ResourceKey, since: Timestamp) -> Option<TrialId> {
    let related = related(state, route);
    let latest = since.plus_millis(Range::FiveMinutes.step() * 1000);
    let running = Running::all(state.status()).map(|(_, running)| running.record);
    let aborted = Ended::all(state.status())
        .filter(|(_, ended)| ended.ended_at >= since && ended.revision.is_none());
    let mut all = running.chain(aborted.map(|(_, ended)| ended.record));
    let record = all.find(|record| {
        record.started_at <= latest && record.changes.iter().any(|(key, _)| related.contains(key))
    })?;
    Some(record.id)
}

/// Returns one problem for each service with excluded endpoints.
pub(super) fn of_services(
    shared: &Shared,
    reports: &Reports<NodeReport>,
    table: &Snapshot,
) -> Vec<Finding> {
    let services = super::report::exclusions(reports).into_iter();
    let alerts = services.filter_map(|(name, endpoints)| {
        let service = table.service(&Name::in_effect(name).ok()?)?;
        let total = endpoint_count(shared, service);
        degraded_service(name, &endpoints, total, reports)
    });
    alerts.collect()
}

fn degraded_service(
    name: &str,
    endpoints: &Exclusions<'_>,
    total: usize,
    reports: &Reports<NodeReport>,
) -> Option<Finding> {
    let (endpoint, views) = endpoints.iter().rev().max_by_key(|(_, it)| it.len())?;
    let (_, first) = views.iter().min_by_key(|(_, view)| &view.since)?;
    let nodes: Vec<NodeId> = views.iter().map(|(id, _)| *id).collect();
    let is_everywhere = |count| count == reports.received.len() + reports.missing.len();
    let lost = endpoints.values().filter(|it| is_everywhere(it.len()));
    let excluded_by_node = endpoints.values().flatten().counts_by(|(id, _)| *id);
    let without_any = excluded_by_node.into_iter().filter(|(_, it)| *it >= total);
    let without_any = without_any.map(|(id, _)| id).sorted().collect_vec();

    let place = match is_everywhere(nodes.len()) {
        true => "all nodes".to_owned(),
        false => node_list(&nodes),
    };
    let more = match endpoints.len() - 1 {
        0 => String::new(),
        more => format!(" Other excluded endpoints: {more}."),
    };
    let reason = first.reason.trim_start_matches(&format!("{endpoint}: "));
    let detail = format!(
        "{endpoint} is {} on {place}: {reason}.{more}",
        first.exclusion
    );
    let service = (Kind::Service, name);
    let finding = match (without_any.len(), lost.count()) {
        (0, 0) => codes::endpoint_down_on_nodes(service, node_list(&nodes), detail),
        (0, lost) => codes::endpoints_down(service, total.saturating_sub(lost), total, detail),
        (count, _) if is_everywhere(count) => codes::service_down(service, total, detail),
        _ => codes::service_down_on_nodes(service, node_list(&without_any), detail),
    };
    Some(Finding {
        since: Some(first.since.clone()),
        ..finding.on(nodes).caused_by(Cause::Service(name.to_owned()))
    })
}

/// Returns one problem for each registry whose queries fail.
pub(super) fn of_registries(shared: &Shared) -> impl Iterator<Item = Finding> {
    let registries = shared.admin.cluster.registries().into_iter();
    let registries = registries.flat_map(|(_, registries)| registries);
    registries.filter_map(|status| {
        let mut detail = status
            .problems
            .iter()
            .take(REGISTRY_PROBLEMS_MAX)
            .join("; ");
        if status.problems.len() > REGISTRY_PROBLEMS_MAX {
            detail += "; and more in `raftgate get discovery`";
        }

        (!status.problems.is_empty()).then(|| {
            codes::registry_failing((Kind::Discovery, &status.name), Fact::unscoped(detail))
        })
    })
}
