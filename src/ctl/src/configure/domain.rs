//! Prints the state of a route's host, for `certificate status` and `describe route`.

use std::time::{Duration, Instant};

use anyhow::ensure;
use raftgate_api::Domain;
use serde_json::Value;

use crate::arguments::Output;
use crate::client::{CallError, Client};
use crate::configure::stored::segment;
use crate::observe::printable;
use crate::output::print::{out, print_or_parse};

/// The number of a route's hosts that `describe` shows.
const HOSTS_MAX: usize = 16;
/// The pause between two calls that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn path(host: &str) -> String {
    format!("/v1/domains/{}", segment(host))
}

pub(crate) async fn status(
    client: &Client,
    host: &str,
    wait: Option<Duration>,
    output: Output,
) -> anyhow::Result<()> {
    let start = Instant::now();
    let path = path(host) + if wait.is_some() { "?wait=live" } else { "" };
    let mut response: Value = client.get(&path).await?;
    while response["live"] == false && wait.is_some_and(|wait| start.elapsed() < wait) {
        tokio::time::sleep(POLL_INTERVAL).await;
        response = client.get(&path).await?;
    }
    let is_missing = response["live"] == false;
    print_or_parse(response, output)?.iter().for_each(print);
    ensure!(
        !is_missing,
        "not every node serves a certificate for {host}"
    );
    Ok(())
}

/// Prints the hosts that have a certificate, or should have one.
pub(crate) async fn print_hosts(client: &Client, hosts: &[String]) -> Result<(), CallError> {
    for host in hosts.iter().take(HOSTS_MAX) {
        // The response is 404 for a host that the client may not see.
        let domain: Option<Domain> = super::stored::find_at(client, &path(host)).await?;
        domain
            .iter()
            .filter(|domain| domain.state != "Unmanaged")
            .for_each(print);
    }
    Ok(())
}

fn print(domain: &Domain) {
    out(printable(&format!("{}: {}", domain.state, domain.message)));
    let next = domain
        .next_attempt_at
        .as_ref()
        .zip(domain.waits_for.as_ref());
    let lines = (domain.found.iter().map(|record| format!("found: {record}")))
        .chain(domain.needed.iter().map(|record| format!("set: {record}")))
        .chain(domain.cause.iter().map(|cause| format!("cause: {cause}")))
        .chain(
            domain
                .expires_at
                .iter()
                .map(|time| format!("expires: {time}")),
        )
        .chain(next.map(|(time, event)| format!("next attempt: {time}; it waits for {event}")));
    for line in lines {
        out(format!("  {}", printable(&line)));
    }
}
