//! Waits until endpoints are drained, and says whether they can be stopped.

use std::time::Duration;

use anyhow::bail;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use raftgate_api::{Drain, DrainRequest, DrainState, EndpointDrain, EndpointRef, Open, Problem};
use raftgate_model::Revision;
use raftgate_model::spec::format_duration;
use tokio::time::{Instant, sleep};

use super::{MISSING_TIME, POLL_INTERVAL, persist, without};
use crate::arguments::DrainFlags;
use crate::changes::impact::TooHarmful;
use crate::client::{CallError, Client, with_query};
use crate::observe::printable;
use crate::output::print::warning;
use crate::output::print::{GOOD, note, out, styled};
use crate::output::progress::Progress;
use anyhow::Context as _;

/// The time that a drain takes at most without `--grace`.
pub(crate) const GRACE: Duration = Duration::from_secs(30);
/// The time that streams have to end after their grace.
const CLOSING_TIME: Duration = Duration::from_secs(5);

/// The least time that an ordinary request gets without `--force`.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

/// The number of calls that are in flight for one round.
const CONCURRENCY: usize = 4;
/// The number of endpoints that a message lists.
const LISTED_MAX: usize = 10;

/// Returns the request that drains some endpoints of a service.
pub(crate) fn of_service<'a>(
    service: &str,
    addresses: impl IntoIterator<Item = &'a String>,
) -> DrainRequest {
    let endpoint = |address: &String| EndpointRef {
        service: service.to_owned(),
        address: address.clone(),
    };
    DrainRequest {
        revision: None,
        endpoints: Some(addresses.into_iter().map(endpoint).collect()),
    }
}

/// Queries all nodes once, with as many calls as the number of endpoints needs.
pub(super) async fn round(
    client: &Client,
    request: &DrainRequest,
    flags: &DrainFlags,
) -> Result<Drain, CallError> {
    let grace = flags
        .grace
        .map(|grace| format!("grace={}ms", grace.as_millis()));
    let others = Vec::from_iter(grace.into_iter().chain(without(&flags.without_node)));
    let path = with_query("/v1/drains", &[(flags.force, "force=true")], &others);
    let parts = parts(request);
    let calls = Vec::from_iter(parts.iter().map(|part| client.ask(&path, part)));
    match stream::iter(calls)
        .buffered(CONCURRENCY)
        .try_collect()
        .await
    {
        Ok(parts) => Ok(Drain::joined(parts)),
        // "Nothing was applied" is about this call, and would seem to be about the write or the mark before it.
        Err(CallError::Refused(problem)) => Err(CallError::Refused(Problem {
            outcome: None,
            ..problem
        })),
        Err(error) => Err(error),
    }
}

/// Splits a request that names too many endpoints for one call.
fn parts(request: &DrainRequest) -> Vec<DrainRequest> {
    let endpoints = Vec::from_iter(request.endpoints.iter().flatten().sorted().dedup().cloned());
    if endpoints.is_empty() {
        return vec![request.clone()];
    }
    let part = |endpoints: &[EndpointRef]| DrainRequest {
        revision: None,
        endpoints: Some(endpoints.to_vec()),
    };
    endpoints
        .chunks(DrainRequest::ENDPOINTS_MAX)
        .map(part)
        .collect()
}

/// Joins the first texts, and counts the others.
fn abridged(mut texts: impl Iterator<Item = String>, separator: &str) -> String {
    let first = texts.by_ref().take(LISTED_MAX).join(separator);
    match texts.count() {
        0 => first,
        more => format!("{first} and {more} more endpoints"),
    }
}

