//! The `cluster` commands, which show and change the membership.

use itertools::Itertools as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::arguments::{ClusterCommand, Output};
use super::client::Client;
use super::print::{BAD, GOOD, WARN, list, out, plain, raw, styled, table};
use super::prompt::confirm_warnings;

/// Runs a `cluster` subcommand.
pub(super) async fn run(client: &Client, command: &ClusterCommand) -> anyhow::Result<()> {
    match *command {
        ClusterCommand::Status { output } => status(client, output).await,
        ClusterCommand::Add {
            ref peer_address,
            id,
        } => {
            let mut body = json!({"peerAddress": peer_address});
            if let Some(id) = id {
                body["id"] = json!(id);
            }
            let response = client
                .change(Method::POST, "/v1/cluster/members", Some(&body))
                .await?;
            print_result(
                &response,
                &format!(
                    "node {} {}",
                    plain(&response, "id"),
                    styled(GOOD, "is a learner")
                ),
            );
            Ok(())
        }
        ClusterCommand::Promote { id } => set_role(client, id, "voter").await,
        ClusterCommand::Demote { id } => set_role(client, id, "learner").await,
        ClusterCommand::Remove { id, yes } => {
            confirm_warnings(
                &removal_warnings(&client.get("/v1/cluster").await?, id),
                yes,
            )?;
            let response = client
                .change(Method::DELETE, &format!("/v1/cluster/members/{id}"), None)
                .await?;
            print_result(
                &response,
                &format!(
                    "node {id} {}; its id will never be reused",
                    styled(GOOD, "removed")
                ),
            );
            Ok(())
        }
        ClusterCommand::RaiseFeatureLevel { level } => {
            let response = client
                .change(
                    Method::POST,
                    "/v1/cluster/feature-level",
                    Some(&json!({"level": level})),
                )
                .await?;
            out(format!(
                "the cluster is at feature level {}",
                plain(&response, "featureLevel")
            ));
            Ok(())
        }
        ClusterCommand::Transfer { id } => {
            let response = client
                .change(Method::POST, "/v1/cluster/leader", Some(&json!({"id": id})))
                .await?;
            print_result(&response, &format!("node {id} {}", styled(GOOD, "leads")));
            Ok(())
        }
    }
}

/// Returns warnings about removing member `id`, based on the cluster's `status`.
fn removal_warnings(status: &Value, id: u64) -> Vec<String> {
    let voters = list(status, "members")
        .iter()
        .filter(|member| member["role"] != "learner");
    let (removed, others): (Vec<&Value>, Vec<&Value>) =
        voters.partition(|member| member["id"] == id);
    let Some(removed) = removed.first().filter(|_| !others.is_empty()) else {
        return Vec::new();
    };
    let is_healthy = |member: &Value| member["reachable"] == true && member["diverged"].is_null();
    let mut warnings = Vec::new();
    if is_healthy(removed) {
        warnings.push(format!(
            "node {id} ({}) is a healthy voter and will not be able to rejoin with this ID",
            plain(removed, "peerAddress")
        ));
    }
    let healthy_count = others.iter().filter(|member| is_healthy(member)).count();
    let majority = others.len() / 2 + 1;
    if healthy_count <= majority {
        let condition = if healthy_count == majority {
            "if one more fails, "
        } else {
            ""
        };
        let name = |member: &&Value| {
            format!(
                "node {}{}",
                member["id"],
                if is_healthy(member) {
                    ""
                } else {
                    " (not healthy)"
                }
            )
        };
        let names = others.iter().map(name).join(", ");
        warnings.push(format!(
            "without node {id} the voters are {names}; {condition}no changes will be possible"
        ));
    }
    warnings
}

async fn set_role(client: &Client, id: u64, role: &str) -> anyhow::Result<()> {
    let path = format!("/v1/cluster/members/{id}");
    let response = client
        .change(Method::PATCH, &path, Some(&json!({"role": role})))
        .await?;
    print_result(
        &response,
        &format!("node {id} {}", styled(GOOD, format!("is a {role}"))),
    );
    Ok(())
}

/// Prints `summary` followed by the resulting members.
fn print_result(response: &Value, summary: &str) {
    out(summary);
    members(response, &plain(response, "leader"));
}

