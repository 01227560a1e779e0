//! The `endpoint` commands, which list a service's endpoints and manage registrations through the
//! same API that services use.

use raftgate_api::{
    Endpoint, EndpointHealth, EndpointViews, Mark, Open, Registration, RegistrationResult,
    RegistrationStatus, ServiceDrains,
};
use raftgate_model::drain::DEPLOY;
use raftgate_model::kinds::columns::joined;
use reqwest::Method;

use crate::arguments::EndpointCommand;
use crate::client::{CallError, Client};
use crate::configure::stored::{find_at, segment};
use crate::deploy::all_views;
use crate::deploy::drain::{GRACE, listed, of_service, print_drained, state_line, until_drained};
use crate::deploy::marks;
use crate::observe::printable;
use crate::output::confirmation;
use crate::output::print::{BAD, GOOD, WARN, or_dash, out, styled, table, warning};
use anyhow::Context as _;
use itertools::Itertools as _;

/// Runs a command under `endpoint`.
pub(crate) async fn run(client: &Client, command: &EndpointCommand) -> anyhow::Result<()> {
    let path = |service: &str, id: &str, wait: bool| {
        format!(
            "/v1/services/{}/endpoints/{}{}",
            segment(service),
            segment(id),
            if wait { "?wait=live" } else { "" }
        )
    };
    match command {
        EndpointCommand::Set {
            service,
            id,
            address,
            ttl,
            weight,
            drain,
            wait,
            without_node,
        } => {
            let status = if *drain {
                RegistrationStatus::Draining
            } else {
                RegistrationStatus::Ready
            };
            let registration = Registration {
                address: address.clone(),
                ttl: Some(ttl.clone()),
                weight: Some(*weight),
                status: Some(status),
            };
            let response: RegistrationResult = client
                .change(Method::PUT, &path(service, id, *wait), &registration)
                .await?;
            let outcome = match (response.changed, *drain) {
                (true, true) => "registered as draining",
                (true, false) => "registered",
                (false, _) => "renewed",
            };
            out(format!(
                "endpoint {id} of {service} {}; it expires after {ttl} unless it is renewed",
                styled(GOOD, outcome)
            ));
            if response.confirmed == Some(false) {
                warning(
                    "no leader has acknowledged this node's renewals for half of the TTL; also \
                     renew through another node",
                );
            }
            print_live(&response, *wait, without_node)?;
        }
        EndpointCommand::Delete {
            service,
            id,
            wait,
            drain,
            closing,
        } => {
            closing.check(*drain, *wait).map_err(anyhow::Error::msg)?;
            let address = if *drain {
                registered_address(client, service, id).await?
            } else {
                None
            };
            let response: RegistrationResult = client.remove(&path(service, id, *wait)).await?;
            let outcome = if response.changed {
                "removed"
            } else {
                "was not registered"
            };
            out(format!(
                "endpoint {id} of {service} {}",
                styled(GOOD, outcome)
            ));
            print_live(&response, *wait, &closing.without_node)?;
            if *drain {
                let address = address.context("its address is unknown, so nothing was drained")?;
                print_drained(
                    &until_drained(client, of_service(service, [&address]), closing, GRACE).await?,
                );
            }
        }
        EndpointCommand::Drain {
            service,
            address,
            duration,
            closing,
        } => {
            marks::drain(client, service, address.as_ref(), duration, closing).await?;
        }
        EndpointCommand::Resume { service, address } => {
            marks::resume(client, service, address.as_ref()).await?
        }
        EndpointCommand::List { service } => {
            if !print_endpoints(client, service).await? {
                anyhow::bail!("the node does not serve a service named {service:?}");
            }
        }
    }
    Ok(())
}

/// Returns the address of a registration, which may have been made through another node.
async fn registered_address(
    client: &Client,
    service: &str,
    id: &str,
) -> anyhow::Result<Option<String>> {
    let mut endpoints = all_views(client, service)
        .await?
        .into_iter()
        .flat_map(|view| view.endpoints);
    let own = endpoints.find(|endpoint| endpoint.ids.iter().flatten().any(|own| own == id));
    Ok(own.map(|endpoint| endpoint.health.address))
}

fn print_live(
    response: &RegistrationResult,
    has_waited: bool,
    skipped: &[u64],
) -> anyhow::Result<()> {
    if let Some(text) = &response.warning {
        warning(text);
    }
    if has_waited {
        let members = response.members.as_deref().unwrap_or_default();
        return confirmation::print_live(members, skipped, "the change");
    }
    if response.live == Some(false) {
        warning("the node that responded does not serve this change yet");
    }
    Ok(())
}