/// Returns the drained endpoints, each with the most that was open there. Without `--grace`, this waits for
/// `patience`.
pub(crate) async fn until_drained(
    client: &Client,
    mut request: DrainRequest,
    flags: &DrainFlags,
    patience: Duration,
) -> anyhow::Result<Vec<EndpointDrain>> {
    let grace = flags
        .grace
        .unwrap_or(if flags.force { GRACE } else { patience });
    let started = Instant::now();
    let mut cut = 0;
    let mut previous_requests = 0;
    let mut complete_at = Instant::now();
    let mut most: Vec<Open> = Vec::new();
    let mut progress = Progress::default();
    loop {
        let mut drain = persist(|| round(client, &request, flags)).await?;
        most.resize(drain.endpoints.len(), Open::default());
        for (most, endpoint) in most.iter_mut().zip(&drain.endpoints) {
            *most = most.combined(endpoint.open, u64::max);
        }
        let requests: u64 = drain
            .endpoints
            .iter()
            .map(|endpoint| endpoint.open.requests + endpoint.open.pending)
            .sum();
        let is_closing = flags.force || requests == 0;
        let limit = if is_closing {
            grace + CLOSING_TIME
        } else {
            grace.max(SHORTEST_WAIT)
        };
        if flags.force && started.elapsed() >= grace {
            // The cluster may have cut the requests since the previous round.
            cut = requests.max(previous_requests).max(cut);
        }
        previous_requests = requests;
        let unfinished = drain
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.state == drain.state);
        match drain.state {
            DrainState::Drained => {
                drain
                    .endpoints
                    .iter_mut()
                    .zip(most)
                    .for_each(|(endpoint, most)| endpoint.open = most);
                drop(progress);
                counted(cut, "request").inspect(|cut| warning(&format!("--force has cut {cut}")));
                return Ok(drain.endpoints);
            }
            DrainState::InUse => bail!(
                "{} can still get new requests, through a route, a session or a trial; do not stop it",
                abridged(unfinished.map(name), ", ")
            ),
            DrainState::Unknown if complete_at.elapsed() >= MISSING_TIME => bail!(
                "it is unknown whether {} is drained:{}\n  if you know that such a node sends no requests, go on with \
                 --without-node {}",
                abridged(unfinished.map(name), ", "),
                missing(&drain).map(|line| format!("\n  {line}")).join(""),
                drain.missing.iter().map(|node| node.id).join(",")
            ),
            DrainState::Unknown => progress.show(&missing(&drain).join("; ")),
            DrainState::Draining if started.elapsed() >= limit => bail!(
                "after {}, something is still open:{}\n  run the command again, with a longer --grace or \
                 with --force",
                format_duration(limit),
                abridged(unfinished.map(details), "")
            ),
            DrainState::Draining => {
                complete_at = Instant::now();
                let open = |endpoint: &EndpointDrain| {
                    format!("{} has {} open", endpoint.address, listed(endpoint.open))
                };
                progress.show(&abridged(unfinished.map(open), "; "));
            }
        }
        // The endpoints of a revision are expensive to find.
        let found = drain.endpoints.into_iter().map(
            |EndpointDrain {
                 service, address, ..
             }| EndpointRef { service, address },
        );
        request = DrainRequest {
            revision: None,
            endpoints: Some(found.collect()),
        };
        sleep(POLL_INTERVAL).await;
    }
}

fn name(endpoint: &EndpointDrain) -> String {
    format!("{} of service {}", endpoint.address, endpoint.service)
}

fn missing(drain: &Drain) -> impl Iterator<Item = String> {
    drain.missing.iter().map(|node| {
        format!(
            "node {} has not reported: {}",
            node.id,
            printable(&node.reason)
        )
    })
}

fn details(endpoint: &EndpointDrain) -> String {
    let examples = endpoint
        .examples
        .iter()
        .map(|example| format!("\n    {}", printable(example)))
        .join("");
    let EndpointDrain {
        service,
        address,
        open,
        ..
    } = endpoint;
    let open = listed(*open);
    format!("\n  {open} at {address} of service {service}{examples}")
}

