//! `endpoint`: registrations, as a service makes them itself.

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
            let answer = client
                .change(Method::PUT, &path(service, id, *wait), Some(&registration))
                .await?;
            let what = match (answer["changed"] == true, *drain) {
                (true, true) => "registered as draining",
                (true, false) => "registered",
                (false, _) => "renewed",
            };
            out(format!(
                "endpoint {id} of {service} {}; it stays for {ttl} without a renewal",
                styled(GOOD, what)
            ));
            if answer["confirmed"] == false {
                warning(
                    "no leader has heard of renewals at this node for half of that time: renew at another node too",
                );
            }
            print_live(&answer, *wait)?;
        }
        EndpointCommand::Delete { service, id, wait } => {
            let answer = client
                .change(Method::DELETE, &path(service, id, *wait), None)
                .await?;
            let what = if answer["changed"] == true {
                "removed"
            } else {
                "was not registered"
            };
            out(format!("endpoint {id} of {service} {}", styled(GOOD, what)));
            print_live(&answer, *wait)?;
        }
        EndpointCommand::List { service } => {
            if !print_endpoints(client, service).await? {
                anyhow::bail!("the node serves no service {service:?}");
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
