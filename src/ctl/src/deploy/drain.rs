//! Waits until endpoints are drained, and says whether they can be stopped.

use std::time::Duration;

use anyhow::bail;
use itertools::Itertools as _;
use raftgate_api::{Drain, DrainRequest, DrainState, EndpointDrain, EndpointRef, Open};
use raftgate_model::Revision;
use raftgate_model::spec::format_duration;
use tokio::time::{Instant, sleep};

use super::{MISSING_TIME, POLL_INTERVAL, persist, without};
use crate::arguments::DrainFlags;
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

/// Queries all nodes once.
pub(super) async fn round(
    client: &Client,
    request: &DrainRequest,
    flags: &DrainFlags,
) -> Result<Drain, CallError> {
    let grace = flags
        .grace
        .map(|grace| format!("grace={}ms", grace.as_millis()));
    let others = Vec::from_iter(grace.into_iter().chain(without(&flags.without_node)));
    client
        .ask(
            &with_query("/v1/drains", &[(flags.force, "force=true")], &others),
            request,
        )
        .await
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
            cut = requests.max(cut);
        }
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
                unfinished.map(name).join(", ")
            ),
            DrainState::Unknown if complete_at.elapsed() >= MISSING_TIME => bail!(
                "it is unknown whether {} is drained:{}\n  if you know that such a node sends no requests, go on with \
                 --without-node {}",
                unfinished.map(name).join(", "),
                missing(&drain).map(|line| format!("\n  {line}")).join(""),
                drain.missing.iter().map(|node| node.id).join(",")
            ),
            DrainState::Unknown => progress.show(&missing(&drain).join("; ")),
            DrainState::Draining if started.elapsed() >= limit => bail!(
                "after {}, something is still open:{}\n  run the command again, with a longer --grace or \
                 with --force",
                format_duration(limit),
                unfinished.map(details).join("")
            ),
            DrainState::Draining => {
                complete_at = Instant::now();
                let open = |endpoint: &EndpointDrain| {
                    format!("{} has {} open", endpoint.address, listed(endpoint.open))
                };
                progress.show(&unfinished.map(open).join("; "));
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
