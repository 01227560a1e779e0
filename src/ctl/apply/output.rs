//! Prints a node's response to a write.

use std::collections::BTreeMap;
use std::iter;

use anyhow::bail;
use serde_json::Value;

use crate::ctl::arguments::ApplyArguments;
use crate::ctl::print::{DIM, GOOD, WARN, list, out, plain, styled, text, warning, warnings_of};

/// The maximum number of resources to list individually. Larger changes are printed as counts.
const LINES_MAX: usize = 20;

/// Prints the response to a write.
///
/// If `waited` is set, the write waited for all members. In that case, this function fails if a
/// reachable member does not serve the write yet.
pub(in crate::ctl) fn print_written(response: &Value, waited: bool) -> anyhow::Result<()> {
    print(response, usize::MAX, waited)
}

/// Prints the response to `apply`. Large changes are summarised unless `--verbose` is set.
pub(super) fn print_applied(response: &Value, arguments: &ApplyArguments) -> anyhow::Result<()> {
    print(
        response,
        if arguments.verbose {
            usize::MAX
        } else {
            LINES_MAX
        },
        arguments.wait,
    )
}

fn print(response: &Value, lines_max: usize, waited: bool) -> anyhow::Result<()> {
    warnings_of(response).iter().for_each(|text| warning(text));
    lines(response, lines_max).iter().for_each(out);
    if waited {
        check_live(
            response,
            &format!("revision {}", plain(response, "revision")),
        )
    } else {
        Ok(())
    }
}

fn lines(response: &Value, lines_max: usize) -> Vec<String> {
    if response.get("dryRun").and_then(Value::as_bool) == Some(true) {
        return changes(response, lines_max);
    }
    let revision = plain(response, "revision");
    let changed = response
        .get("changed")
        .and_then(Value::as_bool)
        .unwrap_or(true);
    let word = |result| word(result, changed.then_some(revision.as_str()));
    let results = list(response, "results");
    // Unchanged resources of a full configuration are only counted, not listed in `results`.
    let unchanged = response
        .get("unchanged")
        .and_then(Value::as_u64)
        .and_then(|count| usize::try_from(count).ok())
        .unwrap_or(0);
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
        let line = |result| {
            format!(
                "{} {} {}",
                text(result, "kind"),
                text(result, "name"),
                coloured(word(result))
            )
        };
        let rest = (unchanged > 0 && response.get("operations").is_none())
            .then(|| format!("{unchanged} resources unchanged"));
        results.iter().map(line).chain(rest).collect()
    };
    // A large change reports operation counts instead of `results`.
    if let Some(operations) = response.get("operations") {
        let rest = if unchanged > 0 {
            format!(", {unchanged} unchanged")
        } else {
            String::new()
        };
        lines.push(format!(
            "{} resources written, {} deleted{rest}",
            plain(operations, "put"),
            plain(operations, "delete")
        ));
    }
    lines.push(format!(
        "revision {revision}{}",
        if changed { "" } else { " (nothing changed)" }
    ));
    // If `members` is present, the request waited for all members, and `check_live` reports on
    // them.
    if response.get("live").and_then(Value::as_bool) == Some(false)
        && response.get("members").is_none()
    {
        lines.push(styled(
            WARN,
            "the node that responded does not serve this revision yet",
        ));
    }
    lines
}

/// Returns the word that describes how a write affected a resource. `new_revision` is the revision
/// that the write created, if any.
fn word<'a>(result: &'a Value, new_revision: Option<&str>) -> &'a str {
    match result.get("change").and_then(Value::as_str) {
        Some("updated") => "changed",
        Some(change) => change,
        // Older nodes omit `change`, so a delete cannot be distinguished from an update.
        None if result.get("created").and_then(Value::as_bool) == Some(true) => "created",
        None if new_revision == Some(plain(result, "revision").as_str()) => "changed",
        None => "unchanged",
    }
}

