//! Prints the largest callers, the open requests, and the requests that a policy would have refused.

use itertools::Itertools as _;
use raftgate_api::{CallerTraffic, Callers, OpenRequest, OpenRequests, PolicyReport};

use super::requests::TARGET_WIDTH;
use super::tail::{clipped, parameters};
use super::{printable, warn_missing, with_parameters};
use crate::arguments::RequestArguments;
use crate::client::Client;
use crate::configure::stored::segment;
use crate::output::print::{STRONG, note, or_dash, out, print_or_parse, styled, table};

/// Prints the table of `top --by`.
pub(super) fn print_callers(heading: &str, callers: &Callers) {
    let row = |name: &str, caller: &CallerTraffic| {
        let share = |count: u64| {
            or_dash(
                (caller.requests > 0)
                    .then(|| format!("{:.1}%", 100.0 * count as f64 / caller.requests as f64)),
            )
        };
        vec![
            name.to_owned(),
            format!("{:.1}", caller.rate),
            caller.open.to_string(),
            format!("{:.1}%", 100.0 * caller.time_share),
            share(caller.refused),
            share(caller.failed),
        ]
    };
    let mut rows = vec![row("(total)", &callers.total)];
    rows.extend(callers.items.iter().map(|caller| row(&caller.name, caller)));
    table(
        &[
            heading,
            "REQUESTS/S",
            "OPEN",
            "BACKEND TIME",
            "REFUSED",
            "FAILED",
        ],
        &rows,
    );
    if callers.error > 0.0 {
        note(format!(
            "there are too many callers to count each, so a rate may be up to {:.1}/s too low",
            callers.error.max(0.1)
        ));
    }
    warn_missing(&callers.missing);
}

/// Runs `requests --open`.
pub(crate) async fn open(client: &Client, arguments: &RequestArguments) -> anyhow::Result<()> {
    let response = client
        .get(&with_parameters(
            "/v1/open-requests",
            &parameters(arguments),
        ))
        .await?;
    let Some(found) = print_or_parse::<OpenRequests>(response, arguments.flags.output)? else {
        return Ok(());
    };
    let is_wide = arguments.flags.wide;
    let mut headings = vec![
        "AGE",
        "NODE",
        "CLIENT",
        "CONSUMER",
        "REQUEST",
        "ROUTE",
        "WAITS FOR",
        "SERVICE",
        "ENDPOINT",
    ];
    headings.truncate(if is_wide { 9 } else { 7 });
    let row = |request: &OpenRequest| {
        let target = format!("{} {}{}", request.method, request.host, request.path);
        let cells = [
            &format!("{:.1}s", request.duration),
            &request.node.to_string(),
            &request.client,
            &request.consumer,
            &clipped(&target, if is_wide { usize::MAX } else { TARGET_WIDTH }),
            &request.route,
            &request.waits_for,
            &request.service,
            &request.endpoint,
        ];
        let cells = cells.into_iter().take(headings.len());
        cells
            .map(|cell| or_dash((!cell.is_empty()).then(|| printable(cell))))
            .collect()
    };
    if !found.items.is_empty() {
        table(&headings, &found.items.iter().map(row).collect_vec());
    } else if found.missing.is_empty() {
        out("no open request matches");
    }
    if found.matches > found.items.len() as u64 {
        note(format!(
            "shown: the oldest {} of {}; add a filter, or raise --limit",
            found.items.len(),
            found.matches
        ));
    }
    warn_missing(&found.missing);
    Ok(())
}

/// Runs `describe policy NAME`.
pub(super) async fn describe_policy(client: &Client, name: &str) -> anyhow::Result<()> {
    let report: PolicyReport = client
        .get(&format!("/v1/policies/{}/report", segment(name)))
        .await?;
    out(styled(STRONG, format!("Policy {name}\n")));
    let sections = report.sections.iter();
    let rows = sections.map(|section| {
        vec![
            section.name.clone(),
            printable(&section.summary),
            or_dash(section.would_refuse),
        ]
    });
    table(
        &["SECTION", "SETTING", "WOULD HAVE REFUSED"],
        &rows.collect_vec(),
    );
    if !report.callers.is_empty() {
        let callers = report.callers.iter();
        let rows = callers.map(|caller| {
            vec![
                format!("{} {}", caller.kind, caller.name),
                caller.requests.to_string(),
            ]
        });
        out("");
        table(&["CALLER", "WOULD HAVE BEEN REFUSED"], &rows.collect_vec());
    }
    if let Some(since) = &report.since {
        note(format!(
            "the first was at {since}; the counts begin again when the policy changes or a node restarts"
        ));
    }
    if report.error > 0 {
        note(format!(
            "a caller's count may be up to {} too low",
            report.error
        ));
    }
    warn_missing(&report.missing);
    Ok(())
}
