//! Prints the table of `get certificate`, which shows the state next to the resources.

use raftgate_api::{CertificateState, CertificateStates};
use raftgate_model::kinds::columns::joined;

use crate::client::Client;
use crate::output::print::{WARN, out, styled, table};

const HEADINGS: [&str; 8] = [
    "NAME",
    "REVISION",
    "UPDATED",
    "HOSTNAMES",
    "EXPIRES",
    "STATE",
    "NEXT ATTEMPT",
    "WAITS FOR",
];

/// Prints all certificates, or the one with this name or route's host. Returns false if there is
/// nothing to print.
pub(crate) async fn print_states(
    client: &Client,
    name: Option<&str>,
    local: bool,
) -> anyhow::Result<bool> {
    let consistency = if local { "?consistency=local" } else { "" };
    let path = format!("/v1/certificate-states{consistency}");
    let CertificateStates {
        mut items,
        accounts,
    } = client.get(&path).await?;
    if let Some(name) = name {
        items.retain(|it| it.name == name || (it.revision.is_none() && it.hosts == [name]));
    }
    if items.is_empty() {
        return Ok(false);
    }
    table(&HEADINGS, &items.iter().map(row).collect::<Vec<_>>());
    for item in &items {
        for text in [&item.message, &item.note].into_iter().flatten() {
            out(format!(
                "{} {text}",
                styled(WARN, format!("{}:", item.name))
            ));
        }
    }
    for account in accounts.iter().filter(|_| name.is_none()) {
        if let Some(url) = &account.url {
            out(format!("issuer {} has the account {url}", account.issuer));
        }
    }
    Ok(true)
}

fn row(item: &CertificateState) -> Vec<String> {
    let dash = || "-".to_owned();
    let seconds = |time: &Option<String>| match time.as_ref().map(|it| (it, it.split_once('.'))) {
        Some((_, Some((whole, _)))) => format!("{whole}Z"),
        Some((time, None)) => time.clone(),
        None => dash(),
    };
    let hosts = if item.hosts.is_empty() {
        dash()
    } else {
        joined(&item.hosts)
    };
    vec![
        item.name.clone(),
        item.revision.map_or_else(dash, |it| it.to_string()),
        item.updated_at.clone().unwrap_or_else(dash),
        hosts + if item.default { ",*" } else { "" },
        seconds(&item.expires_at),
        item.state.clone(),
        seconds(&item.next_attempt_at),
        item.waits_for
            .as_deref()
            .and_then(|event| event.split(':').next())
            .map_or_else(dash, str::to_owned),
    ]
}