fn changes(response: &Value, lines_max: usize) -> Vec<String> {
    let changes = list(response, "changes");
    let mut lines: Vec<String> = if changes.len() > lines_max {
        let words = changes.iter().map(|change| text(change, "change"));
        vec![format!(
            "{} resources would change: {}",
            changes.len(),
            counts(words)
        )]
    } else {
        let line = |change| {
            format!(
                "{} {} would be {}",
                text(change, "kind"),
                text(change, "name"),
                text(change, "change")
            )
        };
        changes.iter().map(line).collect()
    };
    match response.get("changesOmitted").and_then(Value::as_u64) {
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

/// Prints how many members serve a write, and fails if a reachable member does not serve it yet.
/// `subject` names the write in the error.
pub(in crate::ctl) fn check_live(response: &Value, subject: &str) -> anyhow::Result<()> {
    let members = list(response, "members");
    let behind: Vec<String> = members
        .iter()
        .filter(|member| member.get("live").and_then(Value::as_bool) != Some(true))
        .map(|member| {
            format!(
                "node {}: at revision {}, {}",
                plain(member, "id"),
                plain(member, "revision"),
                plain(member, "reason")
            )
        })
        .collect();
    if response.get("live").and_then(Value::as_bool) == Some(true) {
        out(format!(
            "live on {} of {} members",
            members.len(),
            members.len()
        ));
        return Ok(());
    }
    let down = members
        .iter()
        .filter(|member| text(member, "reason").starts_with("no response"))
        .count();
    if down > 0 && down == behind.len() {
        behind.iter().for_each(|member| {
            warning(&format!(
                "{member}; it will receive the change when it recovers"
            ))
        });
        out(format!(
            "live on {} of {} members",
            members.len() - down,
            members.len()
        ));
        return Ok(());
    }
    bail!(
        "{subject} was committed, but not every member serves it yet\n  {}",
        behind.join("\n  ")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn responses_of_any_size_are_printed() {
        let result = |name, revision, created| json!({"kind": "Route", "name": name, "revision": revision, "created": created});
        let changed = |name, change| json!({"kind": "Route", "name": name, "revision": 7, "created": false, "change": change});
        let change = json!({"kind": "Route", "name": "a", "change": "created"});
        for (response, expected) in [
            (
                json!({"revision": 7, "results": [result("a", 7, true), result("b", 7, false), result("c", 3, false)]}),
                "Route a created\nRoute b changed\nRoute c unchanged\nrevision 7",
            ),
            (
                json!({"revision": 7, "results": [changed("a", "deleted"), changed("b", "updated"), changed("c", "unchanged")]}),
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
                json!({"revision": 7, "results": [result("a", 7, true)], "unchanged": 2}),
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
        let result = |number| json!({"kind": "Route", "name": format!("r{number}"), "revision": 7 - number % 3, "created": number == 3});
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
        let change = |number| json!({"kind": "Route", "name": "r", "change": if number == 0 { "deleted" } else { "created" }});
        let dry = json!({"dryRun": true, "changes": (0..30).map(change).collect::<Vec<_>>()});
        assert_eq!(
            lines(&dry, LINES_MAX),
            ["30 resources would change: 29 created, 1 deleted"]
        );
    }

    #[test]
    fn a_lagging_member_is_an_error_only_with_wait() {
        let behind = json!({"revision": 7, "live": false, "results": [], "members": [
            {"id": 1, "revision": 7, "live": true, "reason": null},
            {"id": 3, "revision": 5, "live": false, "reason": "no answer for 1 s"}]});
        let message = print_written(&behind, true).unwrap_err().to_string();
        assert!(
            message.contains("revision 7 was committed")
                && message.contains("node 3: at revision 5, no answer"),
            "{message}"
        );
        assert!(!message.contains("node 1"), "{message}");
        assert!(print_written(&behind, false).is_ok());
        assert!(
            print_written(
                &json!({"revision": 7, "live": true, "members": [{"id": 1, "live": true}]}),
                true
            )
            .is_ok()
        );
    }
}
