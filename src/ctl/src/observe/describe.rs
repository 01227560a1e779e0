//! The command `describe KIND NAME`, which shows the current state of a route, a service or a policy.

use anyhow::{anyhow, bail};
use itertools::Itertools as _;
use raftgate_api::{Endpoint, EndpointViews, RecentErrors, Resource, RoutePath, Status, Traffic};
use raftgate_model::Kind;

use super::status::print_problem;
use super::{
    FIGURE_HEADINGS, figure_cells, milliseconds, printable, warn_missing, with_parameters,
};
use crate::arguments::kind;
use crate::client::{CallError, Client};
use crate::configure::endpoint::{open_at, print_use};
use crate::configure::stored::segment;
use crate::output::print::{STRONG, or_dash, out, styled, table};

pub(crate) async fn run(client: &Client, typed: &str, name: &str) -> anyhow::Result<()> {
    let kind = kind(typed).map_err(|error| anyhow!("unknown kind {typed:?}: {error}"))?;
    let mut rules = Vec::new();
    let mut hosts = Vec::new();
    let (parameter, services) = match kind {
        Kind::Policy => return super::callers::describe_policy(client, name).await,
        Kind::Service => ("service", vec![name.to_owned()]),
        _ if kind.is_route() => {
            let path: RoutePath = client
                .get(&format!("/v1/{}/{}/path", kind.plural(), segment(name)))
                .await?;
            hosts = path.hostnames;
            rules.extend(path.rules.iter().map(|it| it.name.clone()));
            let backends = path
                .rules
                .into_iter()
                .flat_map(|it| it.backends)
                .filter(|it| it.exists);
            ("route", backends.map(|it| it.service).unique().collect())
        }
        _ if kind.is_stream_route() => {
            let route: Resource = client
                .get(&format!("/v1/{}/{}", kind.plural(), segment(name)))
                .await?;
            let backends = route.spec["rules"][0]["backendRefs"]
                .as_array()
                .into_iter()
                .flatten();
            let names =
                backends.filter_map(|backend| backend["name"].as_str().or(backend.as_str()));
            ("route", names.map(str::to_owned).unique().collect())
        }
        // The name is not repeated, because it could be a key.
        _ => bail!(
            "only routes, services and policies have a state to describe; run `raftgate get {typed} NAME -o yaml`"
        ),
    };
    let mut endpoints = Vec::new();
    let mut all_views = Vec::new();
    for service in &services {
        match client
            .get(&format!(
                "/v1/services/{}/endpoints?nodes=all",
                segment(service)
            ))
            .await
        {
            Err(CallError::Refused(problem))
                if matches!(problem.status, 403 | 404) && kind != Kind::Service => {}
            views => {
                let views = views?;
                endpoints.extend(endpoint_rows(service, &views));
                all_views.push(views);
            }
        }
    }
    let filtered = |path| with_parameters(path, &[(parameter, Some(name.to_owned()))]);
    let traffic: Traffic = client.get(&filtered("/v1/traffic")).await?;
    let errors: RecentErrors = client.get(&filtered("/v1/errors")).await?;
    let status: Status = client.get("/v1/status").await?;
    let resources = services.iter().map(|it| format!("{}/{it}", Kind::Service));
    let resources = resources.chain([format!("{kind}/{name}")]).collect_vec();
    out(styled(STRONG, format!("{kind} {name}")));
    status
        .problems
        .iter()
        .filter(|it| {
            it.resource
                .as_ref()
                .is_some_and(|it| resources.contains(it))
        })
        .for_each(print_problem);
    crate::configure::domain::print_hosts(client, &hosts).await?;
    section(
        &FIGURE_HEADINGS,
        [figure_cells(Some(&traffic.recent)).into()],
    );
    section(
        &[
            "SERVICE",
            "ENDPOINT",
            "STATE",
            "OPEN",
            "REQUESTS/S",
            "FAILURES",
            "LATENCY",
        ],
        endpoints,
    );
    section(
        &["SERVICE", "LIMIT", "OPEN", "WAITING", "TIME IN QUEUE"],
        all_views.iter().filter_map(queue_row),
    );
    all_views.iter().for_each(print_use);
    print_errors(&errors, &rules);
    warn_missing(&errors.missing);
    Ok(())
}

