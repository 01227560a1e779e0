//! The `history` command.

use itertools::Itertools as _;
use raftgate_api::{ChangeCounts, ChangedName, Difference, Page, RevisionDetail, RevisionSummary};

use crate::arguments::{HistoryFilter, Output};
use crate::client::Client;
use crate::configure::stored::segment;
use crate::output::differences::change_lines;
use crate::output::print::{out, print_or_parse, table};

/// The maximum number of changes listed in one table row. Larger revisions are summarised as
/// counts.
const NAMES_MAX: usize = 5;

/// Runs `history [REVISION|FROM..TO]`.
pub(crate) async fn run(
    client: &Client,
    revisions: Option<&str>,
    limit: u16,
    filter: &HistoryFilter,
    output: Output,
) -> anyhow::Result<()> {
    let Some(revisions) = revisions else {
        let page = client.get(&list_path(limit, filter)).await?;
        if let Some(page) = print_or_parse::<Page<RevisionSummary>>(page, output)? {
            let rows: Vec<_> = page.items.iter().map(row).collect();
            let headings = ["REVISION", "AT", "ACTOR", "CHANGES", "MESSAGE"];
            let count = rows.iter().map(Vec::len).max().unwrap_or(4);
            table(&headings[..count], &rows);
        }
        return Ok(());
    };
    let response = client.get(&format!("/v1/revisions/{revisions}")).await?;
    let lines = if revisions.contains("..") {
        print_or_parse(response, output)?.map(difference_lines)
    } else {
        print_or_parse(response, output)?.map(revision_lines)
    };
    lines.into_iter().flatten().for_each(out);
    Ok(())
}

fn list_path(limit: u16, filter: &HistoryFilter) -> String {
    let (kind, name) = filter.resource.clone().unzip();
    let parameters = [
        Some(format!("limit={limit}")),
        kind.map(|kind| format!("kind={kind}")),
        name.flatten().map(|name| format!("name={name}")),
        filter
            .actor
            .as_ref()
            .map(|actor| format!("actor={}", segment(actor))),
    ];
    format!("/v1/revisions?{}", parameters.iter().flatten().join("&"))
}

/// Returns the cells of a revision. The last one is its message, if it has one.
pub(crate) fn row(revision: &RevisionSummary) -> Vec<String> {
    let changes = revision.changes.as_deref().unwrap_or_default();
    let summary = if changes.len() > NAMES_MAX || changes.is_empty() {
        counts(&revision.counts)
    } else {
        let name =
            |ChangedName { kind, name, change }: &ChangedName| format!("{kind} {name} {change}");
        changes.iter().map(name).join(", ")
    };
    let cells = [
        revision.revision.to_string(),
        revision.at.clone(),
        revision.actor.clone(),
        summary,
    ];
    cells.into_iter().chain(revision.message.clone()).collect()
}

/// Formats the change counts, such as `12 created, 3 deleted`.
fn counts(counts: &ChangeCounts) -> String {
    [
        (counts.created, "created"),
        (counts.updated, "updated"),
        (counts.deleted, "deleted"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, word)| format!("{count} {word}"))
    .join(", ")
}

/// Formats one revision with its changes.
fn revision_lines(revision: RevisionDetail) -> Vec<String> {
    let mut lines = vec![format!(
        "revision {}, {}, by {}",
        revision.revision, revision.at, revision.actor
    )];
    lines.extend(
        revision
            .message
            .map(|message| format!("message: {message}")),
    );
    match &revision.changes {
        Some(changes) => lines.extend(change_lines(changes, "")),
        None => lines.push(format!(
            "{}; the details were not retained because there were too many changes",
            counts(&revision.counts)
        )),
    }
    lines
}

/// Formats the differences between two revisions.
fn difference_lines(Difference { from, to, changes }: Difference) -> Vec<String> {
    let mut lines = vec![format!("from revision {from} to {to}")];
    lines.extend(change_lines(&changes, ""));
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_revision_shows_the_changed_fields() {
        let lines = |revision: &Value| revision_lines(from_value(revision.clone()).unwrap());
        let row = |revision: &Value| row(&from_value(revision.clone()).unwrap());
        let before = json!({"endpoints": [{"address": "h:1"}], "protocol": "h2c"});
        let after =
            json!({"endpoints": [{"address": "h:2"}, {"address": "h:3"}], "connectTimeout": "1s"});
        let revision = json!({"revision": 7, "at": "t", "actor": "ci",
            "counts": {"created": 1, "updated": 1, "deleted": 0}, "changes": [
            {"kind": "Service", "name": "s", "change": "updated", "before": before, "after": after},
            {"kind": "Route", "name": "r", "change": "created", "before": null, "after": {"rules": []}},
            {"kind": "Route", "name": "old", "change": "updated",
                "createdRevision": {"before": 5, "after": 1}, "before": {}, "after": {}}]});
        let text = anstream::adapter::strip_str(&lines(&revision).join("\n")).to_string();
        let expected = "revision 7, t, by ci\nService s updated\n  /endpoints/0/address: \"h:1\" \
                        -> \"h:2\"\n  /endpoints/1: nothing -> {\"address\":\"h:3\"}\n  \
                        /protocol: \"h2c\" -> nothing\n  /connectTimeout: nothing -> \
                        \"1s\"\nRoute r created\nRoute old updated\n  /createdRevision: 5 -> 1";
        assert_eq!(text, expected);
        assert_eq!(
            row(&revision),
            [
                "7",
                "t",
                "ci",
                "Service s updated, Route r created, Route old updated"
            ]
        );
        let large = json!({"revision": 8, "at": "t", "actor": "ci",
            "counts": {"created": 12000, "updated": 0, "deleted": 3}, "changes": null});
        assert_eq!(row(&large)[3], "12000 created, 3 deleted");
        assert_eq!(
            lines(&large)[1],
            "12000 created, 3 deleted; the details were not retained because there were too many \
             changes"
        );
    }
}
