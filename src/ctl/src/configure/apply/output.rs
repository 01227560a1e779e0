//! Prints a node's response to a write.

use std::collections::BTreeMap;
use std::iter;

use raftgate_api::{Change, OperationCounts, ResourceResult, WriteResult};

use crate::arguments::ApplyArguments;
use crate::client::Client;
use crate::output::confirmation::print_live;
use crate::output::findings::print_findings;
use crate::output::print::{DIM, GOOD, WARN, note, out, styled};

/// The maximum number of resources to list individually. Larger changes are printed as counts.
const LINES_MAX: usize = 20;

/// Prints the response to a write.
pub(crate) fn print_written(response: &WriteResult) {
    print(response, usize::MAX);
}

/// Prints the response to a write. If the write has `waited` for all members, fails unless they have confirmed it.
pub(crate) fn print_awaited(
    client: &Client,
    response: &WriteResult,
    waited: bool,
) -> anyhow::Result<()> {
    print_written(response);
    confirm(client, response, waited)
}

/// Prints the response to `apply`. Large changes are summarised unless `--verbose` is set.
pub(super) fn print_applied(
    client: &Client,
    response: &WriteResult,
    arguments: &ApplyArguments,
) -> anyhow::Result<()> {
    print(
        response,
        if arguments.verbose {
            usize::MAX
        } else {
            LINES_MAX
        },
    );
    confirm(client, response, arguments.wait)
}

fn confirm(client: &Client, response: &WriteResult, waited: bool) -> anyhow::Result<()> {
    if !waited {
        return Ok(());
    }
    let members = response.members.as_deref().unwrap_or_default();
    print_live(
        members,
        client.skipped_nodes(),
        &format!("revision {}", response.revision),
    )
}

fn print(response: &WriteResult, lines_max: usize) {
    print_findings(response);
    for finding in response
        .findings
        .iter()
        .filter(|finding| finding.count > 1 && lines_max == usize::MAX)
    {
        note(format!(
            "  {} concerns {}",
            finding.code,
            finding.subjects.join(", ")
        ));
    }
    lines(response, lines_max).iter().for_each(out);
}

fn lines(response: &WriteResult, lines_max: usize) -> Vec<String> {
    if response.dry_run == Some(true) {
        return changes(response, lines_max);
    }
    let WriteResult {
        revision,
        changed,
        ref results,
        ..
    } = *response;
    // Unchanged resources of a full configuration are only counted, not listed in `results`.
    let unchanged = response.unchanged.unwrap_or(0);
    let mut lines: Vec<String> = if results.len() > lines_max {
        let words = results
            .iter()
            .map(word)
            .chain(iter::repeat_n("unchanged", unchanged));
        vec![format!(
            "{} resources: {}",
            results.len() + unchanged,
            counts(words)
        )]
    } else {
        let coloured = |word| styled(if word == "unchanged" { DIM } else { GOOD }, word);
        let rest = (unchanged > 0 && response.operations.is_none())
            .then(|| format!("{unchanged} resources unchanged"));
        let line = |(result, word): (&ResourceResult, _)| {
            format!("{} {} {}", result.kind, result.name, coloured(word))
        };
        let words = results.iter().map(word);
        results.iter().zip(words).map(line).chain(rest).collect()
    };
    // A large change reports operation counts instead of `results`.
    if let Some(OperationCounts { put, delete }) = response.operations {
        let rest = if unchanged > 0 {
            format!(", {unchanged} unchanged")
        } else {
            String::new()
        };
        lines.push(format!("{put} resources written, {delete} deleted{rest}"));
    }
    lines.push(format!(
        "revision {revision}{}",
        if changed { "" } else { " (nothing changed)" }
    ));
    // If `members` is present, the request waited for all members, and `confirm` reports on
    // them.
    if response.live == Some(false) && response.members.is_none() {
        lines.push(styled(
            WARN,
            "the node that responded does not serve this revision yet",
        ));
    }
    lines
}

/// Returns the word that describes how a write affected a resource.
fn word(result: &ResourceResult) -> &str {
    match result.change.as_str() {
        "updated" => "changed",
        change => change,
    }
}

fn changes(response: &WriteResult, lines_max: usize) -> Vec<String> {
    let changes = response.changes.as_deref().unwrap_or_default();
    let mut lines: Vec<String> = if changes.len() > lines_max {
        let words = changes.iter().map(|change| change.change.as_str());
        vec![format!(
            "{} resources would change: {}",
            changes.len(),
            counts(words)
        )]
    } else {
        let line =
            |change: &Change| format!("{} {} would be {}", change.kind, change.name, change.change);
        changes.iter().map(line).collect()
    };
    match response.changes_omitted {
        Some(more) if more > 0 => lines.push(format!("and {more} more would change")),
        _ if lines.is_empty() => lines.push("nothing would change".to_owned()),
        _ => {}
    }
    lines
}