/// Prints the node's view of a service's endpoints. Returns false if the node does not serve the
/// service yet.
pub(crate) async fn print_endpoints(client: &Client, name: &str) -> anyhow::Result<bool> {
    let path = format!("/v1/services/{}/endpoints?nodes=all", segment(name));
    let Some(views) = find_at::<EndpointViews>(client, &path).await? else {
        return Ok(false);
    };
    let service = &views.own;
    if service.endpoints.is_empty() {
        out(service.files.as_deref().unwrap_or("no endpoints"));
    }
    if let Some(problem) = &service.discovery_problem {
        out(format!(
            "{} {problem}",
            styled(WARN, "No endpoints from the registry:")
        ));
    }
    if service.endpoints.is_empty() {
        print_use(&views);
        print_drains(client, &views).await?;
        return Ok(true);
    }
    out(format!(
        "\nEndpoints as node {} sees them:",
        service.node_id
    ));
    let rows: Vec<_> = service
        .endpoints
        .iter()
        .map(|endpoint| row(endpoint, &views))
        .collect();
    table(
        &[
            "ENDPOINT", "SOURCE", "WEIGHT", "HEALTH", "OPEN", "SINCE", "REASON",
        ],
        &rows,
    );
    print_use(&views);
    print_drains(client, &views).await?;
    if service.panic {
        out(styled(
            WARN,
            "Too few endpoints are healthy (panicPercent), so unhealthy ones also receive requests",
        ));
    }
    if let Some(until) = &service.breaker_open_until {
        out(format!(
            "{} until {until}: too many requests failed",
            styled(BAD, "The breaker is open")
        ));
    }
    Ok(true)
}

/// Prints whether the marked endpoints are drained. A node of version 0.7.0 and a token for registrations cannot
/// tell.
async fn print_drains(client: &Client, views: &EndpointViews) -> anyhow::Result<()> {
    if views.own.marks.iter().all(|mark| mark.target == DEPLOY) {
        return Ok(());
    }
    let path = format!("/v1/services/{}/drains", segment(&views.own.service));
    match client.get::<ServiceDrains>(&path).await {
        Ok(drains) => drains.endpoints.iter().map(state_line).for_each(out),
        Err(CallError::Refused(problem)) if matches!(problem.status, 403 | 404) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Returns what all nodes have open at an address.
pub(crate) fn open_at(views: &EndpointViews, address: &str) -> String {
    let counts = views
        .nodes
        .iter()
        .flatten()
        .filter_map(|view| view.open.as_ref()?.get(address));
    let sum = counts.fold(Open::default(), |sum, open| {
        sum.combined(*open, u64::saturating_add)
    });
    or_dash(Some(listed(sum)).filter(|list| !list.is_empty()))
}

/// Prints the marks, the waiting requests, the former endpoints that are still used, and the nodes without counts.
pub(crate) fn print_use(views: &EndpointViews) {
    let nodes = || views.nodes.iter().flatten();
    for Mark {
        target,
        actor,
        until,
        ..
    } in &views.own.marks
    {
        out(printable(&match &**target {
            DEPLOY => format!("{actor} is deploying this service"),
            target => format!(
                "{actor} has taken {} out of use until {until}",
                marks::described(target)
            ),
        }));
    }
    let waiting: u64 = nodes().map(|view| view.waiting).sum();
    if waiting > 0 {
        out(format!("requests that wait for an endpoint: {waiting}"));
    }
    let is_listed = |address: &&String| {
        views
            .own
            .endpoints
            .iter()
            .any(|own| own.health.address == **address)
    };
    for former in nodes()
        .flat_map(|view| view.open.iter().flat_map(|open| open.keys()))
        .unique()
        .filter(|address| !is_listed(address))
    {
        out(format!(
            "the former endpoint {former} still has {} open",
            open_at(views, former)
        ));
    }
    let uncounted = nodes()
        .filter(|view| view.open.is_none())
        .map(|view| view.node_id);
    let uncounted = uncounted
        .chain(views.missing.iter().flatten().map(|node| node.id))
        .sorted()
        .join(", ");
    if !uncounted.is_empty() {
        warning(&format!(
            "the open requests of these nodes are not counted: {uncounted}"
        ));
    }
}

fn row(endpoint: &Endpoint, views: &EndpointViews) -> Vec<String> {
    let health = &endpoint.health;
    let condition = match &health.exclusion {
        _ if endpoint.marked => "marked",
        Some(exclusion) => exclusion,
        None if health.weight > 0 => "ok",
        None if health.status == "Unready" => "not ready",
        None => "draining",
    };
    let source = match health.origin.as_str() {
        "Registered" => format!(
            "registered as {}",
            joined(endpoint.ids.as_deref().unwrap_or_default())
        ),
        "Spec" => "spec".to_owned(),
        registry if endpoint.reserve => format!("registry {registry} (held) as a reserve"),
        registry if endpoint.held => format!("registry {registry} (held)"),
        registry => format!("registry {registry}"),
    };
    let until = health
        .until
        .as_ref()
        .map(|until| format!(" (until {until})"));
    vec![
        endpoint_name(health),
        source,
        health.weight.to_string(),
        condition.to_owned(),
        open_at(views, &health.address),
        or_dash(health.since.as_ref()),
        or_dash(health.reason.as_ref()) + &until.unwrap_or_default(),
    ]
}

/// Formats an endpoint's configured address. If the address is a hostname, appends the resolved IP
/// address.
pub(crate) fn endpoint_name(endpoint: &EndpointHealth) -> String {
    match &endpoint.ip {
        Some(ip) => format!("{} ({ip})", endpoint.address),
        None => endpoint.address.clone(),
    }
}
