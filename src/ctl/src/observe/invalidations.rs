//! The commands that invalidate something on all nodes.

use anyhow::ensure;
use itertools::Itertools as _;
use raftgate_api::{Invalidation, Logout, Purge};
use serde::Serialize;

use crate::arguments::{CacheCommand, LogoutArguments};
use crate::client::Client;
use crate::output::print::{out, warning};

pub(crate) async fn log_out(client: &Client, arguments: &LogoutArguments) -> anyhow::Result<()> {
    let body = Logout {
        policy: arguments.policy.clone(),
        subject: arguments.subject.clone(),
        all: arguments.all,
    };
    let user = arguments.subject.as_deref().unwrap_or("all users");
    let action = format!("the logout of {user} from policy {}", arguments.policy);
    send(client, "/v1/logouts", &body, arguments.wait, &action).await?;
    if arguments.subject.is_some() {
        out(
            "it ends the sessions whose claim `sub`, `email` or `preferred_username` has this \
             value; sessions from version 0.3.0 may lack the username and an unverified address, \
             so use `sub` or --all for those",
        );
    }
    Ok(())
}

pub(crate) async fn purge(client: &Client, command: &CacheCommand) -> anyhow::Result<()> {
    let CacheCommand::Purge {
        route,
        url,
        prefix,
        tag,
        wait,
    } = command;
    let body = Purge {
        route: route.clone(),
        url: url.clone(),
        prefix: prefix.clone(),
        tag: None,
        tags: (!tag.is_empty()).then(|| tag.clone()),
    };
    send(
        client,
        "/v1/purges",
        &body,
        *wait,
        &format!("the purge of route {route}"),
    )
    .await
}

async fn send(
    client: &Client,
    path: &str,
    body: &impl Serialize,
    waits: bool,
    action: &str,
) -> anyhow::Result<()> {
    let query = if waits { "?wait=live" } else { "" };
    let result: Invalidation = client.ask(&format!("{path}{query}"), body).await?;
    result.warnings.iter().for_each(|text| warning(text));
    if !waits {
        out(format!("{action} is committed"));
        return Ok(());
    }
    let members = result.members.unwrap_or_default();
    let missing = members.iter().filter(|it| !it.live);
    let missing = missing.map(|it| {
        // An ephemeral node is no exception here, because it may still have clients.
        let reason = it.reason.as_deref().unwrap_or_default();
        let reason = reason.trim_end_matches(", but the node is ephemeral");
        format!("node {}: {reason}", it.id)
    });
    ensure!(
        result.live == Some(true),
        "{action} is committed, but these nodes have not confirmed it, and apply it only when \
         they catch up:\n  {}",
        missing.format("\n  ")
    );
    out(format!(
        "{action} is confirmed by all nodes ({})",
        members.len()
    ));
    Ok(())
}
