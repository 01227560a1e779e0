//! The `cluster` commands, which show and change the membership.

use itertools::Itertools as _;
use raftgate_api::{
    AddMember, Alert, ChangeMember, ClusterStatus, FeatureLevel, Member, MemberRole, Membership,
    MoveMember, RaiseFeatureLevel, Status, TransferLeadership,
};
use raftgate_model::NodeId;
use raftgate_model::limits::FEATURE_LEVEL_MAX;
use reqwest::Method;

use crate::arguments::{ClusterCommand, Output};
use crate::client::Client;
use crate::output::print::{BAD, GOOD, WARN, note, or_dash, out, print_or_parse, styled, table};
use crate::output::prompt::confirm_warnings;

/// The number of digest characters in a table.
const DIGEST_CHARS: usize = 12;
/// The alerts about a member that responds, but cannot store changes.
const UNFIT_ALERTS: [&str; 4] = [
    "RaftgateDiskHung",
    "RaftgateNotReceiving",
    "RaftgateFurtherWrites",
    "RaftgateOldDisk",
];
const AUTHORITY_NOTE: &str = "if it came from `cluster create` or `join`, or has \
                              `cluster.tls.ca_key`, its disk can also issue any identity, \
                              including an admin's. `raftgate cluster rotate` ends that, and \
                              replaces the key";
const REMOVAL_NOTE: &str = "that machine still has the configuration, the encryption key, all \
                            secrets and any tokens in its node's file. Erase its disk, or replace \
                            the key, the secrets and those tokens";

/// Runs a `cluster` subcommand.
pub(crate) async fn run(client: &Client, command: &ClusterCommand) -> anyhow::Result<()> {
    match *command {
        ClusterCommand::Status { output } => status(client, output).await?,
        ClusterCommand::Add {
            ref peer_address,
            id,
        } => {
            let request = AddMember {
                peer_address: peer_address.clone(),
                id,
            };
            let response: Membership = client
                .change(Method::POST, "/v1/cluster/members", &request)
                .await?;
            let id = or_dash(response.id);
            out(format!("node {id} {}", styled(GOOD, "is a learner")));
            print_members(&response.members, response.leader);
        }
        ClusterCommand::Promote { id } => set_role(client, id, MemberRole::Voter).await?,
        ClusterCommand::Demote { id } => set_role(client, id, MemberRole::Learner).await?,
        ClusterCommand::Remove { id, yes } => {
            let status: ClusterStatus = client.get("/v1/cluster").await?;
            // The removal must also work if the status cannot be gathered.
            let problems = client
                .get::<Status>("/v1/status")
                .await
                .map(|status| status.problems)
                .unwrap_or_default();
            confirm_warnings(&removal_warnings(&status.members, &problems, id), yes)?;
            let response: Membership = client.remove(&format!("/v1/cluster/members/{id}")).await?;
            let removed = styled(GOOD, "removed");
            out(format!("node {id} {removed}; its id will never be reused"));
            print_members(&response.members, response.leader);
            note(REMOVAL_NOTE);
            if !raftgate_model::EPHEMERAL_IDS.contains(&id) {
                note(AUTHORITY_NOTE);
            }
        }
        ClusterCommand::RaiseFeatureLevel { level } => {
            let level = level.unwrap_or(FEATURE_LEVEL_MAX);
            let request = RaiseFeatureLevel { level };
            let FeatureLevel { feature_level } = client
                .change(Method::POST, "/v1/cluster/feature-level", &request)
                .await?;
            out(format!("the cluster is at feature level {feature_level}"));
        }
        ClusterCommand::Move {
            id,
            ref peer_address,
        } => {
            let request = MoveMember {
                peer_address: peer_address.clone(),
            };
            let path = format!("/v1/cluster/members/{id}/address");
            let response: Membership = client.change(Method::PUT, &path, &request).await?;
            let moved = styled(GOOD, "has moved");
            out(format!("node {id} {moved} to {peer_address}"));
            print_members(&response.members, response.leader);
        }
        ClusterCommand::Transfer { id } => {
            let request = TransferLeadership { id };
            let response: Membership = client
                .change(Method::POST, "/v1/cluster/leader", &request)
                .await?;
            out(format!("node {id} {}", styled(GOOD, "leads")));
            print_members(&response.members, response.leader);
        }
    }
    Ok(())
}

