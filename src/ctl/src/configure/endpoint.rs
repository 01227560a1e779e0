//! The `endpoint` commands, which list a service's endpoints and manage registrations through the
//! same API that services use.

use raftgate_api::{
    Endpoint, EndpointHealth, Registration, RegistrationResult, RegistrationStatus,
    ServiceEndpoints,
};
use raftgate_model::kinds::columns::joined;
use reqwest::Method;

use crate::arguments::EndpointCommand;
use crate::client::Client;
use crate::configure::apply::check_live;
use crate::configure::stored::{find_at, segment};
use crate::output::print::{BAD, GOOD, WARN, or_dash, out, styled, table, warning};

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
            print_live(&response, *wait)?;
        }
        EndpointCommand::Delete { service, id, wait } => {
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
            print_live(&response, *wait)?;
        }
        EndpointCommand::List { service } => {
            if !print_endpoints(client, service).await? {
                anyhow::bail!("the node does not serve a service named {service:?}");
            }
        }
    }
    Ok(())
}

fn print_live(response: &RegistrationResult, has_waited: bool) -> anyhow::Result<()> {
    if let Some(text) = &response.warning {
        warning(text);
    }
    if has_waited {
        return check_live(response.live, response.members.as_deref(), "the change");
    }
    if response.live == Some(false) {
        warning("the node that responded does not serve this change yet");
    }
    Ok(())
}

/// Prints the node's view of a service's endpoints. Returns false if the node does not serve the
/// service yet or is too old to list endpoints.
pub(crate) async fn print_endpoints(client: &Client, name: &str) -> anyhow::Result<bool> {
    let path = format!("/v1/services/{}/endpoints", segment(name));
    let Some(service) = find_at::<ServiceEndpoints>(client, &path).await? else {
        return Ok(false);
    };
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
        return Ok(true);
    }
    out(format!(
        "\nEndpoints as node {} sees them:",
        service.node_id
    ));
    let rows: Vec<_> = service.endpoints.iter().map(row).collect();
    table(
        &["ENDPOINT", "SOURCE", "WEIGHT", "HEALTH", "SINCE", "REASON"],
        &rows,
    );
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

fn row(endpoint: &Endpoint) -> Vec<String> {
    let health = &endpoint.health;
    let condition = match &health.exclusion {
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
        // Older nodes omit the origin.
        "" | "Spec" => "spec".to_owned(),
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
