//! The `tail` command, which prints live requests.

use std::io;

use serde::Deserialize as _;
use serde_json::Value;

use super::{milliseconds, printable, with_parameters};
use crate::api::TailNotice;
use crate::arguments::{Output, TailArguments};
use crate::client::Client;
use crate::print::{columns, ignore_broken_pipe, note, write, write_event};

const HEADINGS: [&str; 8] = [
    "TIME", "NODE", "STATUS", "DURATION", "ROUTE", "ENDPOINT", "REQUEST", "ERROR",
];

/// Runs `tail` until it is interrupted or the node ends the stream.
pub(crate) async fn run(client: &Client, arguments: TailArguments) -> anyhow::Result<()> {
    let path = with_parameters(
        "/v1/tail",
        &[
            ("route", arguments.filter.route),
            ("service", arguments.filter.service),
            ("host", arguments.host),
            ("status", arguments.status),
            ("minDuration", arguments.min_duration),
            ("limit", arguments.limit.map(|limit| limit.to_string())),
        ],
    );
    let mut widths = [12, 4, 6, 8, 16, 15, 0, 0];
    let mut headings = Some(&HEADINGS[..]);
    let print = |line: &[u8]| -> io::Result<()> {
        let event: Value = serde_json::from_slice(line)?;
        match TailNotice::deserialize(&event) {
            Ok(notice) if notice.notice == "ended" => note(format!("ended: {}", notice.detail)),
            Ok(notice) => note(notice.detail),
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

fn row(request: &Value) -> Vec<String> {
    let text = |field: &str| request[field].as_str().filter(|text| !text.is_empty());
    let or_empty = |field| text(field).unwrap_or_default();
    let cells = [
        or_empty("time").get(11..23).unwrap_or_default(),
        &request["node"].to_string(),
        &request["status"].to_string(),
        &milliseconds(request["duration"].as_f64().unwrap_or_default()),
        text("route").unwrap_or("-"),
        text("endpoint").unwrap_or("-"),
        &format!(
            "{} {}{}",
            text("method").unwrap_or(or_empty("protocol")),
            or_empty("host"),
            or_empty("path")
        ),
        text("refusal").or(text("error")).unwrap_or_default(),
    ];
    cells.map(printable).into()
}
