//! Watches the requests of a revision, and undoes it if they are harmed and the user has asked for that.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use raftgate_api::{RevisionVerdict, Rollback};
use raftgate_model::spec::format_duration;
use raftgate_model::{Kind, Revision};
use reqwest::Method;

use crate::arguments::Verification;
use crate::changes::impact::TooHarmful;
use crate::client::{CallError, Client};
use crate::observe::printable;
use crate::output::findings::may_lose_guard;
use crate::output::print::{BAD, WARN, note, out, styled};
use crate::output::prompt::is_redirected;

const DEFAULT_TIME: Duration = Duration::from_secs(10);
/// The time for which a write on a terminal is watched without a flag.
const TERMINAL_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Watches the revision that the command has written, if the flags or a terminal call for that.
pub(crate) async fn after_write(
    client: &Client,
    flags: &Verification,
    skipped: &[u64],
) -> anyhow::Result<()> {
    match client.written_revision() {
        Some(revision) if flags.is_wanted() => {
            return run_without(client, revision, flags, skipped)
                .await
                .map(drop);
        }
        None if flags.is_wanted() => note("there is no new revision to verify"),
        Some(revision) if !is_redirected() && std::io::stdout().is_terminal() => {
            glance(client, revision).await
        }
        _ => {}
    }
    Ok(())
}

/// Watches a revision briefly if it has traffic. The exit status stays that of the write.
async fn glance(client: &Client, revision: Revision) {
    if next_verdict(client, revision)
        .await
        .is_ok_and(|verdict| verdict.has_traffic)
    {
        match watch(client, revision, TERMINAL_TIME, &[]).await {
            Ok(verdict) if verdict.harm.is_empty() => {}
            Ok(verdict) => note(still_live(&verdict)),
            Err(error) => note(format!("{} {error:#}", styled(WARN, "note:"))),
        }
    }
}

/// Runs `verify REVISION`.
pub(crate) async fn run(
    client: &Client,
    revision: Revision,
    flags: &Verification,
) -> anyhow::Result<()> {
    run_without(client, revision, flags, &[]).await.map(drop)
}

/// Works like [`run`], but does not need the counts of the `skipped` nodes.
pub(crate) async fn run_without(
    client: &Client,
    revision: Revision,
    flags: &Verification,
    skipped: &[u64],
) -> anyhow::Result<RevisionVerdict> {
    let verdict = watch(
        client,
        revision,
        flags.verify.unwrap_or(DEFAULT_TIME),
        skipped,
    )
    .await?;
    if verdict.harm.is_empty() {
        return Ok(verdict);
    }
    bail!(end_harm(client, &verdict, flags).await)
}

/// Undoes a harmful revision if the flags allow that, and returns the error that says so.
pub(crate) async fn end_harm(
    client: &Client,
    verdict: &RevisionVerdict,
    flags: &Verification,
) -> TooHarmful {
    let revision = verdict.revision;
    let end = if flags.undo_on_harm && verdict.caution.is_none() {
        undo(client, revision)
            .await
            .unwrap_or_else(|error| format!("revision {revision} was not undone: {error:#}"))
    } else {
        still_live(verdict)
    };
    TooHarmful(end)
}

async fn next_verdict(client: &Client, revision: Revision) -> Result<RevisionVerdict, CallError> {
    tokio::time::sleep(POLL_INTERVAL).await;
    let path = format!("/v1/revisions/{revision}/verdict");
    // The counts need no quorum, but the node may not have the revision yet.
    match client.get(&format!("{path}?consistency=local")).await {
        Err(CallError::Refused(problem)) if problem.status == 404 => client.get(&path).await,
        result => result,
    }
}

/// Prints and returns the first verdict with harm, or else the one after `time`.
async fn watch(
    client: &Client,
    revision: Revision,
    time: Duration,
    skipped: &[u64],
) -> anyhow::Result<RevisionVerdict> {
    note(format!(
        "watching the requests of revision {revision} for {}",
        format_duration(time)
    ));
    let end = Instant::now() + time;
    let unverified = format!("revision {revision} could not be verified");
    let verdict = loop {
        let result = next_verdict(client, revision).await;
        let is_final = match &result {
            Ok(verdict) => !verdict.harm.is_empty(),
            Err(error) => matches!(error, CallError::Refused(problem) if problem.status < 500),
        };
        if is_final || Instant::now() >= end {
            break result.context(unverified.clone())?;
        }
    };
    if !verdict.outcomes.is_empty() {
        note("  BEFORE   AFTER  SAMPLED REQUESTS THAT");
    }
    for row in &verdict.outcomes {
        note(format!(
            "{:8}{:8}  {}",
            row.before,
            row.after,
            printable(&row.outcome)
        ));
    }
    for (label, texts) in [
        (styled(BAD, "harm:"), &verdict.harm),
        (styled(WARN, "note:"), &verdict.notes),
    ] {
        texts
            .iter()
            .for_each(|text| note(format!("{label} {}", printable(text))));
    }
    if verdict.harm.is_empty() {
        if let Some(node) = verdict
            .missing
            .iter()
            .find(|node| !skipped.contains(&node.id))
        {
            bail!(
                "{unverified}: the counts of node {} are missing: {}",
                node.id,
                printable(&node.reason)
            );
        }
        ensure!(
            verdict.result != "unjudged",
            "{unverified}: {}",
            verdict.summary
        );
        note(format!(
            "revision {revision}: {}",
            printable(&verdict.summary)
        ));
    }
    Ok(verdict)
}

fn still_live(
    RevisionVerdict {
        revision,
        caution,
        can_undo,
        ..
    }: &RevisionVerdict,
) -> String {
    let advice = match caution.as_deref().map(printable) {
        None => format!("; run `raftgate undo {revision}`"),
        Some(caution) if *can_undo => {
            format!(". {caution} If you accept that, run `raftgate undo {revision}`")
        }
        Some(caution) => format!(". {caution}"),
    };
    format!("revision {revision} is still live{advice}")
}

/// Undoes a revision unless a request would lose a guard, because clients can cause errors at will.
async fn undo(client: &Client, revision: Revision) -> anyhow::Result<String> {
    let client = client.with_gate(None).with_message(&format!(
        "Undo revision {revision}, which has harmed requests"
    ));
    let body = Rollback {
        revert: Some(revision),
        ..Rollback::default()
    };
    let preview = client
        .write(Method::POST, "/v1/rollback?dryRun=true", &body)
        .await?;
    if let Some(loss) = preview.findings.into_iter().find(may_lose_guard) {
        bail!(
            "after an undo, {}; if you accept that, run `raftgate undo {revision}`",
            printable(&loss.text)
        );
    }
    let undone = client.write(Method::POST, "/v1/rollback", &body).await?;
    for result in undone
        .results
        .iter()
        .filter(|result| result.kind == Kind::Certificate.as_str() && result.change != "deleted")
    {
        out(format!(
            "Certificate {} has its former chain and private key again",
            result.name
        ));
    }
    Ok(format!(
        "revision {revision} has done harm, and was undone by revision {}",
        undone.revision
    ))
}
