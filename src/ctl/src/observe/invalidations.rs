//! The commands that invalidate something on all nodes.

use raftgate_api::{Invalidation, Logout, Purge};
use serde::Serialize;

use crate::arguments::{CacheCommand, LogoutArguments};
use crate::client::Client;
use crate::output::confirmation::print_live;
use crate::output::print::{out, warning};

pub(crate) async fn log_out(client: &Client, arguments: &LogoutArguments) -> anyhow::Result<()> {
    let body = Logout {
        policy: arguments.policy.clone(),
        subject: arguments.subject.clone(),
        all: arguments.all,
    };
    let user = arguments.subject.as_deref().unwrap_or("all users");
    let action = format!("the logout of {user} from policy {}", arguments.policy);
    send(
        client,
        "/v1/logouts",
        &body,
        arguments.wait.then_some(&*arguments.without_node),
        &action,
    )
    .await?;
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
        without_node,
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
        wait.then_some(&**without_node),
        &format!("the purge of route {route}"),
    )
    .await
}

/// Sends an invalidation. With `skipped`, waits until all other nodes have confirmed it.
pub(super) async fn send(
    client: &Client,
    path: &str,
    body: &impl Serialize,
    skipped: Option<&[u64]>,
    action: &str,
) -> anyhow::Result<()> {
    let query = if skipped.is_some() { "?wait=live" } else { "" };
    let result: Invalidation = client.ask(&format!("{path}{query}"), body).await?;
    result.warnings.iter().for_each(|text| warning(text));
    let Some(skipped) = skipped else {
        out(format!("{action} is committed"));
        return Ok(());
    };
    let members = result.members.unwrap_or_default();
    if members.is_empty() || members.iter().any(|member| !member.live) {
        out(format!("{action} is committed"));
        return print_live(&members, skipped, action);
    }
    out(format!(
        "{action} is confirmed by all nodes ({})",
        members.len()
    ));
    Ok(())
}
