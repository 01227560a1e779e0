//! Draws `timeline.html`. Each operation is a bar in its process's row, with its request and
//! response as hover text. Fault windows are shaded.
//!
//! A process is retired after an unknown outcome, so there can be many processes. They therefore
//! share a row if their lifetimes do not overlap. Long histories are sampled, giving priority to
//! operations that did not succeed.

use std::collections::HashMap;

use super::chart::{colour_of, escape, name_of, push, seconds};
use crate::check::fault::Faults;
use crate::check::operation::Operation;
use crate::history::{Kind, Op, Process};
use crate::test::{Outcome, Results, Test};

/// The maximum number of operations drawn.
const BARS_MAX: usize = 10_000;
/// The maximum length of an operation's hover text, in characters.
const TEXT_MAX: usize = 400;
const SECOND_PX: f64 = 120.0;
const WIDTH_PX_MAX: f64 = 100_000.0;
const ROW_PX: f64 = 14.0;
const TOP_PX: f64 = 24.0;

const STYLE: &str = "body{font:13px \
                     sans-serif;margin:12px}table{border-collapse:collapse}td{padding:2px \
                     10px;vertical-align:top}.chart{overflow-x:auto;border:1px solid \
                     #aaa;margin-top:12px}.ok{fill:#6fa8dc}.info{fill:#e69138}.fail{fill:#\
                     cc0066}rect:hover{stroke:#000}";

/// Draws the page.
pub(crate) fn draw(
    test: &Test,
    results: &Results,
    operations: &[Operation<'_>],
    faults: &Faults<'_>,
) -> String {
    let clients: Vec<&Operation<'_>> = operations
        .iter()
        .filter(|operation| matches!(operation.invoke.process, Process::Client(_)))
        .collect();
    let length = operations
        .iter()
        .map(|operation| operation.end.unwrap_or(operation.invoke).time)
        .max()
        .unwrap_or(0);
    let pixels = (seconds(length) * SECOND_PX).clamp(300.0, WIDTH_PX_MAX);
    let x = |time: u64| seconds(time.min(length)) / seconds(length.max(1)) * pixels;
    let (rows, count) = rows(&clients, length);
    let drawn = choose(&clients);
    let height = TOP_PX + f64::from(count) * ROW_PX + 6.0;
    let mut page = String::from(
        "<!doctype html>\n<html><head><meta charset=\"utf-8\"><title>timeline</title>",
    );
    push(
        &mut page,
        format_args!(
            "<style>{STYLE}</style></head><body>\n{}",
            head(test, results)
        ),
    );
    let all = clients.len();
    let part = if drawn.len() < all {
        format!("Drawn: {} of {all} operations.", drawn.len())
    } else {
        format!("{all} operations.")
    };
    push(
        &mut page,
        format_args!(
            "<p>{part} Each row shows processes that do not overlap in time. Shaded columns are \
             faults.</p>\n"
        ),
    );
    push(
        &mut page,
        format_args!(
            r#"<div class="chart"><svg width="{pixels:.0}" height="{height:.0}" font-size="11">"#
        ),
    );
    for window in &faults.windows {
        let left = x(window.begin);
        let right = x(window.end);
        let width = (right - left).max(2.0);
        let name = escape(&name_of(window));
        let shade = format_args!(
            "<rect x=\"{left:.1}\" y=\"0\" width=\"{width:.1}\" height=\"{height:.0}\" \
             fill=\"{}\" fill-opacity=\"0.25\"><title>{name}</title></rect>\n",
            colour_of(window)
        );
        push(&mut page, shade);
    }
    let every = (SECOND_PX * seconds(length) / pixels).ceil().max(1.0);
    let marks = std::iter::successors(Some(0.0), |second| Some(second + every))
        .take_while(|second| *second <= seconds(length));
    for second in marks {
        let left = second / seconds(length.max(1)) * pixels;
        push(
            &mut page,
            format_args!("<text x=\"{left:.0}\" y=\"12\">{second:.0} s</text>\n"),
        );
    }
    for operation in drawn {
        let row = rows.get(&operation.invoke.process).copied().unwrap_or(0);
        let end = operation.end.map_or(length, |end| end.time);
        let left = x(operation.invoke.time);
        let top = TOP_PX + f64::from(row) * ROW_PX;
        let width = (x(end) - left).max(2.0);
        let class = class_of(operation);
        let bar = format_args!(
            "<rect class=\"{class}\" x=\"{left:.1}\" y=\"{top:.0}\" width=\"{width:.1}\" \
             height=\"{:.0}\"><title>{}</title></rect>\n",
            ROW_PX - 2.0,
            escape(&text_of(operation))
        );
        push(&mut page, bar);
    }
    page.push_str("</svg></div></body></html>\n");
    page
}

/// Formats the overall outcome, the replay command and the verdicts.
fn head(test: &Test, results: &Results) -> String {
    let mut head = String::new();
    let overall = outcome_name(crate::check::overall(results));
    push(
        &mut head,
        format_args!(
            "<h1>{overall}</h1><p>Seed {}. Again: <code>{}</code></p><table>\n",
            test.seed,
            escape(&test.command)
        ),
    );
    for verdict in &results.verdicts {
        let name = escape(&verdict.name);
        let outcome = outcome_name(verdict.outcome);
        let detail = escape(&verdict.detail);
        push(
            &mut head,
            format_args!("<tr><td>{name}</td><td>{outcome}</td><td>{detail}</td></tr>\n"),
        );
    }
    head.push_str("</table>\n");
    head
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Pass => "pass",
        Outcome::Fail => "FAIL",
        Outcome::Unknown => "unknown",
        Outcome::NotTested => "not tested",
    }
}

