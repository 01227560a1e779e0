//! Follows a trial to its verdict, and the commands under `trial`.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use itertools::Itertools as _;
use raftgate_api::{Trial, TrialGroup, Trials, WriteResult};
use raftgate_model::spec::format_duration;
use raftgate_model::trial::percentage;
use reqwest::Method;

use crate::arguments::{TrialArguments, TrialCommand};
use crate::changes::impact::{Checked, TooHarmful};
use crate::client::{CallError, Client};
use crate::observe::printable;
use crate::output::findings::print_findings;
use crate::output::print::{
    BAD, GOOD, columns, note, or_dash, out, print_or_parse, styled, table, warning,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a response after which the command stops following a trial.
const SILENCE_MAX: Duration = Duration::from_secs(60);

impl TrialArguments {
    /// Returns the query parameters.
    pub(crate) fn query(&self) -> Vec<String> {
        let millis = |duration: Duration| format!("{}ms", duration.as_millis());
        let expected = (!self.expect.is_empty()).then(|| self.expect.iter().join(","));
        let values = [
            ("trial", self.trial.map(millis)),
            ("expect", expected),
            ("tolerance", self.tolerance.map(percentage)),
            ("slowAfter", self.slow_after.map(millis)),
            ("ifQuiet", self.if_quiet.clone()),
        ];
        let pair = |(name, value): (_, Option<String>)| {
            Some(format!("{name}={}", value?.replace('%', "%25")))
        };
        values.into_iter().filter_map(pair).collect()
    }

    /// Fails if a trial is combined with `--wait`.
    pub(crate) fn check(&self, waits: bool) -> anyhow::Result<()> {
        ensure!(
            self.trial.is_none() || !waits,
            "--trial already waits for its verdict, so remove --wait; nothing was changed"
        );
        Ok(())
    }

    /// Follows the trial that a write has started, unless the flags detach from it.
    pub(crate) async fn follow(
        &self,
        client: &Client,
        mut checked: Checked,
        mut response: WriteResult,
        trial: Trial,
    ) -> anyhow::Result<()> {
        client.note_trial(&trial);
        checked.hide_shown(&mut response);
        print_findings(&response);
        let (id, length) = (&trial.id, seconds(trial.seconds));
        if self.detach {
            note(format!(
                "trial started for {length}; follow it with `raftgate trial show {id} --wait`"
            ));
            out(id);
            return Ok(());
        }
        out(format!(
            "trial {id} started for {length}; it continues if you disconnect"
        ));
        let ended = wait(client, trial).await?;
        if let Some(revision) = ended.revision {
            (response.revision, response.changed) = (revision, true);
            checked.expect(self.expect.iter().map(|it| it.share).sum());
            checked.after_write(client, &mut response).await;
        }
        print_verdict(&ended)
    }
}

fn seconds(count: u64) -> String {
    format_duration(Duration::from_secs(count))
}

/// Shows a trial's figures until it has a verdict. A script gets one line for each step.
async fn wait(client: &Client, mut trial: Trial) -> anyhow::Result<Trial> {
    let is_terminal = std::io::stdout().is_terminal();
    let path = format!("/v1/trials/{}", trial.id);
    let (mut shown_step, mut shown_lines) = (0, 0);
    let mut heard_at = Instant::now();
    loop {
        let is_running = trial.state == "running";
        if is_terminal && shown_lines > 0 {
            // Moves the cursor up, and clears the screen below it.
            write!(std::io::stdout(), "\x1b[{shown_lines}F\x1b[J")?;
        }
        if is_terminal {
            let lines = Vec::from_iter(step_line(&trial).into_iter().chain(figure_lines(&trial)));
            lines.iter().for_each(out);
            shown_lines = lines.len();
        } else {
            step_line(&trial)
                .iter()
                .filter(|_| trial.step > shown_step)
                .for_each(out);
            figure_lines(&trial)
                .iter()
                .filter(|_| !is_running)
                .for_each(out);
            shown_step = shown_step.max(trial.step);
        }
        if !is_running {
            return Ok(trial);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let error = match client.get(&path).await {
            Ok(next) => {
                (trial, heard_at) = (next, Instant::now());
                continue;
            }
            Err(error) => error,
        };
        let is_final = matches!(&error, CallError::Refused(problem) if problem.status < 500);
        if is_final || heard_at.elapsed() >= SILENCE_MAX {
            let id = &trial.id;
            let advice = format!("the verdict is not known; see `raftgate trial show {id}`");
            return Err(error).context(advice);
        }
    }
}

fn step_line(trial: &Trial) -> Option<String> {
    let Trial { step, share, .. } = *trial;
    let nodes = match trial.nodes[..] {
        [only] if step == 1 => format!("node {only}"),
        _ => "all nodes".to_owned(),
    };
    (step > 0).then(|| format!("step {step} of 3: {share}% of the affected requests on {nodes}"))
}

fn figure_lines(trial: &Trial) -> Vec<String> {
    let Some(groups) = &trial.groups else {
        return Vec::new();
    };
    let row = |name: &str, group: &TrialGroup| {
        let counts = [
            group.requests,
            group.server_errors,
            group.client_errors,
            group.redirects,
            group.slow,
            group.expected,
        ];
        let counts = counts.map(|count| count.to_string());
        Vec::from_iter([format!("  {name}")].into_iter().chain(counts))
    };
    let headings = [
        "",
        "REQUESTS",
        "5XX",
        "4XX",
        "REDIRECTS",
        "SLOW",
        "EXPECTED",
    ];
    let has_expected = groups.trial.expected + groups.control.expected > 0;
    let mut widths = vec![0; headings.len() - usize::from(!has_expected)];
    let rows = [row("trial", &groups.trial), row("control", &groups.control)];
    columns(&mut widths, Some(&headings), &rows)
}

/// Describes the end of a trial in one line.
fn summary(trial: &Trial) -> String {
    let requests = trial.groups.as_ref().map(|groups| groups.trial.requests);
    let requests = requests.map(|count| format!(" after {count} requests"));
    let elapsed = trial.groups.as_ref().map(|_| seconds(trial.elapsed as u64));
    let elapsed = elapsed.map(|elapsed| format!(" after {elapsed}"));
    match (trial.revision, &trial.reason) {
        (Some(revision), _) => {
            let promoted = styled(GOOD, "promoted");
            format!(
                "{promoted} as revision {revision}{}",
                requests.unwrap_or_default()
            )
        }
        (None, Some(reason)) => {
            let aborted = styled(BAD, "aborted");
            format!(
                "{aborted}{}: {}",
                elapsed.unwrap_or_default(),
                printable(reason)
            )
        }
        (None, None) => {
            let (elapsed, length) = (seconds(trial.elapsed as u64), seconds(trial.seconds));
            format!("running for {elapsed} of {length}")
        }
    }
}

fn print_summary(trial: &Trial) {
    out(summary(trial));
    trial
        .warnings
        .iter()
        .for_each(|text| warning(&printable(text)));
}

/// Prints the end of a trial, and fails if it was aborted.
fn print_verdict(trial: &Trial) -> anyhow::Result<()> {
    print_summary(trial);
    if trial.revision.is_some() {
        return Ok(());
    }
    let is_slow = |it: &raftgate_api::TrialGroups| 2 * it.control.slow < it.trial.slow;
    let advice = match (trial.cause.as_deref(), &trial.suggestion) {
        (_, Some(expected)) => format!("; if this is intended, add --expect {expected}"),
        (Some("worse"), _) if trial.groups.as_ref().is_some_and(is_slow) => {
            "; if this is intended, raise --slow-after".to_owned()
        }

        (Some("quiet"), _) => "; try it for longer, or add --if-quiet promote".to_owned(),
        _ => String::new(),
    };
    bail!(TooHarmful(format!("nothing was changed{advice}")))
}

/// Runs a command under `trial`.
pub(crate) async fn run(client: &Client, command: &TrialCommand) -> anyhow::Result<()> {
    let end = async |path: String| {
        let trial: Trial = client.change(Method::POST, &path, &()).await?;
        print_summary(&trial);
        Ok(())
    };
    match *command {
        TrialCommand::Promote { id } => end(format!("/v1/trials/{id}/promote")).await,
        TrialCommand::Abort { id } => end(format!("/v1/trials/{id}/abort")).await,
        TrialCommand::List { output } => {
            let trials = print_or_parse(client.get("/v1/trials").await?, output)?;
            trials.iter().for_each(print_list);
            Ok(())
        }
        TrialCommand::Show {
            id,
            wait: waits,
            output,
        } => {
            let response = client.get(&format!("/v1/trials/{id}")).await?;
            let Some(trial) = print_or_parse::<Trial>(response, output)? else {
                return Ok(());
            };
            print_changes(&trial);
            if waits {
                return print_verdict(&wait(client, trial).await?);
            }
            step_line(&trial)
                .into_iter()
                .chain(figure_lines(&trial))
                .for_each(out);
            print_summary(&trial);
            Ok(())
        }
    }
}

fn print_changes(trial: &Trial) {
    let message = trial.message.iter().map(|it| format!(": {it}")).join("");
    let Trial {
        id,
        actor,
        started_at,
        ..
    } = trial;
    out(printable(&format!(
        "trial {id} by {actor} at {started_at}{message}"
    )));
    for change in &trial.changes {
        let tense = if trial.revision.is_some() {
            ""
        } else {
            "would be "
        };
        out(format!(
            "{} {} {tense}{}",
            change.kind, change.name, change.change
        ));
    }
    if trial.changes_omitted > 0 {
        out(format!("and {} more", trial.changes_omitted));
    }
}

fn print_list(trials: &Trials) {
    if trials.items.is_empty() {
        return note("no trials; start one with `raftgate apply -f FILE --trial`");
    }
    let row = |trial: &Trial| {
        let first = trial
            .changes
            .first()
            .map(|it| format!("{} {}", it.kind, it.name));
        let more = (trial.changes.len() + trial.changes_omitted).saturating_sub(1);
        let more = (more > 0).then(|| format!(" and {more} more"));
        vec![
            trial.id.clone(),
            trial.started_at.clone(),
            printable(&trial.actor),
            trial.state.clone(),
            or_dash(trial.cause.as_ref()),
            or_dash(trial.revision),
            first.into_iter().chain(more).collect(),
        ]
    };
    let headings = [
        "ID", "STARTED", "BY", "STATE", "CAUSE", "REVISION", "CHANGES",
    ];
    table(&headings, &Vec::from_iter(trials.items.iter().map(row)));
}
