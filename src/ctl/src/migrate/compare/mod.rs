//! The `compare` command, which sends the same requests to two gateways.
//!
//! ```text
//! logs, probes -> plan -> gateway (old, new) -> response -> accepted -> causes -> report
//! ```
//!
//! It knows nothing about the old gateway's configuration, and so works with any gateway.

mod accepted;
mod causes;
mod edges;
mod gateway;
mod logs;
mod plan;
mod report;
mod response;
mod successes;
#[cfg(test)]
mod tests;
mod words;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use itertools::Itertools as _;
use raftgate_api::{ExplainRequest, Explanation, Probes};

use self::accepted::Accepted;
use self::causes::Found;
use self::edges::Edge;
use self::gateway::Gateway;
use self::plan::{Plan, Purpose, Request};
use self::report::Report;
use self::response::{Comparison, Response, judge};
use self::successes::Successes;
use crate::arguments::CompareArguments;
use crate::client::{CallError, Client};
use crate::observe::explain::grouped;
use crate::output::print::{out, warning};

/// The number of responses from the old gateway that must confirm a difference.
const SAMPLES: usize = 3;
const BAR_WIDTH: usize = 30;

pub(crate) async fn run(client: &Client, arguments: &CompareArguments) -> anyhow::Result<ExitCode> {
    let mut old = Gateway::new(&arguments.old, arguments)?;
    let mut new = Gateway::new(&arguments.new, arguments)?;
    if arguments.old == arguments.new {
        warning("--old and --new are the same gateway");
    }
    let mut accepted = match &arguments.accepted {
        Some(path) => Accepted::read(path, arguments.accept)
            .with_context(|| format!("cannot read {}", path.display()))?,
        None => Accepted::default(),
    };
    let probes = if arguments.no_probes {
        None
    } else {
        probes(client).await?
    };
    if probes.as_ref().is_some_and(|probes| probes.omitted > 0) {
        warning(
            "some rules match by `addresses` or `body`, which this comparison cannot judge: its requests come from \
             this machine, and no probe has a body",
        );
    }
    let mut plan = Plan::new(arguments, probes.as_ref());
    for path in &arguments.logs {
        logs::read_file(path, &mut plan)
            .with_context(|| format!("cannot read {}", path.display()))?;
    }
    let (requests, mut report) = plan.finish();
    if arguments.dry_run {
        requests
            .iter()
            .for_each(|(request, _)| out(request.curl(arguments)));
        report.warn_of_gaps();
        return Ok(ExitCode::SUCCESS);
    }

    let mut found = Vec::new();
    let mut successes = Successes::default();
    let mut has_compared = false;
    let mut has_cut = false;
    for (index, (request, source)) in requests.iter().enumerate() {
        let bar = "#".repeat(index * BAR_WIDTH / requests.len());
        show_progress(&format!("[{bar:BAR_WIDTH$}] {index}/{}", requests.len()));
        let result = compare(&mut old, &mut new, request, *source).await;
        show_progress("");
        let (response, verdict) = result?;
        successes.note(request, *source, &response);
        has_cut |= response.is_cut();
        // Two gateways agree about any host that neither knows.
        has_compared |= verdict.has_differences()
            || (!matches!(verdict, Comparison::Differs(_)) && response.code() != Some(404));
        match verdict {
            Comparison::Same => {}
            Comparison::Noisy => report.unstable.push(request.curl(arguments)),
            Comparison::Differs(differences) => {
                let explanation = match probes {
                    Some(_) => explain(client, arguments, request).await,
                    None => None,
                };
                let edge = edge_of(request, *source, explanation.as_ref());
                found.extend(
                    differences.into_iter().map(|difference| {
                        Found::new(request, edge, difference, explanation.as_ref())
                    }),
                );
            }
        }
    }

    let nothing = || {
        anyhow!("nothing was compared; check --log, --host, --methods and the gateways' backends")
    };
    let validity = successes
        .check()
        .and_then(|()| has_compared.then_some(()).ok_or_else(nothing));
    if let Some(path) = arguments
        .accepted
        .as_ref()
        .filter(|_| arguments.accept && validity.is_ok())
    {
        accepted
            .append(path, &found)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    add_differences(&mut report, found, &accepted, arguments);
    report.not_repeated = successes.missed();
    report
        .not_seen
        .extend(has_cut.then_some("the rest of bodies over 4 MiB or 2 s"));
    report.error = validity.as_ref().err().map(ToString::to_string);
    report.print(arguments.output)?;
    validity.map(|()| report.exit_code())
}

/// Sorts the differences into the accepted ones and the groups to report.
fn add_differences(
    report: &mut Report,
    mut found: Vec<Found<'_>>,
    accepted: &Accepted,
    arguments: &CompareArguments,
) {
    report.unused_accepted = accepted.unused(&found);
    report.accepted = found
        .extract_if(.., |found| accepted.contains(found))
        .map(|found| found.request)
        .dedup()
        .count();
    report.differences = causes::group(&found, arguments);
}

/// Returns a request's edge. Many gateways match a prefix only with its final slash, in any spelling.
fn edge_of(request: &Request, source: Purpose, explanation: Option<&Explanation>) -> Option<Edge> {
    let prefix = explanation.and_then(|explanation| {
        explanation
            .outcome
            .as_ref()?
            .path
            .strip_prefix("PathPrefix ")
    });
    let path =
        percent_encoding::percent_decode_str(request.target.split('?').next()?).decode_utf8_lossy();
    let is_bare = prefix.is_some_and(|prefix| {
        prefix != "/" && prefix.trim_matches('/') == path.trim_start_matches('/')
    });
    if is_bare && source.edge != Some(Edge::UnknownHost) {
        Some(Edge::FinalSlash)
    } else {
        source.edge
    }
}

fn show_progress(text: &str) {
    if std::io::stderr().is_terminal() {
        anstream::eprint!("\r{text:60}\r");
    }
}

async fn probes(client: &Client) -> anyhow::Result<Option<Probes>> {
    match client.get("/v1/probes").await {
        Err(CallError::Unreachable(_)) => {
            warning("no probes are sent, because the admin API is unreachable; set --server");
            Ok(None)
        }
        result => result
            .map(Some)
            .context("cannot read the routes; --no-probes works without them"),
    }
}

/// Returns the old gateway's response, and the verdict.
async fn compare(
    old: &mut Gateway<'_>,
    new: &mut Gateway<'_>,
    request: &Request,
    source: Purpose,
) -> anyhow::Result<(Response, Comparison)> {
    let first = old.send(request).await?;
    let other = new.send(request).await?;
    let mut repeated = Vec::new();
    loop {
        let verdict = judge(&first, &repeated, &other, source);
        if !verdict.has_differences() || !request.method.is_safe() || repeated.len() + 1 == SAMPLES
        {
            return Ok((first, verdict));
        }
        repeated.push(old.send(request).await?);
    }
}

async fn explain(
    client: &Client,
    arguments: &CompareArguments,
    request: &Request,
) -> Option<Explanation> {
    let question = ExplainRequest {
        method: Some(request.method.to_string()),
        url: request.origin(&arguments.new) + &request.target,
        headers: grouped(request.headers.clone()),
        body: None,
        listener: None,
        source_address: None,
        revision: None,
    };
    client.ask("/v1/explain", &question).await.ok()
}
