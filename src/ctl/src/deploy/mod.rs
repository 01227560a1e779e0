//! The `deploy` command, and the flags with which any write waits.
//!
//! | module | purpose |
//! |---|---|
//! | `switch` | `deploy --to`: one write that is probed, judged and drained |
//! | `restart` | `deploy -- COMMAND`: drains endpoints, runs the command, and resumes them |
//! | `reading` | reads the counters of all nodes during a restart |
//! | `judge` | compares the requests of a restarted endpoint with those of the others |
//! | `waits` | follows the requests that wait during a restart |
//! | `lease` | keeps a deploy's marks until the command ends |
//! | `drain` | waits until endpoints are drained |
//! | `marks` | `endpoint drain` and `endpoint resume` |
//!
//! The cluster knows nothing of a deploy except its marks and drains, which end by themselves if the command is
//! killed.

pub(crate) mod drain;
mod judge;
mod lease;
pub(crate) mod marks;
mod reading;
mod restart;
mod switch;
mod waits;

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use itertools::Itertools as _;
use raftgate_api::{EndpointDrain, ProbeResults, RevisionLive, ServiceEndpoints};
use raftgate_api::{EndpointViews, ProbeRequest};
use raftgate_model::Revision;
use raftgate_model::managed::ManagedBy;
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::lease::Lease;
use crate::arguments::{DeployArguments, Output, Verification, Waits};
use crate::changes::verify;
use crate::client::{CallError, Client, ReadyGate};
use crate::client::{PROBE_TIMEOUT, with_query};
use crate::configure::stored::{find, find_at, segment};
use crate::output::confirmation::print_live;
use crate::output::print::{GOOD, note, print_or_parse, styled};
use crate::signals::Signals;

/// The time for which a node may be missing from a probe or a drain.
pub(crate) const MISSING_TIME: Duration = Duration::from_secs(10);
pub(crate) const MISSING_ADVICE: &str =
    "if a node is stopped or gets no traffic, go on with --without-node ID";
/// The time for which a call is repeated during an election or a node's restart.
const OUTAGE_TIME: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The result that `-o json` prints.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    service: String,
    succeeded: bool,
    error: Option<String>,
    /// The revision that `--to` has written.
    revision: Option<Revision>,
    /// The ID of the trial that `--trial` has started.
    trial: Option<String>,
    /// The endpoints that were drained, each with the most that was open there.
    drained: Vec<EndpointDrain>,
    /// The endpoints that were found ready.
    ready: Vec<String>,
    /// The endpoint that a failure has left out of use.
    left_marked: Option<String>,
    /// The number of requests that have failed while they waited for an endpoint.
    failed_waits: u64,
}

/// Waits for the revision that a command has written, judges it, and only then drains, so that an undo finds the
/// former endpoints running.
pub(crate) async fn after_write(
    client: &Client,
    waits: &Waits,
    verification: &Verification,
) -> anyhow::Result<()> {
    let revision = client.written_revision();
    if let Some(revision) = revision.filter(|_| waits.wait) {
        let members = members_at(client, revision).await?;
        print_live(
            &members,
            client.skipped_nodes(),
            &format!("revision {revision}"),
        )?;
    }
    match verify::after_write(client, verification, &waits.closing.without_node).await {
        Err(error) if waits.drain => {
            let flags = &waits.closing;
            return Err(drain::after_undo(client, revision, error, flags, &mut Vec::new()).await);
        }
        verified => verified?,
    }
    match (revision, client.repeated_revision()) {
        _ if !waits.drain => {}
        (Some(revision), _) => {
            drain::print_drained(&drain::of_revision(client, revision, &waits.closing).await?)
        }
        (None, Some(earlier)) => {
            drain::print_drained(&drain::again(client, earlier, &waits.closing).await?)
        }
        (None, None) => note("there is no revision, so nothing was drained"),
    }
    Ok(())
}

/// Waits until all members that respond serve `revision`. The drain that follows decides about the others.
async fn await_live(client: &Client, revision: Revision) -> anyhow::Result<()> {
    let members = members_at(client, revision).await?;
    let silent = members.iter().filter(|member| member.silent == Some(true));
    print_live(
        &members,
        &Vec::from_iter(silent.map(|member| member.id)),
        &format!("revision {revision}"),
    )
}

async fn members_at(
    client: &Client,
    revision: Revision,
) -> anyhow::Result<Vec<raftgate_api::MemberLive>> {
    let path = format!("/v1/revisions/{revision}/live");
    let live: RevisionLive = persist(|| client.get(&path)).await?;
    Ok(live.members)
}

