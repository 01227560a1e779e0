//! The `token` commands. A token is generated locally and shown only once, because the cluster
//! receives only its hash.

use anyhow::{Context as _, ensure};
use raftgate_api::{AccessResult, NewToken, Token};
use raftgate_identity::secrets::new_token;
use raftgate_model::access::{is_token_id, sha256, token_id};
use reqwest::Method;
use serde_json::{Value, json};

use super::{account_path, accounts, expiry_of};
use crate::arguments::Connection;
use crate::arguments::{Output, TokenCommand, TokenSettings};
use crate::client::Client;
use crate::output::print::{GOOD, note, out, print_or_parse, styled, table};
use crate::start::init::shell_quote;

/// Runs a command under `token`.
pub(crate) async fn run(
    client: &Client,
    command: &TokenCommand,
    exported: Option<&Connection>,
) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create { account, settings } => {
            let prefix = match exported {
                Some(connection) => variables(client, connection).await? + "export RAFTGATE_TOKEN=",
                None => String::new(),
            };
            let token = new_token()?;
            let hash = sha256(&token.text).to_string();
            add(client, account, &token.id, hash, settings).await?;
            note(format!(
                "token {} of the account {account}, which {}; it is shown only once, because the \
                 cluster stores only its hash:",
                token.id,
                expiry_of(&settings.expiry.expires)
            ));
            out(prefix + &token.text);
        }
        TokenCommand::Register {
            account,
            id,
            sha256,
            settings,
        } => {
            let id = checked_id(id)?;
            // `sha256sum` appends the file's name.
            let hash = sha256.split_whitespace().next().unwrap_or_default();
            add(client, account, id, hash.to_owned(), settings).await?;
            out(format!(
                "token {id} of the account {account} {}",
                styled(GOOD, "registered")
            ));
        }
        TokenCommand::List { account, output } => list(client, account.as_deref(), *output).await?,
        TokenCommand::Revoke { id } => {
            let id = checked_id(id)?;
            let tokens = tokens(client, None).await?;
            let found = tokens.iter().find(|token| token["id"] == id);
            let account = found.and_then(|token| token["account"].as_str());
            let account = account.with_context(|| format!("no account has the token {id}"))?;
            client.revoke(&token_path(account, id)).await?;
            out(format!(
                "token {id} of the account {account} {}",
                styled(GOOD, "revoked")
            ));
        }
    }
    Ok(())
}

/// Returns the ID in `text`, which may be a whole token. Its secret part is never sent.
fn checked_id(text: &str) -> anyhow::Result<&str> {
    let id = token_id(text.trim()).unwrap_or(text.trim());
    ensure!(
        is_token_id(id),
        "a token's ID is the 16 digits after `rgt_`; see `raftgate token list`"
    );
    Ok(id)
}

fn token_path(account: &str, id: &str) -> String {
    format!("{}/tokens/{id}", account_path(account))
}

async fn add(
    client: &Client,
    account: &str,
    id: &str,
    sha256: String,
    settings: &TokenSettings,
) -> anyhow::Result<AccessResult> {
    let body = NewToken {
        sha256,
        expires_in: Some(settings.expiry.expires.clone()),
        description: settings.description.clone(),
    };
    let path = token_path(account, id);
    Ok(client.write_if(Method::PUT, &path, &body, None).await?)
}

/// Returns the tokens of one account or of all, each with the field `account`.
async fn tokens(client: &Client, account: Option<&str>) -> anyhow::Result<Vec<Value>> {
    let mut tokens = Vec::new();
    for account in accounts(client, account).await? {
        let listed = account["tokens"].as_array().into_iter().flatten();
        for mut token in listed.filter_map(Value::as_object).cloned() {
            token.insert("account".to_owned(), account["name"].clone());
            tokens.push(Value::Object(token));
        }
    }
    Ok(tokens)
}

async fn list(client: &Client, account: Option<&str>, output: Output) -> anyhow::Result<()> {
    let tokens = tokens(client, account).await?;
    if print_or_parse::<Value>(json!({"items": tokens}), output)?.is_none() {
        return Ok(());
    }
    let mut rows = Vec::new();
    for token in tokens {
        let account = token["account"].as_str().unwrap_or_default().to_owned();
        let token: Token = serde_json::from_value(token)?;
        let end = token.expires_at.unwrap_or_else(|| "never".to_owned());
        let end = if token.expired {
            format!("{end} (expired)")
        } else {
            end
        };
        let description = token.description.unwrap_or_default();
        rows.push(vec![token.id, account, token.created_at, end, description]);
    }
    table(
        &["ID", "ACCOUNT", "CREATED", "EXPIRES", "DESCRIPTION"],
        &rows,
    );
    Ok(())
}

/// Returns the shell commands that set the members' addresses and their CA.
async fn variables(client: &Client, connection: &Connection) -> anyhow::Result<String> {
    let cluster: raftgate_api::ClusterStatus = client.get("/v1/cluster").await?;
    let permanent = cluster
        .members
        .into_iter()
        .filter(|member| !raftgate_model::EPHEMERAL_IDS.contains(&member.id));
    let servers = Vec::from_iter(permanent.map(|member| member.admin_address)).join(",");
    let mut text = format!("export RAFTGATE_SERVER={}\n", shell_quote(&servers));
    if let Some(ca) = connection.resolved()?.ca {
        // The client has accepted it, so it is either a file or the text itself.
        let pem = std::fs::read_to_string(&ca).unwrap_or_else(|_| ca.display().to_string());
        let certificates = raftgate_model::pem::certificates(pem.as_bytes())?;
        text += &format!(
            "export RAFTGATE_CA={}\n",
            shell_quote(raftgate_identity::tls::to_pem(&certificates).trim())
        );
    }
    Ok(text)
}
