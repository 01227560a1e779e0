//! The `endpoint` commands, which manage registrations through the same API that services use.

use reqwest::Method;
use serde_json::{Value, json};

use super::apply::check_live;
use super::arguments::EndpointCommand;
use super::client::Client;
use super::print::{GOOD, out, styled, warning};
use super::show::print_endpoints;
use super::stored::segment;

/// Runs a command under `endpoint`.
pub(super) async fn run(client: &Client, command: &EndpointCommand) -> anyhow::Result<()> {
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
            let status = if *drain { "Draining" } else { "Ready" };
            let registration =
                json!({"address": address, "ttl": ttl, "weight": weight, "status": status});
            let response = client
                .change(Method::PUT, &path(service, id, *wait), Some(&registration))
                .await?;
            let outcome = match (response["changed"] == true, *drain) {
                (true, true) => "registered as draining",
                (true, false) => "registered",
                (false, _) => "renewed",
            };
            out(format!(
                "endpoint {id} of {service} {}; it expires after {ttl} unless it is renewed",
                styled(GOOD, outcome)
            ));
            if response["confirmed"] == false {
                warning(
                    "no leader has acknowledged this node's renewals for half of the TTL; also \
                     renew through another node",
                );
            }
            print_live(&response, *wait)?;
        }
        EndpointCommand::Delete { service, id, wait } => {
            let response = client
                .change(Method::DELETE, &path(service, id, *wait), None)
                .await?;
            let outcome = if response["changed"] == true {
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

fn print_live(response: &Value, has_waited: bool) -> anyhow::Result<()> {
    if has_waited {
        return check_live(response, "the change");
    }
    if response["live"] == false {
        warning("the node that responded does not serve this change yet");
    }
    Ok(())
}