/// Runs `deploy`.
pub(crate) async fn run(
    client: &Client,
    arguments: &DeployArguments,
    flags: &Verification,
) -> anyhow::Result<()> {
    let mut report = Report {
        service: arguments.service.clone(),
        ..Report::default()
    };
    if arguments.output == Output::Table {
        return deploy(client, arguments, flags, &mut report).await;
    }
    // The user's command inherits stdout, so the descriptor itself must lead elsewhere.
    let stdout: OwnedFd = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdout(), 3)?;
    rustix::stdio::dup2_stdout(rustix::stdio::stderr())?;
    let result = deploy(client, arguments, flags, &mut report).await;
    rustix::stdio::dup2_stdout(stdout)?;
    report.succeeded = result.is_ok();
    report.error = result.as_ref().err().map(crate::chain);
    print_or_parse::<Value>(serde_json::to_value(report)?, arguments.output)?;
    result
}

async fn deploy(
    client: &Client,
    arguments: &DeployArguments,
    flags: &Verification,
    report: &mut Report,
) -> anyhow::Result<()> {
    let service = &arguments.service;
    let stored = persist(|| find(client, "services", service)).await?;
    let owner = stored.and_then(|stored| ManagedBy::of(stored.spec.to_string().as_bytes()));
    if owner.is_some_and(|owner| !owner.is_of_docker()) {
        bail!("service {service} belongs to Kubernetes, which rolls it out; use `kubectl rollout`");
    }
    let mut signals = Signals::install()?;
    let lease = Lease::acquire(client, service, arguments.max_wait).await?;
    let gate = ReadyGate::new(
        arguments.ready,
        arguments.check.as_deref(),
        &arguments.closing.without_node,
    );
    let work = async {
        if arguments.to.is_empty() {
            restart::run(client, arguments, &gate, flags, &lease, report).await
        } else {
            switch::run(
                &client.with_gate(Some(gate.clone())),
                arguments,
                &gate,
                flags,
                report,
            )
            .await
        }
    };
    let result = tokio::select! {
        result = Box::pin(work) => result,
        never = lease.keep() => match never {},
        () = signals.wait() => Err(match (client.written_revision(), lease.target()) {
            (Some(revision), _) => anyhow!("interrupted; revision {revision} stays, and nothing counts as drained"),
            (_, Some(target)) => anyhow!("interrupted; {} will get requests again", marks::described(&target)),
            (None, None) => anyhow!("interrupted"),
        }),
    };
    tokio::select! {
        () = lease.end() => {}
        () = signals.wait() => {}
    }
    result
}

/// Repeats a call that is safe to repeat while the cluster is briefly unavailable.
async fn persist<T, F: Future<Output = Result<T, CallError>>>(
    call: impl Fn() -> F,
) -> Result<T, CallError> {
    let started = Instant::now();
    loop {
        let result = call().await;
        let is_temporary = match &result {
            Err(CallError::Refused(problem)) => matches!(problem.status, 503 | 504),
            result => matches!(result, Err(CallError::Unreachable(_))),
        };
        match result {
            _ if is_temporary && started.elapsed() < OUTAGE_TIME => {}
            // The node's own words are about one call, and would not fit a deploy that has already done something.
            Err(CallError::Refused(problem)) if is_temporary => {
                let detail =
                    "the cluster has no quorum, or is overloaded; see `raftgate status`".to_owned();
                return Err(CallError::Refused(raftgate_api::Problem {
                    detail,
                    outcome: None,
                    ..problem
                }));
            }
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn service_path(service: &str, rest: &str) -> String {
    format!("/v1/services/{}/{rest}", segment(service))
}

/// Returns one node's view of a service.
async fn view(client: &Client, service: &str) -> anyhow::Result<ServiceEndpoints> {
    let path = service_path(service, "endpoints");
    let view = persist(|| find_at(client, &path)).await?;
    view.with_context(|| format!("there is no service {service:?}; see `raftgate get services`"))
}

/// Returns the responding node's current view of a service, and each member's view from the last second.
pub(crate) async fn all_views(
    client: &Client,
    service: &str,
) -> Result<Vec<ServiceEndpoints>, CallError> {
    let path = service_path(service, "endpoints?nodes=all");
    let views: EndpointViews = persist(|| client.get(&path)).await?;
    Ok([views.own]
        .into_iter()
        .chain(views.nodes.into_iter().flatten())
        .collect())
}

/// Probes endpoints that a service lists once, from all nodes.
async fn probe(
    client: &Client,
    service: &str,
    gate: &ReadyGate,
    addresses: Vec<String>,
) -> Result<ProbeResults, CallError> {
    let path = with_query(&service_path(service, "probes"), &[], &gate.query);
    let client = client.with_time_for(PROBE_TIMEOUT);
    let request = ProbeRequest { addresses };
    persist(|| client.ask(&path, &request)).await
}

/// Returns the query parameter that skips nodes.
pub(crate) fn without(nodes: &[u64]) -> Option<String> {
    (!nodes.is_empty()).then(|| format!("without={}", nodes.iter().join(",")))
}

/// Prints the endpoints that all nodes have found ready.
pub(crate) fn print_ready(probes: &ProbeResults) {
    for endpoint in probes.endpoints.iter().filter(|endpoint| endpoint.ready) {
        let nodes = probes.nodes;
        note(format!(
            "{} is {} on {nodes} of {nodes} nodes",
            endpoint.address,
            styled(GOOD, "ready")
        ));
    }
}
