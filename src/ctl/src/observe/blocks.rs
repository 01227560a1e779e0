//! The commands `block` and `unblock`.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use itertools::Itertools as _;
use raftgate_api::{BlockRequest, Blocks, UnblockRequest};
use raftgate_model::block::Target;
use raftgate_model::text;

use super::invalidations::send;
use super::tail::clipped;
use super::{printable, warn_missing, with_parameters};
use crate::arguments::{BlockArguments, CallerArguments};
use crate::client::Client;
use crate::output::print::{note, or_dash, out, print_or_parse, table};

/// The size of a list, above which it cannot fit into one call even with a comment on each line.
const FILE_BYTES_MAX: u64 = 32 << 20;

pub(crate) async fn block(client: &Client, arguments: &BlockArguments) -> anyhow::Result<()> {
    if arguments.list {
        return list(client, arguments).await;
    }
    let callers = &arguments.callers;
    let body = BlockRequest {
        addresses: addresses(callers)?,
        consumers: callers.consumers.clone(),
        duration: Some(arguments.duration.clone()),
        allow_broad: arguments.allow_broad,
    };
    let action = format!(
        "the block of {} for {}",
        subject(&body.addresses, &body.consumers),
        arguments.duration
    );
    send(
        client,
        "/v1/blocks",
        &body,
        callers.wait.then_some(&*callers.without_node),
        &action,
    )
    .await
}

pub(crate) async fn unblock(client: &Client, callers: &CallerArguments) -> anyhow::Result<()> {
    let body = UnblockRequest {
        addresses: addresses(callers)?,
        consumers: callers.consumers.clone(),
    };
    let action = format!(
        "the end of the block of {}",
        subject(&body.addresses, &body.consumers)
    );
    send(
        client,
        "/v1/unblocks",
        &body,
        callers.wait.then_some(&*callers.without_node),
        &action,
    )
    .await
}

/// Returns the addresses on the command line and in the file, or the first invalid one.
fn addresses(callers: &CallerArguments) -> anyhow::Result<Vec<String>> {
    let mut all = callers.addresses.clone();
    for text in &all {
        let parsed = Target::network(text.trim());
        let is_name = text.starts_with(char::is_alphabetic) && !text.contains(':');
        let hint = if is_name {
            "; for a consumer, use --consumer"
        } else {
            ""
        };
        parsed.map_err(|problem| anyhow!("{text:?}: {problem}{hint}"))?;
    }
    if let Some(path) = &callers.file {
        let entries = read(path).and_then(|content| entries(&content));
        all.extend(entries.with_context(|| format!("cannot use the list {}", path.display()))?);
    }
    Ok(all.into_iter().unique().collect())
}

fn read(path: &Path) -> anyhow::Result<String> {
    let source: Box<dyn io::Read> = if path == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut source = io::Read::take(source, FILE_BYTES_MAX);
    let mut content = Vec::new();
    io::Read::read_to_end(&mut text::decoded(&mut source), &mut content)?;
    ensure!(
        source.limit() > 0,
        "it has {FILE_BYTES_MAX} bytes or more; split it"
    );
    // A comment may be in any encoding.
    Ok(String::from_utf8_lossy(&content).into_owned())
}

fn entries(content: &str) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(content.lines()) {
        for entry in line
            .split('\r')
            .map(|part| part.split(['#', ';']).next().unwrap_or_default().trim())
        {
            if !entry.is_empty() {
                let parsed = Target::network(entry);
                parsed.map_err(|problem| {
                    anyhow!("line {number}: {:?}: {problem}", clipped(entry, 60))
                })?;
                entries.push(entry.to_owned());
            }
        }
    }
    ensure!(!entries.is_empty(), "it has no address");
    Ok(entries)
}

fn subject(addresses: &[String], consumers: &[String]) -> String {
    let consumers = consumers.iter().map(|name| format!("consumer {name}"));
    match addresses.len() {
        ..=3 => consumers.chain(addresses.iter().cloned()).join(", "),
        _ => consumers
            .chain([format!("{} addresses and networks", addresses.len())])
            .join(", "),
    }
}

async fn list(client: &Client, arguments: &BlockArguments) -> anyhow::Result<()> {
    let path = with_parameters(
        "/v1/blocks",
        &[("limit", arguments.limit.map(|limit| limit.to_string()))],
    );
    let Some(blocks) = print_or_parse::<Blocks>(client.get(&path).await?, arguments.output)? else {
        return Ok(());
    };
    let rows = blocks.items.iter().map(|block| {
        let routes = block
            .prefixes
            .iter()
            .map(|prefix| format!("{prefix}*"))
            .join(",");
        vec![
            if block.kind == "consumer" {
                format!("consumer {}", block.name)
            } else {
                block.name.clone()
            },
            if routes.is_empty() {
                "all".to_owned()
            } else {
                routes
            },
            block
                .until
                .get(..19)
                .map_or_else(String::new, |time| format!("{time}Z")),
            block.hits.to_string(),
            printable(&block.actor),
            or_dash(block.message.as_deref().map(printable)),
        ]
    });
    if blocks.items.is_empty() {
        out("no caller is blocked");
    } else {
        table(
            &["CALLER", "ROUTES", "UNTIL", "HITS", "AUTHOR", "MESSAGE"],
            &rows.collect_vec(),
        );
    }
    if blocks.total > blocks.items.len() {
        note(format!(
            "shown: {} of {}, with the most hits first; raise --limit",
            blocks.items.len(),
            blocks.total
        ));
    }
    warn_missing(&blocks.missing);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_have_comments_and_any_line_ending_and_an_error_names_its_line() {
        let list = "# scanners\r\n192.0.2.1  # one\r\n\r\n\t198.51.100.0/24 ; SBL1\r2001:db8::/64";
        assert_eq!(
            entries(list).unwrap(),
            ["192.0.2.1", "198.51.100.0/24", "2001:db8::/64"]
        );
        let error = |list| entries(list).unwrap_err().to_string();
        assert!(
            error("192.0.2.1\n192.0.2.1/24")
                .starts_with("line 2: \"192.0.2.1/24\": 192.0.2.1/24 has host bits")
        );
        assert_eq!(error("# none\n"), "it has no address");
    }
}
