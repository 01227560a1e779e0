//! The commands `endpoint drain` and `endpoint resume`.

use anyhow::Context as _;
use itertools::Itertools as _;
use raftgate_api::{DrainState, MarkRequest, Marks};
use raftgate_model::drain::{ALL, DEPLOY};
use reqwest::Method;

use super::all_views;
use super::drain::{GRACE, of_service, print_drained, round, until_drained};
use super::{service_path, view};
use crate::arguments::DrainFlags;
use crate::client::{CallError, Client};
use crate::configure::stored::segment;
use crate::output::print::{GOOD, out, styled, warning};
use anyhow::bail;

pub(super) fn path(service: &str, target: &str) -> String {
    service_path(service, &format!("marks/{}", segment(target)))
}

/// Names the endpoints that a mark covers.
pub(crate) fn described(target: &str) -> &str {
    if target == ALL {
        "every endpoint"
    } else {
        target
    }
}

/// Runs `endpoint drain`.
pub(crate) async fn drain(
    client: &Client,
    service: &str,
    address: Option<&String>,
    duration: &str,
    flags: &DrainFlags,
) -> anyhow::Result<()> {
    let target = address.map_or(ALL, String::as_str);
    let mark = MarkRequest {
        duration: Some(duration.to_owned()),
        ..MarkRequest::default()
    };
    match client
        .change::<Marks>(Method::PUT, &path(service, target), &mark)
        .await
    {
        Ok(_) => {}
        // An endpoint that has left its service needs no mark. If nothing is open there, it may be mistyped.
        Err(CallError::Refused(problem)) if problem.status == 404 && address.is_some() => {
            let request = of_service(service, address);
            if round(client, &request, flags).await?.state == DrainState::Drained {
                bail!(
                    "{}; if {target} is a former endpoint, no node has anything open there",
                    problem.detail
                );
            }
            print_drained(&until_drained(client, request, flags, GRACE).await?);
            return Ok(());
        }
        Err(error) => return Err(error.into()),
    }
    let drained = async {
        let addresses = match address {
            Some(address) => vec![address.clone()],
            None => all_addresses(client, service).await?,
        };
        until_drained(client, of_service(service, &addresses), flags, GRACE).await
    };
    let state = format!(
        "{} is out of use for {duration} or until `raftgate endpoint resume {service}`, but not drained",
        described(target)
    );
    print_drained(&drained.await.context(state)?);
    Ok(())
}

/// Returns the addresses that a service lists, and the former ones at which a node has something open.
pub(super) async fn all_addresses(client: &Client, service: &str) -> anyhow::Result<Vec<String>> {
    let addresses = all_views(client, service)
        .await?
        .into_iter()
        .flat_map(|view| {
            let listed = view
                .endpoints
                .into_iter()
                .map(|endpoint| endpoint.health.address);
            listed.chain(view.open.unwrap_or_default().into_keys())
        });
    Ok(addresses.unique().collect())
}

/// Runs `endpoint resume`.
pub(crate) async fn resume(
    client: &Client,
    service: &str,
    address: Option<&String>,
) -> anyhow::Result<()> {
    view(client, service).await?;
    let first = address.map_or(ALL, String::as_str);
    let mut result: Marks = client.remove(&path(service, first)).await?;
    let mut ended = Vec::from_iter(result.changed.then(|| first.to_owned()));
    for mark in result
        .marks
        .clone()
        .into_iter()
        .filter(|mark| address.is_none() && mark.target != DEPLOY)
    {
        result = client.remove(&path(service, &mark.target)).await?;
        ended.push(mark.target);
    }
    anyhow::ensure!(
        result.marks.iter().all(|mark| mark.target != ALL),
        "all endpoints of service {service} are drained; run `raftgate endpoint resume {service}`"
    );
    if ended.is_empty() {
        warning(&format!(
            "nothing has changed, because service {service} has no mark on {}",
            address.map_or("any endpoint", String::as_str)
        ));
    }
    for target in ended {
        out(format!(
            "{} of service {service} is {}",
            described(&target),
            styled(GOOD, "resumed")
        ));
    }
    Ok(())
}