/// Prints a table after an empty line, unless it has no rows.
fn section(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    let rows = rows
        .into_iter()
        .map(|row| row.iter().map(|cell| printable(cell)).collect())
        .collect_vec();
    if !rows.is_empty() {
        out("");
        table(headings, &rows);
    }
}

/// Returns the sums of a service's queues on all nodes, and the longest of their recent waits.
fn queue_row(views: &EndpointViews) -> Option<Vec<String>> {
    let queues = || views.nodes.iter().flatten().filter_map(|view| view.queue);
    let wait = queues().map(|queue| queue.wait_seconds).reduce(f64::max)?;
    Some(vec![
        views.own.service.clone(),
        or_dash(
            queues()
                .filter_map(|queue| queue.limit)
                .max()
                .map(|limit| limit.to_string()),
        ),
        queues()
            .map(|queue| u64::from(queue.open))
            .sum::<u64>()
            .to_string(),
        queues()
            .map(|queue| u64::from(queue.waiting))
            .sum::<u64>()
            .to_string(),
        milliseconds(wait),
    ])
}

/// Returns one row for each endpoint, with the sums of all nodes.
fn endpoint_rows(service: &str, views: &EndpointViews) -> Vec<Vec<String>> {
    let all = views
        .nodes
        .iter()
        .flatten()
        .flat_map(|view| &view.endpoints);
    let groups = all
        .into_group_map_by(|it| (&it.health.address, &it.health.ip))
        .into_iter()
        .sorted_by_key(|(id, _)| *id);
    let row = |((address, ip), readings): ((&String, &Option<String>), Vec<&Endpoint>)| {
        let recent = || readings.iter().filter_map(|it| it.recent.as_ref());
        let rate: f64 = recent().map(|it| it.rate).sum();
        let failures: f64 = recent().map(|it| it.rate * it.failure_share).sum();
        let timed = recent().filter_map(|it| Some((it.rate, it.rate * it.latency?)));
        let latency = timed.reduce(|one, other| (one.0 + other.0, one.1 + other.1));
        let exclusions = readings
            .iter()
            .filter_map(|it| it.health.exclusion.as_ref())
            .collect_vec();
        let open = open_at(views, address);
        let is_unused = readings
            .iter()
            .all(|reading| reading.marked || reading.health.weight == 0);
        let state = match exclusions.first() {
            _ if is_unused
                && readings
                    .iter()
                    .any(|reading| reading.health.status == "Unready") =>
            {
                "not ready".to_owned()
            }
            _ if readings.iter().all(|reading| reading.marked) => "out of use".to_owned(),
            _ if is_unused => "draining".to_owned(),
            None => "in use".to_owned(),
            Some(first) if exclusions.len() == readings.len() => (*first).clone(),
            Some(first) => format!("{first} on {}", exclusions.len()),
        };
        vec![
            service.to_owned(),
            ip.as_ref()
                .map_or_else(|| address.clone(), |ip| format!("{address} ({ip})")),
            state,
            open,
            format!("{rate:.1}"),
            or_dash((rate > 0.0).then(|| format!("{:.1}%", 100.0 * failures / rate))),
            or_dash(latency.map(|(weight, sum)| milliseconds(sum / weight))),
        ]
    };
    groups.map(row).collect()
}

/// Prints the errors. `rules` has the names of the route's rules, if there is one route.
fn print_errors(errors: &RecentErrors, rules: &[Option<String>]) {
    let rule = |index: u32| {
        rules
            .get(index as usize)
            .cloned()
            .flatten()
            .unwrap_or_else(|| index.to_string())
    };
    let cell = |text: &str| or_dash(Some(text).filter(|it| !it.is_empty()));
    let groups = errors.groups.iter().map(|it| {
        vec![
            it.status.to_string(),
            it.count.to_string(),
            it.source.clone(),
            cell(&it.route),
            or_dash(it.rule.map(rule)),
            cell(&it.service),
            it.reason.clone(),
        ]
    });
    section(
        &[
            "STATUS", "COUNT", "FROM", "ROUTE", "RULE", "SERVICE", "REASON",
        ],
        groups,
    );
    let requests = errors.requests.iter().map(|it| {
        vec![
            cell(it.at.get(11..19).unwrap_or_default()),
            it.status.to_string(),
            milliseconds(it.duration),
            cell(&it.endpoint),
            or_dash(it.request.as_ref()),
        ]
    });
    section(
        &["FAILED", "STATUS", "DURATION", "ENDPOINT", "REQUEST"],
        requests,
    );
}
