//! The `requests` command, which shows why requests have failed or were slow.

use anyhow::ensure;
use itertools::Itertools as _;
use raftgate_api::{KeptRequest, KeptRequests};
use serde_json::Value;

use super::tail::{clipped, parameters};
use super::{milliseconds, printable, warn_missing, with_parameters};
use crate::arguments::RequestArguments;
use crate::client::{CallError, Client};
use crate::configure::stored::segment;
use crate::output::print::{note, or_dash, out, print_or_parse, table, warning};

/// The number of matches of an ID up to which each is shown in detail.
const DETAILED_MAX: usize = 3;
/// The number of characters in a request's cell, unless `--wide` is given.
pub(super) const TARGET_WIDTH: usize = 44;

/// Runs `requests`.
pub(crate) async fn run(
    client: &Client,
    arguments: &RequestArguments,
    since: Option<String>,
) -> anyhow::Result<()> {
    let mut parameters = parameters(arguments);
    parameters.push(("since", since));
    let body: Value = client
        .get(&with_parameters("/v1/requests", &parameters))
        .await?;
    let is_known = !body["completeSince"].is_null();
    if let Some(found) = print_or_parse::<KeptRequests>(body, arguments.flags.output)? {
        if found.items.is_empty() {
            print_absence(client, arguments, &found).await;
        } else if arguments.requester.id.is_some() && found.items.len() <= DETAILED_MAX {
            out(found.items.iter().map(details).join("\n\n"));
        } else {
            print_list(&found.items, arguments.flags.wide);
        }
        print_coverage(&found);
    }
    ensure!(is_known, "no responding node keeps requests");
    Ok(())
}

async fn print_absence(client: &Client, arguments: &RequestArguments, found: &KeptRequests) {
    if found.missing.is_empty() {
        out("no failed or slow request matches; `raftgate tail` shows the others as they happen");
    } else if !found.nodes.is_empty() {
        out("no failed or slow request matches on the included nodes");
    }
    for (plural, name) in [
        ("consumers", &arguments.requester.consumer),
        ("services", &arguments.flags.filter.service),
    ] {
        let Some(name) = name else { continue };
        let path = format!("/v1/{plural}/{}?consistency=local", segment(name));
        if let Err(CallError::Refused(problem)) = client.get::<Value>(&path).await
            && problem.status == 404
        {
            warning(&printable(&problem.detail));
        }
    }
}

fn status(request: &KeptRequest) -> String {
    or_dash(Some(request.counted_status).filter(|status| *status > 0))
}

fn target(request: &KeptRequest) -> String {
    let start = if request.method.is_empty() {
        &request.protocol
    } else {
        &request.method
    };
    format!("{start} {}{}", request.host, request.path)
        .trim()
        .to_owned()
}

fn print_list(requests: &[KeptRequest], is_wide: bool) {
    let mut headings = vec!["TIME", "NODE", "STATUS", "REQUEST", "ID"];
    let further = ["CLIENT", "CONSUMER", "ROUTE", "DURATION"];
    headings.extend(further.iter().filter(|_| is_wide).chain(&["CAUSE"]));
    let row = |request: &KeptRequest| {
        let id = &request.request_id;
        let is_random = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let time = if is_wide {
            &request.time
        } else {
            request.time.get(11..19).unwrap_or_default()
        };
        let mut cells = vec![time.to_owned(), request.node.to_string(), status(request)];
        if is_wide {
            cells.extend([
                target(request),
                id.clone(),
                request.client.clone(),
                request.consumer.clone(),
                request.route.clone(),
                milliseconds(request.duration),
            ]);
        } else {
            // A client's IDs may have a common start. A UUID has 36 characters.
            let length = if is_random { 8 } else { 36 };
            cells.extend([
                clipped(&target(request), TARGET_WIDTH),
                id.chars().take(length).collect(),
            ]);
        }
        cells.push(request.cause.clone());
        cells
            .iter()
            .map(|cell| or_dash((!cell.is_empty()).then(|| printable(cell))))
            .collect()
    };
    table(&headings, &requests.iter().map(row).collect_vec());
}

fn print_coverage(found: &KeptRequests) {
    let KeptRequests {
        items,
        matches,
        dropped,
        nodes,
        ..
    } = found;
    if *matches > items.len() {
        note(format!(
            "shown: {} of {matches}, the latest of each cause; add a filter, or raise --limit",
            items.len()
        ));
    }
    if let Some(time) = &found.complete_since {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        note(format!(
            "complete since {time} on {noun} {}; times are in UTC",
            nodes.iter().map(|node| node.id).join(", ")
        ));
    }
    if *dropped > 0 {
        note(format!(
            "left out before that: up to {dropped}, to stay within `requests.memory`"
        ));
    }
    let starts = nodes
        .iter()
        .filter_map(|node| {
            Some(format!(
                "node {} at {}",
                node.id,
                node.started_at.as_ref()?.get(11..19)?
            ))
        })
        .join(", ");
    if !starts.is_empty() {
        note(format!("records begin when a node starts: {starts}"));
    }
    warn_missing(&found.missing);
}

