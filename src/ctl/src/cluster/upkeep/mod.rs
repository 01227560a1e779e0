//! The `cluster` commands `invite`, `voters` and `rotate`.

mod rotate;

use itertools::Itertools as _;
use raftgate_api::{
    ClusterStatus, Invitation, Invitations, KeyDismissal, NewInvitation, VoterGoal,
};
use raftgate_identity::tls::InvitationCode;
use reqwest::Method;

use crate::arguments::{AnyClusterCommand, Connection, InviteArguments};
use crate::client::Client;
use crate::output::print::{note, or_dash, out, table};

const INVITATIONS: &str = "/v1/cluster/invitations";

pub(crate) async fn run(
    client: &Client,
    connection: &Connection,
    command: AnyClusterCommand,
) -> anyhow::Result<()> {
    match command {
        AnyClusterCommand::Members(command) => crate::cluster::members::run(client, &command).await,
        AnyClusterCommand::Invite(arguments) => invite(client, arguments).await,
        AnyClusterCommand::Voters {
            goal,
            exchange_after,
        } => {
            set_goal(
                client,
                &VoterGoal {
                    count: goal.parse().ok(),
                    exchange_after,
                },
            )
            .await
        }
        AnyClusterCommand::Rotate { finish: false, yes } => {
            rotate::begin(client, connection, yes).await
        }
        AnyClusterCommand::Rotate { finish: true, yes } => {
            rotate::finish(client, connection, yes).await
        }
        AnyClusterCommand::Setup(_) => {
            anyhow::bail!("only the program `raftgate` can set up a node")
        }
    }
}

async fn invite(client: &Client, arguments: InviteArguments) -> anyhow::Result<()> {
    if let Some(text) = arguments.revoke {
        let id = InvitationCode::parse(&text).map_or(text.trim().to_owned(), |ticket| {
            InvitationCode::identify(&ticket.secret).0
        });
        anyhow::ensure!(
            id.bytes().all(|byte| byte.is_ascii_hexdigit()),
            "--revoke needs an ID from `raftgate cluster invite --list`, or the whole invitation"
        );
        client
            .remove::<Invitations>(&format!("{INVITATIONS}/{id}"))
            .await?;
        out(format!("invitation {id} revoked"));
    } else if arguments.list {
        let Invitations { items } = client.get(INVITATIONS).await?;
        let row = |item: Invitation| {
            vec![
                item.id,
                item.author,
                item.expires_at,
                item.uses_left.to_string(),
                or_dash(item.replaces),
                or_dash(Some(item.pending.iter().join(",")).filter(|ids| !ids.is_empty())),
            ]
        };
        table(
            &[
                "ID",
                "AUTHOR",
                "EXPIRES",
                "USES LEFT",
                "REPLACES",
                "NOT YET JOINED",
            ],
            &Vec::from_iter(items.into_iter().map(row)),
        );
    } else {
        let request = NewInvitation {
            expires_in: arguments.expires,
            replaces: arguments.replace,
        };
        let Invitation {
            id,
            expires_at,
            text,
            ..
        } = client.change(Method::POST, INVITATIONS, &request).await?;
        note(format!(
            "invitation {id} works once, until {expires_at}. Keep it secret, and run this on the \
             new machine:"
        ));
        out(format!("raftgate cluster join {} --service", or_dash(text)));
    }
    Ok(())
}

async fn set_goal(client: &Client, request: &VoterGoal) -> anyhow::Result<()> {
    let VoterGoal {
        count: Some(count),
        exchange_after,
    } = client
        .change(Method::PUT, "/v1/cluster/voters", request)
        .await?
    else {
        out("only `cluster promote` and `demote` change the voters");
        return Ok(());
    };
    out(format!(
        "the goal is {count} voters, and a spare replaces one that has failed for {}",
        or_dash(exchange_after)
    ));
    let cluster: ClusterStatus = client.get("/v1/cluster").await?;
    let present = cluster
        .members
        .iter()
        .filter(|member| member.role != "learner")
        .count();
    if present > count {
        note(format!(
            "the cluster has {present} voters, and never lowers that number itself; use `raftgate \
             cluster demote`"
        ));
    }
    Ok(())
}

pub(crate) async fn dismiss_key_notice(client: &Client) -> anyhow::Result<()> {
    let KeyDismissal { key } = client.remove("/v1/cluster/key-notice").await?;
    out(format!("dismissed the notice for the key {key}"));
    Ok(())
}