/// Assigns a row to each process, and also returns the number of rows. Processes that do not
/// overlap in time share a row.
fn rows(operations: &[&Operation<'_>], length: u64) -> (HashMap<Process, u32>, u32) {
    let mut spans: HashMap<Process, (u64, u64)> = HashMap::new();
    for operation in operations {
        let begin = operation.invoke.time;
        let end = operation.end.map_or(length, |end| end.time);
        let span = spans
            .entry(operation.invoke.process)
            .or_insert((begin, end));
        *span = (span.0.min(begin), span.1.max(end));
    }
    let mut spans: Vec<(u64, u64, Process)> = spans
        .into_iter()
        .map(|(process, (begin, end))| (begin, end, process))
        .collect();
    spans.sort_unstable();
    let mut free_at: Vec<u64> = Vec::new();
    let mut rows = HashMap::new();
    for (begin, end, process) in spans {
        let row = free_at
            .iter()
            .position(|free| *free < begin)
            .unwrap_or(free_at.len());
        match free_at.get_mut(row) {
            Some(free) => *free = end,
            None => free_at.push(end),
        }
        rows.insert(process, u32::try_from(row).unwrap_or(u32::MAX));
    }
    (rows, u32::try_from(free_at.len()).unwrap_or(u32::MAX))
}

/// Selects the operations to draw. Up to half of the limit is used for unsuccessful operations, and
/// the rest is filled with an evenly spaced sample of successful operations.
fn choose<'a, 'b>(operations: &[&'b Operation<'a>]) -> Vec<&'b Operation<'a>> {
    let (ok, other): (Vec<_>, Vec<_>) = operations
        .iter()
        .copied()
        .partition(|operation| operation.is_ok());
    let mut drawn = even(
        &other,
        if operations.len() > BARS_MAX {
            BARS_MAX / 2
        } else {
            BARS_MAX
        },
    );
    drawn.extend(even(&ok, BARS_MAX - drawn.len()));
    drawn
}

fn even<T: Copy>(all: &[T], most: usize) -> Vec<T> {
    all.iter()
        .copied()
        .step_by(all.len().div_ceil(most.max(1)).max(1))
        .collect()
}

fn class_of(operation: &Operation<'_>) -> &'static str {
    match operation.outcome() {
        Kind::Ok => "ok",
        Kind::Fail => "fail",
        Kind::Invoke | Kind::Info => "info",
    }
}

fn text_of(operation: &Operation<'_>) -> String {
    let summary = match operation.op() {
        Op::Read { keys, seen } => {
            let keys = keys
                .iter()
                .map(u32::to_string)
                .collect::<Vec<_>>()
                .join(" ");
            let seen = seen.as_ref().map(|seen| {
                let items = seen.items.iter().map(|item| {
                    item.map_or_else(
                        || "none".to_owned(),
                        |(own, value)| format!("{own}={value}"),
                    )
                });
                format!(
                    ": {} at revision {}",
                    items.collect::<Vec<_>>().join(" "),
                    seen.revision
                )
            });
            format!("read {keys}{}", seen.unwrap_or_default())
        }
        Op::Write {
            writes,
            preconditions,
            idempotency_key,
            made,
        } => {
            let writes = writes
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect::<Vec<_>>()
                .join(" ");
            let conditions = preconditions
                .iter()
                .map(|(key, revision)| format!(" if {key} is at {revision}"))
                .collect::<String>();
            let key = idempotency_key
                .as_ref()
                .map(|key| format!(" once as {key}"))
                .unwrap_or_default();
            let made = made.as_ref().map(|made| {
                format!(
                    ": revision {}{}",
                    made.revision,
                    if made.changed { "" } else { ", unchanged" }
                )
            });
            format!(
                "write {writes}{conditions}{key}{}",
                made.unwrap_or_default()
            )
        }
        Op::ReadAll { seen } => {
            let seen = seen.as_ref().map(|seen| {
                format!(
                    ": {} routes at revision {}",
                    seen.items.len(),
                    seen.revision
                )
            });
            format!("read all{}", seen.unwrap_or_default())
        }
        Op::Watch { after, seen, .. } => {
            let last = seen.as_ref().and_then(|watched| watched.deliveries.last());
            let until = last
                .map(|last| format!(" until {}", last.revision))
                .unwrap_or_default();
            format!("watch after {after}{until}")
        }
        Op::Poll { seen } => {
            let seen = seen.as_ref().map(|seen| {
                format!(
                    ": revision {} digest {} life {}",
                    seen.revision, seen.digest, seen.life
                )
            });
            format!("poll{}", seen.unwrap_or_default())
        }
        Op::Request { key, response } => {
            let response = response.as_ref().map(|response| {
                let number = |number: Option<u64>| {
                    number.map_or_else(|| "none".to_owned(), |number| number.to_string())
                };
                let backend = response.backend.as_deref().unwrap_or("no backend");
                format!(
                    ": {} value {} revision {} by {backend}",
                    response.status,
                    number(response.value),
                    number(response.revision)
                )
            });
            format!("request {key}{}", response.unwrap_or_default())
        }
        Op::Status { seen: Some(seen) } => format!("term {}: {:?}", seen.term, seen.problems),
        Op::Status { seen: None } => "status".to_owned(),
        Op::Ready { id: Some(id), .. } => format!("ready with ID {id}"),
        Op::Ready { id: None, .. } => "ready".to_owned(),
        Op::Membership { change, .. } => format!("membership: {change}"),
        Op::Fault { name, .. } => name.clone(),
        Op::End { .. } => "end".to_owned(),
    };
    let error = operation
        .end
        .and_then(|end| end.error.as_deref())
        .map(|error| format!("\n{error}"))
        .unwrap_or_default();
    let took = operation
        .end
        .map(|end| {
            format!(
                " in {:.1} ms",
                seconds(end.time - operation.invoke.time) * 1e3
            )
        })
        .unwrap_or_default();
    let text = format!(
        "{summary}\n{}, {:?}{took} at {:.3} s{error}",
        operation.place(),
        operation.outcome(),
        seconds(operation.invoke.time)
    );
    text.chars().take(TEXT_MAX).collect()
}
