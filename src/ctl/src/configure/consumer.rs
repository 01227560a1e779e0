//! The `consumer` commands, which manage API keys.
//!
//! A key is generated locally and shown only once, because the cluster stores only its hash.

use std::time::SystemTime;

use anyhow::{anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raftgate_api::{Transaction, WriteResult};
use raftgate_model::Timestamp;
use raftgate_model::access::parse_lifetime;
use raftgate_model::spec::{parse_expiry, with_colon};
use reqwest::Method;
use serde_json::{Value, json};

use crate::arguments::ConsumerCommand;
use crate::client::{CallError, Client};
use crate::configure::stored::{add_if_unchanged, find, put};
use crate::output::confirmation::check_live;
use crate::output::print::{GOOD, note, out, styled};

/// The maximum number of read-modify-write attempts.
const ATTEMPTS_MAX: usize = 5;

/// Runs a command under `consumer`.
pub(crate) async fn run(client: &Client, command: &ConsumerCommand) -> anyhow::Result<()> {
    match command {
        ConsumerCommand::Key {
            consumer,
            name,
            expires,
        } => {
            let date = expires
                .clone()
                .filter(|text| parse_expiry(text).is_ok())
                .or_else(|| with_colon(expires.as_ref()?));
            let lifetime = parse_lifetime(
                expires
                    .as_deref()
                    .filter(|_| date.is_none())
                    .unwrap_or("never"),
            )
            .map_err(|message| anyhow!("--expires {message}"))?;
            let end = lifetime
                .map(|lifetime| Timestamp::of(SystemTime::now() + lifetime).rfc3339())
                .or(date);
            // The prefix lets tools recognise the key and prevents it from being parsed as an
            // option.
            let key = format!(
                "rg_{}",
                URL_SAFE_NO_PAD
                    .encode([(); 2].map(|()| uuid::Uuid::new_v4().into_bytes()).concat())
            );
            let mut key_name = String::new();
            let (is_new, _) = change(client, consumer, "", |keys| {
                key_name = free_name(keys, name.as_deref())?;
                let mut entry = json!({"name": key_name, "key": key});
                if let Some(end) = &end {
                    entry["expiresAt"] = end.as_str().into();
                }
                keys.push(entry);
                Ok(())
            })
            .await?;
            let until = end
                .map(|end| format!(", valid until {end}"))
                .unwrap_or_default();
            let label = if is_new { "new consumer" } else { "consumer" };
            note(format!(
                "key {key_name} of {label} {consumer}{until}; it is shown only once, because the \
                 cluster stores only its hash:"
            ));
            out(key);
        }
        ConsumerCommand::Revoke { consumer, name } => {
            let (_, written) = change(client, consumer, "?revoke=true&wait=live", |keys| {
                let before = keys.len();
                keys.retain(|key| key["name"] != *name);
                // The message echoes neither argument, because either one could be the key itself.
                ensure!(
                    keys.len() < before,
                    "the consumer has no key of that name; it has {}. Specify the key's name, not \
                     the key itself",
                    names(keys)
                );
                Ok(())
            })
            .await?;
            // A node that has missed the change still accepts the key.
            let members = written.members.unwrap_or_default();
            check_live(&members, client.skipped_nodes(), "the revocation")?;
            out(format!(
                "key {name} of consumer {consumer} {}",
                styled(GOOD, "revoked")
            ));
        }
    }
    Ok(())
}

fn names(keys: &[Value]) -> String {
    let names: Vec<&str> = keys.iter().filter_map(|key| key["name"].as_str()).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

fn free_name(keys: &[Value], wanted: Option<&str>) -> anyhow::Result<String> {
    let is_taken = |name: &str| keys.iter().any(|key| key["name"] == name);
    if let Some(wanted) = wanted {
        ensure!(
            !is_taken(wanted),
            "key {wanted:?} already exists: choose another --name, or revoke that key first"
        );
        return Ok(wanted.to_owned());
    }
    let numbered = (1..).map(|number| format!("key-{number}"));
    Ok(numbered
        .into_iter()
        .find(|name| !is_taken(name))
        .unwrap_or_default())
}

/// Updates a consumer's keys, and retries after a concurrent change. Returns whether the consumer
/// was created, and the response.
async fn change(
    client: &Client,
    name: &str,
    query: &str,
    mut edit: impl FnMut(&mut Vec<Value>) -> anyhow::Result<()>,
) -> anyhow::Result<(bool, WriteResult)> {
    for _ in 0..ATTEMPTS_MAX {
        let stored = find(client, "consumers", name).await?;
        let mut spec = stored
            .as_ref()
            .map_or_else(|| json!({}), |stored| stored.spec.clone());
        let mut keys = spec["apiKeys"].as_array().cloned().unwrap_or_default();
        edit(&mut keys)?;
        spec["apiKeys"] = Value::Array(keys);
        let mut body = Transaction::default();
        add_if_unchanged(&mut body, put("Consumer", name, spec), stored.as_ref());
        match client
            .write(Method::POST, &format!("/v1/transactions{query}"), &body)
            .await
        {
            Err(CallError::Refused(problem)) if problem.status == 412 => {}
            written => return Ok((stored.is_none(), written?)),
        }
    }
    bail!(
        "consumer {name} was changed concurrently on all {ATTEMPTS_MAX} attempts; nothing was \
         applied"
    )
}
