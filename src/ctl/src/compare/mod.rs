//! The `compare` command, which sends the same requests to two gateways.
//!
//! ```text
//! logs, probes -> plan -> gateway (old, new) -> response -> report
//! ```
//!
//! It knows nothing about the old gateway's configuration, and so works with any gateway.

mod gateway;
mod logs;
mod plan;
mod report;
mod response;
#[cfg(test)]
mod tests;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};

use self::gateway::Gateway;
use self::plan::{Plan, Request};
use self::response::{Verdict, judge};
use crate::api::{ExplainRequest, Explanation, Probes};
use crate::arguments::CompareArguments;
use crate::client::{CallError, Client};
use crate::explain::grouped;
use crate::print::{out, warning};

/// The number of responses from the old gateway that must confirm a difference.
const SAMPLES: usize = 3;
const BAR_WIDTH: usize = 30;

pub(super) async fn run(client: &Client, arguments: &CompareArguments) -> anyhow::Result<ExitCode> {
    let mut old = Gateway::new(&arguments.old, arguments)?;
    let mut new = Gateway::new(&arguments.new, arguments)?;
    if arguments.old == arguments.new {
        warning("--old and --new are the same gateway");
    }
    let probes = if arguments.no_probes {
        None
    } else {
        probes(client).await?
    };
    let mut plan = Plan::new(arguments, probes.as_ref());
    for path in &arguments.logs {
        logs::read_file(path, &mut plan)
            .with_context(|| format!("cannot read {}", path.display()))?;
    }
    let (requests, mut report) = plan.finish();
    if arguments.dry_run {
        requests
            .iter()
            .for_each(|request| out(request.curl(arguments)));
        report.warn_of_gaps();
        return Ok(ExitCode::SUCCESS);
    }
    for (index, request) in requests.iter().enumerate() {
        let bar = "#".repeat(index * BAR_WIDTH / requests.len());
        show_progress(&format!("[{bar:BAR_WIDTH$}] {index}/{}", requests.len()));
        let verdict = compare(&mut old, &mut new, request).await;
        show_progress("");
        match verdict? {
            Verdict::Same => {}
            Verdict::Noisy => report.unstable.push(request.curl(arguments)),
            Verdict::Differs(difference) => {
                let explanation = match probes {
                    Some(_) => explain(client, arguments, request).await,
                    None => None,
                };
                report.add(arguments, request, difference, explanation);
            }
        }
    }
    report.print(arguments.output)?;
    ensure!(
        report.has_compared(),
        "nothing was compared; check --log, --host, --methods and the gateways' backends"
    );
    Ok(report.exit_code())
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

async fn compare(
    old: &mut Gateway<'_>,
    new: &mut Gateway<'_>,
    request: &Request,
) -> anyhow::Result<Verdict> {
    let first = old.send(request).await?;
    let other = new.send(request).await?;
    let mut repeated = Vec::new();
    loop {
        let verdict = judge(&first, &repeated, &other);
        if !verdict.may_be_noise() || !request.method.is_safe() || repeated.len() + 1 == SAMPLES {
            return Ok(verdict);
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
        listener: None,
        source_address: None,
        revision: None,
    };
    client.ask("/v1/explain", &question).await.ok()
}
