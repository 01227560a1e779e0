//! The `tail` command, which prints live requests.

use std::io;

use itertools::Itertools as _;
use raftgate_api::TailNotice;
use raftgate_observe::kept::describe_grpc_status;
use serde::Deserialize as _;
use serde_json::Value;

use super::{milliseconds, printable, with_parameters};
use crate::arguments::{Output, RequestArguments};
use crate::client::Client;
use crate::output::print::{STRONG, columns, ignore_broken_pipe, note, styled, write, write_event};

/// The number of characters in a line, unless `--wide` is given.
const WIDTH: usize = 80;
const HEADINGS: [&str; 8] = [
    "TIME", "NODE", "STATUS", "DURATION", "ROUTE", "ENDPOINT", "REQUEST", "ERROR",
];

/// Returns the query parameters for the filters.
pub(super) fn parameters(
    RequestArguments { requester, flags }: &RequestArguments,
) -> Vec<(&'static str, Option<String>)> {
    vec![
        ("id", requester.id.clone()),
        ("consumer", requester.consumer.clone()),
        ("client", requester.client.clone()),
        ("route", flags.filter.route.clone()),
        ("service", flags.filter.service.clone()),
        ("host", flags.host.clone()),
        ("status", flags.status.clone()),
        ("minDuration", flags.min_duration.clone()),
        ("limit", flags.limit.map(|limit| limit.to_string())),
    ]
}

/// Runs `tail` until it is interrupted or the node ends the stream.
pub(crate) async fn run(client: &Client, arguments: RequestArguments) -> anyhow::Result<()> {
    let path = with_parameters("/v1/tail", &parameters(&arguments));
    let arguments = arguments.flags;
    let mut widths = [12, 4, 6, 8, 16, 15, 0, 0];
    let mut headings = Some(&HEADINGS[..]);
    let print = |line: &[u8]| -> io::Result<()> {
        let event: Value = serde_json::from_slice(line)?;
        match TailNotice::deserialize(&event) {
            Ok(notice) if notice.notice == "ended" => note(format!("ended: {}", notice.detail)),
            Ok(notice) => note(notice.detail),
            Err(_) if arguments.output == Output::Table && !arguments.wide => {
                let headings = headings.take().map(|it| styled(STRONG, narrow_line(it)));
                write(&Vec::from_iter(
                    headings.into_iter().chain(narrow_lines(&event)),
                ))?;
            }
            Err(_) if arguments.output == Output::Table => {
                // One long path must not widen all later lines.
                widths[6] = 0;
                write(&columns(&mut widths, headings.take(), &[row(&event)]))?;
            }
            Err(_) => write_event(&event, line, arguments.output)?,
        }
        Ok(())
    };
    ignore_broken_pipe(client.download_lines(&path, print).await.map(drop))
}

/// Shortens a text to `width` characters.
pub(super) fn clipped(text: &str, width: usize) -> String {
    match text.chars().count() > width {
        true => text.chars().take(width - 1).chain(['…']).collect(),
        false => text.to_owned(),
    }
}

/// Formats the main cells of a [`row`].
fn narrow_line(cells: &[impl AsRef<str>]) -> String {
    let [time, status, duration, route, request] =
        [0, 2, 3, 4, 6].map(|index| cells[index].as_ref());
    let line = format!(
        "{time:8.8} {status:6} {duration:>8} {:15} {request}",
        clipped(route, 15)
    );
    clipped(&line, WIDTH)
}

/// Returns a request's line. A failure gets a second one, with its node, endpoint and reason.
fn narrow_lines(request: &Value) -> Vec<String> {
    let cells = row(request);
    let (node, endpoint, reason) = (&cells[1], &cells[5], &cells[7]);
    let has_failed = !reason.is_empty() || request["status"].as_u64() >= Some(500);
    let place = format!("node {node}");
    let facts = [&place, endpoint, reason]
        .into_iter()
        .filter(|it| !matches!(it.as_str(), "" | "-"));
    let second = has_failed.then(|| clipped(&format!("{:9}{}", "", facts.format(", ")), WIDTH));
    [narrow_line(&cells)].into_iter().chain(second).collect()
}

fn row(request: &Value) -> Vec<String> {
    let text = |field: &str| request[field].as_str().filter(|text| !text.is_empty());
    let or_empty = |field| text(field).unwrap_or_default();
    let cache = match (text("cache"), text("cacheDetail")) {
        (Some(result), Some(detail)) => format!("cache {result}, not stored: {detail}"),
        (result, _) => result.map(|it| format!("cache {it}")).unwrap_or_default(),
    };
    let grpc_error = request["grpcStatus"].as_u64().filter(|status| *status > 0);
    let grpc_error = grpc_error.map(describe_grpc_status);
    let reason = text("refusal")
        .or(text("error"))
        .or(grpc_error.as_deref())
        .unwrap_or(&cache);
    let early_end = text("result").filter(|result| matches!(*result, "broken" | "abandoned"));
    let trial = text("trial").map(|id| format!("trial {id}"));
    let remarks = trial
        .as_deref()
        .into_iter()
        .chain(early_end)
        .chain([reason]);
    let cells = [
        or_empty("time").get(11..23).unwrap_or_default(),
        &request["node"].to_string(),
        &request
            .get("countedStatus")
            .unwrap_or(&request["status"])
            .to_string(),
        &milliseconds(request["duration"].as_f64().unwrap_or_default()),
        text("route").unwrap_or("-"),
        text("endpoint").unwrap_or("-"),
        &format!(
            "{} {}{}",
            text("method").unwrap_or(or_empty("protocol")),
            or_empty("host"),
            or_empty("path")
        ),
        &remarks.filter(|it| !it.is_empty()).join(", "),
    ];
    cells.map(printable).into()
}
