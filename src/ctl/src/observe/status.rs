//! The `status` command, which shows the problems and the nodes.

use anyhow::bail;
use itertools::Itertools as _;
use raftgate_api::findings::{RELATED_MAX, Rendered};
use raftgate_api::{Alert, NodeStatus, Status, Stretch};
use serde::Deserialize as _;
use serde_json::Value;

use super::{FIGURE_HEADINGS, figure_cells, printable, warn_missing};
use crate::arguments::Output;
use crate::client::Client;
use crate::output::print::{
    BAD, DIM, GOOD, STRONG, WARN, or_dash, out, print_or_parse, styled, table, warning,
};

/// Runs `status`. With `checks`, it fails if there is a problem that is not recovering. A notice
/// counts only with `notices`.
pub(crate) async fn run(
    client: &Client,
    output: Output,
    checks: bool,
    notices: bool,
) -> anyhow::Result<()> {
    let body: Value = client.get("/v1/status").await?;
    let status = Status::deserialize(&body)?;
    if let Some(status) = print_or_parse::<Status>(body, output)? {
        print(&status);
    }
    let recovering = status.problems.iter().filter(|it| it.recovering).count();
    let noticed = status
        .problems
        .iter()
        .filter(|problem| notices && problem.is_notice())
        .count();
    match status.problem_count.saturating_sub(recovering) + noticed {
        count @ 1.. if checks && (count == 1 || problems(&status).count() == 1) => {
            bail!("the cluster has a problem")
        }
        count @ 2.. if checks => bail!("the cluster has {count} problems"),
        _ => Ok(()),
    }
}

fn print(status: &Status) {
    print_summary(status);
    out("");
    print_problems(status);
    out("");
    let headings = ["NODE", "ROLE", "ADMIN ADDRESS", "REVISION"];
    let rows: Vec<_> = status.nodes.iter().map(|it| row(it, status)).collect();
    table(&[&headings[..], &FIGURE_HEADINGS].concat(), &rows);
    status
        .warnings
        .iter()
        .for_each(|text| warning(&printable(text)));
    warn_missing(&status.missing);
}

fn print_summary(status: &Status) {
    let is_live = |node: &&NodeStatus| {
        let member = &node.member;
        member.reachable && member.diverged.is_none() && member.published >= Some(status.revision)
    };
    out(format!(
        "{}: revision {} is live on {} of {} nodes",
        styled(STRONG, format!("cluster {}", status.cluster_name)),
        status.revision,
        status.nodes.iter().filter(is_live).count(),
        status.nodes.len()
    ));
    match status.failures_tolerated {
        None => {}
        Some(0) => out("tolerance: survives no failure of a voter"),
        Some(1) => out("tolerance: survives the failure of 1 voter"),
        Some(count) => out(format!("tolerance: survives the failure of {count} voters")),
    }
    for node in status
        .nodes
        .iter()
        .filter(|node| node.member.role == "voter")
    {
        if let Some(Stretch { factor, cause }) = &node.stretch {
            out(format!(
                "timing: stretched {factor} times on node {}, because its {} is slow",
                node.member.id,
                printable(cause)
            ));
        }
    }
    if let Some(goal) = status.voter_goal {
        let spares = status
            .spares
            .iter()
            .map(|id| format!("node {id}"))
            .pad_using(1, |_| "none".to_owned())
            .join(", ");
        out(format!(
            "voters: automatic, with a goal of {goal}; spares: {spares}"
        ));
    }
    let counts = status.counts.iter().filter(|(_, count)| **count > 0);
    let counts = counts
        .map(|(kind, count)| format!("{kind} {count}"))
        .join(", ");
    if !counts.is_empty() {
        out(format!("resources: {counts}"));
    }
    if let Some(since) = &status.history_since {
        out(format!(
            "history: back to revision {}, with changes since {since}",
            status.oldest_revision
        ));
    }
    if let Some(time) = &status.last_backup {
        out(format!("last backup: {time}"));
    }
}

/// Returns the problems of a cluster, with one for each cause.
fn problems(status: &Status) -> impl Iterator<Item = &Rendered> {
    let findings = status.findings.iter();
    findings.filter(|finding| finding.alert.is_some())
}

fn print_problems(status: &Status) {
    for mut problem in problems(status).cloned() {
        let related = std::mem::take(&mut problem.related);
        let count = problem.count;
        print_problem(&problem.into());
        for text in &related {
            out(format!("  Also: {}", printable(text)));
        }
        if related.len() == RELATED_MAX && count > RELATED_MAX + 1 {
            out(format!(
                "  {count} problems have this cause; see `raftgate status -o yaml`."
            ));
        }
    }
    let counted = status
        .problems
        .iter()
        .filter(|problem| !problem.is_notice());
    match status.problem_count.saturating_sub(counted.count()) {
        0 if status.problems.is_empty() && !status.missing.is_empty() => {
            out(styled(WARN, "no problems on the nodes that respond"))
        }
        0 if status.problems.is_empty() => out(styled(GOOD, "no problems")),
        0 => {}
        more => out(format!("and {more} more problems")),
    }
}

pub(super) fn print_problem(alert: &Alert) {
    let style = if alert.severity == "critical" {
        BAD
    } else {
        WARN
    };
    let severity = match alert.recovering {
        true => styled(GOOD, "recovering:"),
        false => styled(style, format!("{}:", alert.severity)),
    };
    let since = alert
        .since
        .as_ref()
        .map(|since| format!(" (since {since})"));
    let since = styled(DIM, since.unwrap_or_default());
    out(format!("{severity} {}{since}", printable(&alert.text)));
    out(format!("  {}", printable(&alert.detail)));
    if let Some(revision) = alert.revision {
        out(format!(
            "  See `raftgate history {revision}` and `raftgate undo {revision}`."
        ));
    }
}

fn row(node: &NodeStatus, status: &Status) -> Vec<String> {
    let member = &node.member;
    let role = match member.reachable {
        false => format!("{} (unreachable)", member.shown_role()),
        true if status.leader == Some(member.id) => "leader".to_owned(),
        true => member.shown_role().to_owned(),
    };
    let own = [
        member.id.to_string(),
        role,
        member.admin_address.clone(),
        or_dash(member.published),
    ];
    [&own[..], &figure_cells(node.traffic.as_ref())].concat()
}
