//! `cluster rotate`. The leader does the work, so both halves can be interrupted and repeated.

use std::time::Duration;

use anyhow::{bail, ensure};
use itertools::Itertools as _;
use raftgate_api::{ClusterStatus, Member, NewRotation, Rotation, RotationStep};
use raftgate_model::EPHEMERAL_IDS;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use crate::arguments::{Connection, Output, TokenCommand};
use crate::client::{CallError, Client};
use crate::output::print::{note, out, warning};
use crate::output::prompt::confirm;

const PATH: &str = "/v1/cluster/rotation";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn begin(
    client: &Client,
    connection: &Connection,
    yes: bool,
) -> anyhow::Result<()> {
    let (ephemeral, permanent) = members(client).await?;
    let before: Rotation = client.get(PATH).await?;
    if !before.has_transition {
        warning(
            "the old CA cannot vouch for a successor, so clients such as curl and Prometheus fail \
             from now until they have the new CA",
        );
    }
    let question = format!(
        "These members will get the new CA's key, and all invitations end. First remove any that \
         you do not know.{}",
        list(&permanent)
    );
    ensure!(
        confirm(&question, yes)?,
        "not confirmed: nothing was changed; in a script, pass --yes"
    );
    let members = permanent
        .iter()
        .map(|member| format!("{}={}", member.id, member.peer_address))
        .collect();
    let request = NewRotation { members };
    match client.change::<Rotation>(Method::PUT, PATH, &request).await {
        // A running rotation can retire the node's certificate after this command has read it.
        Err(CallError::Refused(problem))
            if problem.status == 403 && before.step != RotationStep::None =>
        {
            wait(connection, |step| step != RotationStep::Spreading).await?;
            Client::new(connection)?
                .change(Method::PUT, PATH, &request)
                .await
        }
        result => result,
    }?;
    let rotation = wait(connection, |step| step != RotationStep::Spreading).await?;
    out(format!(
        "All members use the new CA, and still trust the old one:\n{}",
        rotation.authority.unwrap_or_default()
    ));
    out(
        "Give it to all clients on other computers, and issue their certificates again. These are \
         the tokens, if there are any:",
    );
    print_tokens(connection).await?;
    if !ephemeral.is_empty() {
        out(format!(
            "These ephemeral nodes need it too, and a new certificate from `raftgate certs proxy \
             --force --dir DIR`, with the directory of `cluster.tls.ca_key`:{}",
            list(&ephemeral)
        ));
    }
    out("Then run `raftgate cluster rotate --finish`.");
    Ok(())
}

pub(super) async fn finish(
    client: &Client,
    connection: &Connection,
    yes: bool,
) -> anyhow::Result<()> {
    let before: Rotation = client.get(PATH).await?;
    if before.has_key_file {
        warning(
            "a rotation does not replace `secrets.key_file`; change that key first, or a removed \
             node can still decrypt new secrets",
        );
    }
    if before.step == RotationStep::Ready {
        let (ephemeral, _) = members(client).await?;
        let question = format!(
            "This ends all logins, and cuts off the clients and ephemeral nodes that still use \
             the old CA.{}",
            list(&ephemeral)
        );
        ensure!(
            confirm(&question, yes)?,
            "not confirmed: nothing was changed; in a script, pass --yes"
        );
    }
    if before.step == RotationStep::None {
        out(
            "No rotation is running. `raftgate cluster rotate` begins one. If one has just \
             finished, export the new encryption key with `raftgate secrets export`, and continue \
             below.",
        );
    } else {
        client
            .remove::<Rotation>(&format!("{PATH}/old-authority"))
            .await?;
        let after = wait(connection, |step| step != RotationStep::Finishing).await?;
        ensure!(
            after.step == RotationStep::None,
            "a removed node or an old key may still have access, so another rotation has begun; \
             run `raftgate cluster rotate` again"
        );
        out("The rotation is finished.");
        if !before.has_key_file {
            out(
                "All secrets have a new encryption key, which backups need from now on. Export it \
                 with `raftgate secrets export`.",
            );
        }
    }
    out(
        "A holder of the old CA could have changed resources, which `raftgate history` shows, and \
         created tokens and accounts. Revoke those that you do not know:",
    );
    print_tokens(connection).await?;
    let secrets = before
        .secrets
        .iter()
        .map(String::as_str)
        .chain(["any token or credential in the nodes' files"]);
    out(format!(
        "A copy of a node's disk reveals these secrets, which only you can replace:\n  {}",
        secrets.format("\n  ")
    ));
    Ok(())
}

/// Returns the ephemeral and the permanent members.
async fn members(client: &Client) -> anyhow::Result<(Vec<Member>, Vec<Member>)> {
    let cluster: ClusterStatus = client.get("/v1/cluster").await?;
    Ok(cluster
        .members
        .into_iter()
        .partition(|member| EPHEMERAL_IDS.contains(&member.id)))
}

fn list(members: &[Member]) -> String {
    members
        .iter()
        .map(|member| format!("\n  node {} at {}", member.id, member.peer_address))
        .join("")
}

async fn print_tokens(connection: &Connection) -> anyhow::Result<()> {
    crate::access::token::run(
        &Client::new(connection)?,
        &TokenCommand::List {
            account: None,
            output: Output::Table,
        },
        None,
    )
    .await
}

async fn wait(
    connection: &Connection,
    is_reached: fn(RotationStep) -> bool,
) -> anyhow::Result<Rotation> {
    let deadline = Instant::now() + TIMEOUT;
    let mut shown = Vec::new();
    loop {
        // A node's own files change meanwhile.
        let obstacle = match Client::new(connection)?.get::<Rotation>(PATH).await {
            Ok(rotation) if is_reached(rotation.step) => return Ok(rotation),
            Ok(Rotation {
                unrotated_secrets: Some(secrets),
                ..
            }) if !secrets.is_empty() => format!(
                "some secrets still need the old key, such as {}; end a trial with `raftgate \
                 trial promote` or `abort`, and upload any other secret again",
                secrets.iter().take(5).format(", ")
            ),
            Ok(rotation) if rotation.waiting_for.is_empty() => {
                "the keys have not been replaced yet".to_owned()
            }
            Ok(rotation) => {
                let nodes = rotation
                    .waiting_for
                    .iter()
                    .map(|id| format!("node {id}"))
                    .join(", ");
                if std::mem::replace(&mut shown, rotation.waiting_for) != shown {
                    note(format!("waiting for {nodes}"));
                }
                format!("start, upgrade or remove {nodes}")
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() > deadline {
            bail!("the rotation continues, and this command can be repeated: {obstacle}");
        }
        sleep(POLL_INTERVAL).await;
    }
}