fn details(request: &KeptRequest) -> String {
    let KeptRequest {
        client,
        peer,
        kind,
        route,
        rule,
        ..
    } = request;
    let mut policies = request.policies.iter().map(|name| {
        if *name == request.policy {
            format!("{name} (refused)")
        } else {
            name.clone()
        }
    });
    let mut lines = vec![
        ("id", request.request_id.clone()),
        ("time", format!("{} on node {}", request.time, request.node)),
        ("request", target(request)),
        ("status", status(request)),
        ("result", result(request)),
        ("cause", format!("{} [{}]", request.cause, request.code)),
        (
            "client",
            if client == peer {
                client.clone()
            } else {
                format!("{client}, through {peer}")
            },
        ),
        ("consumer", request.consumer.clone()),
        ("listener", request.listener.clone()),
        ("protocol", request.protocol.clone()),
        ("revision", request.revision.to_string()),
        ("trial", request.trial.clone()),
        ("route", format!("{kind} {route}")),
        ("rule", rule.clone()),
        ("policies", policies.join(", ")),
        ("service", request.service.clone()),
    ];
    for attempt in &request.tries {
        lines.push((
            "attempt",
            format!(
                "{} of {}: {}, after {}",
                attempt.endpoint,
                attempt.service,
                attempt.result,
                milliseconds(attempt.duration)
            ),
        ));
    }
    if !request.method.is_empty() || request.duration > 0.0 {
        lines.push(("duration", time_spent(request)));
    }
    lines.extend(explain_command(request).map(|command| ("see also", command)));
    let lines = lines.iter().filter(|(_, text)| !text.trim().is_empty());
    lines
        .map(|(name, text)| format!("{name:9} {}", printable(text)))
        .join("\n")
}

/// Describes the outcome, and names the status that was sent if another one is counted.
fn result(request: &KeptRequest) -> String {
    let KeptRequest {
        result,
        side,
        status,
        counted_status,
        ..
    } = request;
    let sent = (*counted_status > 0 && counted_status != status)
        .then(|| format!("the response had status {status}"));
    let side = (!side.is_empty()).then(|| format!("responsible: {side}"));
    let parts = [Some(result.clone()), side, sent].into_iter().flatten();
    parts.filter(|part| !part.is_empty()).join("; ")
}

fn time_spent(request: &KeptRequest) -> String {
    let total = milliseconds(request.duration);
    let Some((first, last)) = request.tries.first().zip(request.tries.last()) else {
        return total;
    };
    let end = last.start + last.duration;
    let parts = [first.start, end - first.start, request.duration - end];
    let [before, waiting, after] = parts.map(|seconds| milliseconds(seconds.max(0.0)));
    format!(
        "{total}: {before} for policies, {waiting} for attempts, {after} for the body ({} bytes)",
        request.bytes
    )
}

/// Returns the command that explains the request. The client's text is quoted for a shell.
fn explain_command(request: &KeptRequest) -> Option<String> {
    let KeptRequest {
        scheme,
        host,
        path,
        method,
        listener,
        client,
        peer,
        revision,
        ..
    } = request;
    // `explain` cannot show a trial's change.
    if host.is_empty() || !path.starts_with('/') || !request.trial.is_empty() || path.ends_with('…')
    {
        return None;
    }
    // A backslash would escape the quote in some shells.
    let url = format!("{scheme}://{host}{path}")
        .replace('\\', "%5C")
        .replace('\'', "'\\''");
    let mut command = format!("raftgate explain '{url}' -X {method} --listener {listener}");
    command += &format!(" --source-address {peer} --revision {revision}");
    if client != peer {
        command += &format!(" -H 'X-Forwarded-For: {client}' -H 'X-Forwarded-Proto: {scheme}'");
    }
    if !request.policies.is_empty() {
        command += "  # add any credential with -H; none is kept";
    }
    Some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_text_stays_text_in_the_terminal_and_in_a_shell() {
        let request = KeptRequest {
            scheme: "http".to_owned(),
            host: "a.test".to_owned(),
            path: r"/it's/$(true)`true`\';true".to_owned(),
            request_id: "\x1b[2J\nstatus".to_owned(),
            ..KeptRequest::default()
        };
        let text = details(&request);
        assert!(text.contains(r"\u{1b}[2J\nstatus") && !text.contains('\x1b'));
        let (_, command) = text.split_once("see also").unwrap();
        let script = format!("raftgate() {{ printf %s \"$2\"; }}; {command}");
        let output = std::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .unwrap();
        assert_eq!(output.stdout, b"http://a.test/it's/$(true)`true`%5C';true");
    }
}