fn members(response: &Value, leader: &str) {
    let members = response
        .get("members")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let rows: Vec<Vec<String>> = members.map(|member| member_row(member, leader)).collect();
    table(
        &[
            "ID",
            "ROLE",
            "PEERS",
            "ADMIN",
            "REVISION",
            "DIGEST",
            "LAG",
            "REACHABLE",
            "VERSION",
        ],
        &rows,
    );
}

/// Runs `cluster status`.
async fn status(client: &Client, output: Output) -> anyhow::Result<()> {
    let status = client.get("/v1/cluster").await?;
    if raw(&status, output)? {
        return Ok(());
    }
    let quorum = match status.get("quorum").and_then(Value::as_bool) {
        Some(true) => styled(GOOD, "quorum"),
        _ => styled(BAD, "no quorum"),
    };
    let leader = plain(&status, "leader");
    out(format!(
        "cluster {}, term {}, leader {leader}, {quorum} (as node {} sees it)",
        plain(&status, "clusterId"),
        plain(&status, "term"),
        plain(&status, "nodeId")
    ));
    for (key, summary) in [
        ("removed", "this node was removed"),
        ("diverged", "diverged"),
        ("storageFailed", "storage failed"),
    ] {
        if let Some(reason) = status.get(key).and_then(Value::as_str) {
            out(format!("{}: {reason}", styled(BAD, summary)));
        }
    }
    if let Some(voters) = status.get("jointVoters").filter(|voters| !voters.is_null()) {
        out(format!(
            "{}: voters {voters}",
            styled(WARN, "a voter change is in progress")
        ));
    }
    members(&status, &leader);
    divergences(&status).into_iter().for_each(out);
    Ok(())
}

/// Returns a line for each member whose state differs from the rest of the cluster.
fn divergences(status: &Value) -> Vec<String> {
    let members = status
        .get("members")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let line = |member: &Value| {
        let reason = member.get("diverged").and_then(Value::as_str)?;
        Some(format!(
            "node {} {}: {reason}",
            plain(member, "id"),
            styled(BAD, "has diverged")
        ))
    };
    members.filter_map(line).collect()
}

/// Formats a member as a table row. Unknown values are shown as `-`.
fn member_row(member: &Value, leader: &str) -> Vec<String> {
    let id = plain(member, "id");
    let role = if id == leader {
        "leader".to_owned()
    } else {
        plain(member, "role")
    };
    let digest = plain(member, "digest").chars().take(12).collect();
    let reachable = if member.get("reachable").and_then(Value::as_bool) == Some(true) {
        "yes"
    } else {
        "no"
    };
    let [peers, admin, revision] =
        ["peerAddress", "adminAddress", "revision"].map(|key| plain(member, key));
    let [lag, version] = ["lagEntries", "version"].map(|key| plain(member, key));
    vec![
        id,
        role,
        peers,
        admin,
        revision,
        digest,
        lag,
        reachable.to_owned(),
        version,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_member_values_are_shown_as_dashes() {
        let reachable = json!({"id": 1, "role": "voter", "peerAddress": "h:1", "adminAddress": "h:2", "version": "0.1.0", "revision": 7,
            "digest": "0123456789abcdef", "lagEntries": 0, "reachable": true});
        assert_eq!(
            member_row(&reachable, "1"),
            [
                "1",
                "leader",
                "h:1",
                "h:2",
                "7",
                "0123456789ab",
                "0",
                "yes",
                "0.1.0"
            ]
        );
        let unreachable = json!({"id": 2, "role": "voter", "peerAddress": "h:3", "adminAddress": null, "version": null, "revision": null,
            "digest": null, "lagEntries": null, "reachable": false});
        // There is no leader either.
        assert_eq!(
            member_row(&unreachable, "-"),
            ["2", "voter", "h:3", "-", "-", "-", "-", "no", "-"]
        );
    }

    #[test]
    fn diverged_members_are_listed() {
        let members =
            json!([{"id": 1, "diverged": null}, {"id": 2}, {"id": 3, "diverged": "at revision 7"}]);
        let lines: Vec<String> = divergences(&json!({"members": members}))
            .iter()
            .map(|line| anstream::adapter::strip_str(line).to_string())
            .collect();
        assert_eq!(lines, ["node 3 has diverged: at revision 7"]);
    }
}