/// Counts each word and formats the totals, such as `3 changed, 12 created`.
fn counts<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut counts = BTreeMap::new();
    words.for_each(|word| *counts.entry(word).or_insert(0) += 1);
    counts
        .iter()
        .map(|(word, count)| format!("{count} {word}"))
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses a response, in which `changed` is true unless it is given.
    fn parsed(response: &Value) -> WriteResult {
        WriteResult {
            changed: response["changed"] != false,
            ..serde_json::from_value(response.clone()).unwrap()
        }
    }

    fn lines(response: &Value, lines_max: usize) -> Vec<String> {
        super::lines(&parsed(response), lines_max)
    }

    #[test]
    fn responses_of_any_size_are_printed() {
        let changed = |name, change| {
            json!({"kind": "Route", "name": name, "revision": 7,
            "created": false, "change": change})
        };
        let change = json!({"kind": "Route", "name": "a", "change": "created"});
        for (response, expected) in [
            (
                json!({"revision": 7,
                    "results": [changed("a", "deleted"), changed("b", "updated"), changed("c", "unchanged")]}),
                "Route a deleted\nRoute b changed\nRoute c unchanged\nrevision 7",
            ),
            (
                json!({"revision": 7, "changed": false, "results": []}),
                "revision 7 (nothing changed)",
            ),
            (
                json!({"revision": 7, "results": [], "live": false}),
                "revision 7\nthe node that responded does not serve this revision yet",
            ),
            (
                json!({"revision": 7, "results": [], "live": false, "members": []}),
                "revision 7",
            ),
            (
                json!({"revision": 8, "results": [], "operations": {"put": 12000, "delete": 3}}),
                "12000 resources written, 3 deleted\nrevision 8",
            ),
            (
                json!({"revision": 8, "results": [], "operations": {"put": 12000, "delete": 3}, "unchanged": 5}),
                "12000 resources written, 3 deleted, 5 unchanged\nrevision 8",
            ),
            (
                json!({"revision": 7, "results": [changed("a", "created")], "unchanged": 2}),
                "Route a created\n2 resources unchanged\nrevision 7",
            ),
            (
                json!({"dryRun": true, "changes": []}),
                "nothing would change",
            ),
            (
                json!({"dryRun": true, "changes": [change], "changesOmitted": 0}),
                "Route a would be created",
            ),
            (
                json!({"dryRun": true, "changes": [change], "changesOmitted": 12000}),
                "Route a would be created\nand 12000 more would change",
            ),
        ] {
            assert_eq!(
                anstream::adapter::strip_str(&lines(&response, LINES_MAX).join("\n")).to_string(),
                expected
            );
        }
    }

    #[test]
    fn many_resources_are_counted() {
        let result = |number: usize| {
            let change = match number {
                3 => "created",
                _ if number.is_multiple_of(3) => "updated",
                _ => "unchanged",
            };
            json!({"kind": "Route", "name": format!("r{number}"), "change": change})
        };
        let response = |count: usize| json!({"revision": 7, "results": (0..count).map(result).collect::<Vec<_>>()});
        assert_eq!(lines(&response(LINES_MAX), LINES_MAX).len(), LINES_MAX + 1);
        let summary = "21 resources: 6 changed, 1 created, 14 unchanged";
        assert_eq!(
            lines(&response(LINES_MAX + 1), LINES_MAX),
            [summary, "revision 7"]
        );
        assert_eq!(
            lines(&response(LINES_MAX + 1), usize::MAX).len(),
            LINES_MAX + 2
        );
        let mut with_unchanged = response(LINES_MAX + 1);
        with_unchanged["unchanged"] = json!(2_000);
        assert_eq!(
            lines(&with_unchanged, LINES_MAX)[0],
            "2021 resources: 6 changed, 1 created, 2014 unchanged"
        );
        let change = |number| {
            json!({"kind": "Route", "name": "r", "change": if number ==
            0 { "deleted" } else { "created" }})
        };
        let dry = json!({"dryRun": true, "changes": (0..30).map(change).collect::<Vec<_>>()});
        assert_eq!(
            lines(&dry, LINES_MAX),
            ["30 resources would change: 29 created, 1 deleted"]
        );
    }
}
