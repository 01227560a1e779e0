//! The `history` and `rollback` commands.

use reqwest::Method;
use serde_json::{Value, json};

use super::apply::print_written;
use super::arguments::Output;
use super::changes::change_lines;
use super::client::Client;
use super::print::{list, out, plain, raw, table, text};

/// The maximum number of changes listed in one table row. Larger revisions are summarised as
/// counts.
const NAMES_MAX: usize = 5;

/// Runs `history [REVISION|FROM..TO]`.
pub(super) async fn run(
    client: &Client,
    revisions: Option<&str>,
    limit: u16,
    output: Output,
) -> anyhow::Result<()> {
    let Some(revisions) = revisions else {
        let page = client.get(&format!("/v1/revisions?limit={limit}")).await?;
        if !raw(&page, output)? {
            let rows: Vec<_> = list(&page, "items").iter().map(row).collect();
            table(&["REVISION", "AT", "ACTOR", "CHANGES"], &rows);
        }
        return Ok(());
    };
    let response = client.get(&format!("/v1/revisions/{revisions}")).await?;
    if !raw(&response, output)? {
        lines(&response).iter().for_each(out);
    }
    Ok(())
}

/// Runs `rollback REVISION`.
pub(super) async fn roll_back(
    client: &Client,
    revision: u64,
    dry_run: bool,
    wait: bool,
) -> anyhow::Result<()> {
    let query = match (dry_run, wait) {
        (true, _) => "?dryRun=true",
        (_, true) => "?wait=live",
        _ => "",
    };
    let body = json!({"toRevision": revision});
    let response = client
        .write(Method::POST, &format!("/v1/rollback{query}"), Some(&body))
        .await?;
    print_written(&response, wait)
}

pub(super) fn row(revision: &Value) -> Vec<String> {
    let changes = list(revision, "changes");
    let name = |change| {
        format!(
            "{} {} {}",
            text(change, "kind"),
            text(change, "name"),
            text(change, "change")
        )
    };
    let mut names: Vec<String> = changes.iter().take(NAMES_MAX).map(name).collect();
    if changes.len() > NAMES_MAX || changes.is_empty() {
        names = vec![counts(revision)];
    }
    vec![
        plain(revision, "revision"),
        plain(revision, "at"),
        plain(revision, "actor"),
        names.join(", "),
    ]
}

/// Formats the change counts, such as `12 created, 3 deleted`.
fn counts(revision: &Value) -> String {
    let count = |word: &str| {
        revision["counts"][word]
            .as_u64()
            .filter(|count| *count > 0)
            .map(|count| format!("{count} {word}"))
    };
    ["created", "updated", "deleted"]
        .into_iter()
        .filter_map(count)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Formats one revision, or the differences between two revisions.
fn lines(response: &Value) -> Vec<String> {
    let mut lines = match response.get("from") {
        None => vec![format!(
            "revision {}, {}, by {}",
            plain(response, "revision"),
            plain(response, "at"),
            plain(response, "actor")
        )],
        Some(_) => vec![format!(
            "from revision {} to {}",
            plain(response, "from"),
            plain(response, "to")
        )],
    };
    if response.get("changes").is_none_or(Value::is_null) {
        lines.push(format!(
            "{}; the details were not retained because there were too many changes",
            counts(response)
        ));
    }
    lines.extend(change_lines(response, ""));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_shows_the_changed_fields() {
        let before = json!({"endpoints": [{"address": "h:1"}], "protocol": "h2c"});
        let after =
            json!({"endpoints": [{"address": "h:2"}, {"address": "h:3"}], "connectTimeout": "1s"});
        let revision = json!({"revision": 7, "at": "t", "actor": "ci", "counts": {"created": 1, "updated": 1, "deleted": 0}, "changes": [
            {"kind": "Service", "name": "s", "change": "updated", "before": before, "after": after},
            {"kind": "Route", "name": "r", "change": "created", "before": null, "after": {"rules": []}},
            {"kind": "Route", "name": "old", "change": "updated", "createdRevision": {"before": 5, "after": 1}, "before": {}, "after": {}}]});
        let text = anstream::adapter::strip_str(&lines(&revision).join("\n")).to_string();
        let expected = "revision 7, t, by ci\nService s updated\n  /endpoints/0/address: \"h:1\" -> \"h:2\"\n  /endpoints/1: nothing -> \
                        {\"address\":\"h:3\"}\n  /protocol: \"h2c\" -> nothing\n  /connectTimeout: nothing -> \"1s\"\nRoute r created\nRoute old updated\n  /createdRevision: 5 -> 1";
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
        let large = json!({"revision": 8, "at": "t", "actor": "ci", "counts": {"created": 12000, "updated": 0, "deleted": 3}, "changes": null});
        assert_eq!(row(&large)[3], "12000 created, 3 deleted");
        assert_eq!(
            lines(&large)[1],
            "12000 created, 3 deleted; the details were not retained because there were too many changes"
        );
    }
}
