//! Prints the state of listeners on each node, below the output of `get listeners`.

use itertools::Itertools as _;
use raftgate_api::{FileListener, Ports};
use raftgate_model::Revision;

use crate::client::Client;
use crate::output::print::{GOOD, WARN, out, styled};

/// Prints the failures of all listeners, or only of `wanted` if it is given. A node that has
/// not reached `newest`, the latest revision of those listeners, is shown as pending. Without
/// `wanted`, this also prints the listeners of the nodes' files.
pub(crate) async fn print_ports(
    client: &Client,
    wanted: Option<&str>,
    newest: Revision,
) -> anyhow::Result<()> {
    let Ports { nodes, missing, .. } = client.get("/v1/ports").await?;
    let mut lines = Vec::new();
    for node in &nodes {
        let failures = node
            .failures
            .iter()
            .filter(|it| wanted.is_none_or(|name| it.listener == name));
        let mut states: Vec<String> = failures
            .map(|it| {
                styled(
                    WARN,
                    format!("{} is {}: {}", it.listener, it.state, it.reason),
                )
            })
            .collect();
        states.extend(
            node.truncated
                .then(|| styled(WARN, "further listeners have failed")),
        );
        let has_resources = newest > Revision::ZERO;
        if has_resources && (states.is_empty() || node.revision < Some(newest)) {
            states.push(match node.state_of("", newest) {
                (state, "") => styled(GOOD, state),
                (state, reason) => format!("{state}: {reason}"),
            });
        }
        if wanted.is_none() {
            states.extend(node.file_listeners.iter().map(describe));
        }
        lines.extend(states.into_iter().map(|state| (state, node.id)));
    }
    lines.extend(
        missing
            .into_iter()
            .map(|it| (styled(WARN, it.reason), it.id)),
    );
    out("");
    for (state, ids) in lines
        .into_iter()
        .into_group_map()
        .into_iter()
        .sorted_by_key(|(state, ids)| (ids.first().copied(), state.clone()))
    {
        out(format!("node {}: {state}", ids.iter().join(", ")));
    }
    Ok(())
}

fn describe(listener: &FileListener) -> String {
    let FileListener {
        name,
        protocol,
        address,
        hostname,
    } = listener;
    let host = hostname
        .as_ref()
        .map(|host| format!(" for {host}"))
        .unwrap_or_default();
    format!("{name} serves {protocol} on {address}{host}, from the node's file")
}