fn counted(count: u64, noun: &str) -> Option<String> {
    (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
}

/// Lists what is open, such as `4 requests, 1 WebSocket`.
pub(crate) fn listed(open: Open) -> String {
    let counts = [
        (open.requests + open.pending, "request"),
        (open.websockets, "WebSocket"),
        (open.streams, "stream"),
        (open.connections, "connection"),
    ];
    counts
        .into_iter()
        .filter_map(|(count, noun)| counted(count, noun))
        .join(", ")
}

/// Says that an endpoint is drained, and what has ended there.
pub(super) fn summary(endpoint: &EndpointDrain) -> String {
    let ended = Some(listed(endpoint.open))
        .filter(|list| !list.is_empty())
        .map(|list| format!(": {list} ended"));
    format!(
        "{} is {}{}.",
        endpoint.address,
        styled(GOOD, "drained"),
        ended.unwrap_or_default()
    )
}

/// Drains the endpoints that a revision has taken out of use. Fails if that has left requests without an endpoint.
pub(super) async fn of_revision(
    client: &Client,
    revision: Revision,
    flags: &DrainFlags,
) -> anyhow::Result<Vec<EndpointDrain>> {
    let request = DrainRequest {
        revision: Some(revision),
        endpoints: None,
    };
    let drained = until_drained(client, request, flags, GRACE).await;
    let drained =
        drained.with_context(|| format!("revision {revision} is live, but not drained"))?;
    check_served(&drained, revision)?;
    Ok(drained)
}

/// Drains a harmful version if `error` says that its `revision` was undone. Adds its endpoints to `drained`, and
/// returns the error with which the command ends.
pub(super) async fn after_undo(
    client: &Client,
    revision: Option<Revision>,
    error: anyhow::Error,
    flags: &DrainFlags,
    drained: &mut Vec<EndpointDrain>,
) -> anyhow::Error {
    let undo = client.written_revision();
    if !error.is::<TooHarmful>() || undo == revision {
        return error;
    }
    let request = DrainRequest {
        revision: undo,
        endpoints: None,
    };
    after_harm(client, request, error, flags, drained).await
}

/// Works like [`after_undo`] for the endpoints of a trial, if `error` says that the trial was aborted.
pub(crate) async fn after_abort(
    client: &Client,
    error: anyhow::Error,
    flags: &DrainFlags,
    drained: &mut Vec<EndpointDrain>,
) -> anyhow::Error {
    let endpoints = client.tried_endpoints();
    if !error.is::<TooHarmful>() || endpoints.is_empty() {
        return error;
    }
    let request = DrainRequest {
        revision: None,
        endpoints: Some(endpoints),
    };
    let mut progress = Progress::default();
    let started = Instant::now();
    let is_in_use = |drain: Drain| drain.state == DrainState::InUse;
    while started.elapsed() < GRACE && round(client, &request, flags).await.is_ok_and(is_in_use) {
        progress.show("the nodes keep a trial's endpoints for some seconds after its end");
        sleep(POLL_INTERVAL).await;
    }
    drop(progress);
    after_harm(client, request, error, flags, drained).await
}

async fn after_harm(
    client: &Client,
    request: DrainRequest,
    harm: anyhow::Error,
    flags: &DrainFlags,
    drained: &mut Vec<EndpointDrain>,
) -> anyhow::Error {
    note("the new version is out of use again, so it is drained");
    match until_drained(client, request, flags, GRACE).await {
        Ok(endpoints) => {
            print_drained(&endpoints);
            drained.extend(endpoints);
            harm
        }
        Err(error) => {
            let error = crate::chain(&error);
            TooHarmful(format!(
                "{harm}\n  do not stop the new version, because it is not drained: {error}"
            ))
            .into()
        }
    }
}

/// Completes the drain of the earlier revision that an unchanged write repeats, if the history still has it.
pub(super) async fn again(
    client: &Client,
    revision: Revision,
    flags: &DrainFlags,
) -> anyhow::Result<Vec<EndpointDrain>> {
    note(format!(
        "nothing has changed, so the former endpoints of revision {revision} are drained"
    ));
    match of_revision(client, revision, flags).await {
        Err(error) if matches!(error.downcast_ref(), Some(CallError::Refused(problem)) if problem.status == 404) =>
        {
            warning("they are no longer known, so nothing was drained");
            Ok(Vec::new())
        }
        result => result,
    }
}

/// Fails if a write has left requests without an endpoint, because the former one is then still needed.
pub(super) fn check_served(endpoints: &[EndpointDrain], revision: Revision) -> anyhow::Result<()> {
    if let Some(EndpointDrain {
        service,
        address,
        waiting,
        ..
    }) = endpoints.iter().find(|old| old.waiting > 0)
    {
        bail!(
            "do not stop {address}, because service {service} has no usable endpoint and {waiting} requests wait; \
             see `raftgate endpoint list {service}`, or run `raftgate undo {revision}`"
        );
    }
    Ok(())
}

/// Describes the state of a drain that another client may have started.
pub(crate) fn state_line(endpoint: &EndpointDrain) -> String {
    let state = match endpoint.state {
        DrainState::Drained if endpoint.shared_with.is_empty() => "is drained".to_owned(),
        DrainState::Drained => {
            let others = endpoint.shared_with.join(" and service ");
            format!("is drained, but also listed by service {others}")
        }
        DrainState::Draining => format!("is not drained, and has {} open", listed(endpoint.open)),
        DrainState::Unknown => "may not be drained, because not all nodes have reported".to_owned(),
        DrainState::InUse => "can get new requests".to_owned(),
    };
    printable(&format!("{} {state}", endpoint.address))
}

/// Prints each drained endpoint, and whether it can be stopped.
pub(crate) fn print_drained(endpoints: &[EndpointDrain]) {
    if endpoints.is_empty() {
        note("the change has taken no endpoint out of use");
    }
    for endpoint in endpoints {
        let advice = match (&endpoint.shared_with[..], endpoint.holds_for) {
            ([], None) => "You can stop it.".to_owned(),
            ([], Some(seconds)) => {
                let time = format_duration(Duration::from_secs(seconds as u64));
                format!(
                    "You can stop it; it gets requests again in {time}, or after `raftgate endpoint resume`."
                )
            }
            (others, _) => format!(
                "Do not stop it, because it is also listed by service {}.",
                others.join(" and service ")
            ),
        };
        out(format!("{} {advice}", summary(endpoint)));
    }
}