/// Returns warnings about removing member `id` from `members`.
fn removal_warnings(members: &[Member], problems: &[Alert], id: NodeId) -> Vec<String> {
    let voters = members.iter().filter(|member| member.role != "learner");
    let (removed, others): (Vec<&Member>, Vec<&Member>) =
        voters.partition(|member| member.id == id);
    let Some(removed) = removed.first().filter(|_| !others.is_empty()) else {
        return Vec::new();
    };
    let is_unfit = |id| {
        problems.iter().any(|problem| {
            UNFIT_ALERTS.contains(&problem.name.as_str())
                && !problem.recovering
                && problem.nodes.contains(&id)
        })
    };
    let is_healthy =
        |member: &Member| member.reachable && member.diverged.is_none() && !is_unfit(member.id);
    let mut warnings = Vec::new();
    if is_healthy(removed) {
        warnings.push(format!(
            "node {id} ({}) is a healthy voter and will not be able to rejoin with this ID",
            removed.peer_address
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
        let name = |member: &&Member| {
            let health = if is_healthy(member) {
                ""
            } else {
                " (not healthy)"
            };
            format!("node {}{health}", member.id)
        };
        let names = others.iter().map(name).join(", ");
        warnings.push(format!(
            "without node {id} the voters are {names}; {condition}no changes will be possible"
        ));
    }
    warnings
}

async fn set_role(client: &Client, id: NodeId, role: MemberRole) -> anyhow::Result<()> {
    let path = format!("/v1/cluster/members/{id}");
    let response: Membership = client
        .change(Method::PATCH, &path, &ChangeMember { role })
        .await?;
    let result = match role {
        MemberRole::Voter => "is a voter",
        MemberRole::Learner => "is a learner",
    };
    out(format!("node {id} {}", styled(GOOD, result)));
    print_members(&response.members, response.leader);
    Ok(())
}

fn print_members(members: &[Member], leader: Option<NodeId>) {
    let rows: Vec<_> = members
        .iter()
        .map(|member| member_row(member, leader))
        .collect();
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
    let response = client.get("/v1/cluster").await?;
    let Some(status) = print_or_parse::<ClusterStatus>(response, output)? else {
        return Ok(());
    };
    let quorum = if status.quorum {
        styled(GOOD, "quorum")
    } else {
        styled(BAD, "no quorum")
    };
    out(format!(
        "cluster {}, term {}, leader {}, {quorum} (as node {} sees it)",
        or_dash(status.cluster_id),
        status.term,
        or_dash(status.leader),
        status.node_id
    ));
    for (reason, summary) in [
        (status.removed, "this node was removed"),
        (status.diverged, "diverged"),
        (status.storage_failed, "storage failed"),
    ] {
        if let Some(reason) = reason {
            out(format!("{}: {reason}", styled(BAD, summary)));
        }
    }
    if let Some(voters) = &status.joint_voters {
        out(format!(
            "{}: voters {}",
            styled(WARN, "a voter change is in progress"),
            serde_json::to_string(voters)?
        ));
    }
    print_members(&status.members, status.leader);
    out(level_line(status.feature_level));
    divergences(&status.members).into_iter().for_each(out);
    Ok(())
}

fn level_line(level: u32) -> String {
    match level < FEATURE_LEVEL_MAX {
        true => format!(
            "feature level {level}; if all nodes run this version, `raftgate cluster \
             raise-feature-level` enables its features"
        ),
        false => format!("feature level {level}"),
    }
}

/// Returns a line for each member whose state differs from the rest of the cluster.
fn divergences(members: &[Member]) -> Vec<String> {
    let line = |member: &Member| {
        let reason = member.diverged.as_ref()?;
        let diverged = styled(BAD, "has diverged");
        Some(format!("node {} {diverged}: {reason}", member.id))
    };
    members.iter().filter_map(line).collect()
}

/// Formats a member as a table row. An unknown revision or digest is shown as `-`.
fn member_row(member: &Member, leader: Option<NodeId>) -> Vec<String> {
    let role = if leader == Some(member.id) {
        "leader"
    } else {
        member.shown_role()
    };
    let digest = or_dash(member.digest.as_ref());
    let reachable = if member.reachable { "yes" } else { "no" };
    vec![
        member.id.to_string(),
        role.to_owned(),
        member.peer_address.clone(),
        member.admin_address.clone(),
        or_dash(member.revision),
        digest.chars().take(DIGEST_CHARS).collect(),
        member.lag_entries.to_string(),
        reachable.to_owned(),
        member.version.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn unknown_member_values_are_shown_as_dashes() {
        let reachable = json!({"id": 1, "role": "voter", "peerAddress": "h:1", "adminAddress": "h:2",
            "version": "0.1.0", "revision": 7,
            "digest": "0123456789abcdef", "lagEntries": 0, "reachable": true});
        assert_eq!(
            member_row(&from_value(reachable).unwrap(), Some(1)),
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
        let unreachable = json!({"id": 2, "role": "voter", "peerAddress": "h:3", "adminAddress": "",
            "version": "", "revision": null,
            "digest": null, "lagEntries": 9, "reachable": false});
        // There is no leader either.
        assert_eq!(
            member_row(&from_value(unreachable).unwrap(), None),
            ["2", "voter", "h:3", "", "-", "-", "9", "no", ""]
        );
    }

    #[test]
    fn diverged_members_are_listed() {
        let members =
            json!([{"id": 1, "diverged": null}, {"id": 2}, {"id": 3, "diverged": "at revision 7"}]);
        let members: Vec<Member> = from_value(members).unwrap();
        let lines: Vec<String> = divergences(&members)
            .iter()
            .map(|line| anstream::adapter::strip_str(line).to_string())
            .collect();
        assert_eq!(lines, ["node 3 has diverged: at revision 7"]);
    }
}
