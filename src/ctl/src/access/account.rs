//! The `account` commands.

use std::convert::Infallible;
use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

use anyhow::{Context as _, ensure};
use raftgate_api::documents::{self, Form, Limits, ResourceLocation, Sink};
use raftgate_api::{AccessResult, Account, Page};
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::{account_path, accounts, lists, role, scope};
use crate::arguments::{AccountArguments, AccountCommand, Output};
use crate::client::Client;
use crate::configure::stored::find_at;
use crate::input::formats::sniff;
use crate::output::print::{GOOD, or_dash, out, print_or_parse, styled, table, warning};

/// The limits for a file, which are far above those for an account.
const LIMITS: Limits = Limits {
    resource_bytes_max: 1024 * 1024,
    values_max: 100_000,
    document_bytes_max: 1024 * 1024,
};

/// Runs a command under `account`.
pub(crate) async fn run(client: &Client, command: &AccountCommand) -> anyhow::Result<()> {
    match command {
        AccountCommand::Set(arguments) => set(client, arguments).await,
        AccountCommand::List { name, output } => list(client, name.as_deref(), *output).await,
        AccountCommand::Delete { name } => {
            let result = client.revoke(&account_path(name)).await?;
            result.warnings.iter().for_each(|text| warning(text));
            out(format!("account {name} {}", styled(GOOD, "deleted")));
            Ok(())
        }
    }
}

async fn set(client: &Client, arguments: &AccountArguments) -> anyhow::Result<()> {
    let name = &arguments.name;
    let path = account_path(name);
    let file = arguments.file.as_deref();
    let read = file.map(|file| read_spec(file).with_context(|| file.display().to_string()));
    let read = read.transpose()?;
    let stored = find_at::<Account>(client, &path).await?;
    let spec = match (read, &stored) {
        (Some(spec), _) => spec,
        (None, Some(stored)) => with_flags(stored.spec.clone(), arguments),
        (None, None) => {
            ensure!(
                arguments.role.is_some(),
                "the account {name} is new, so --role is required"
            );
            with_flags(json!({}), arguments)
        }
    };
    let version = stored.as_ref().map_or(0, |stored| stored.version);
    let query = if arguments.strict { "?strict" } else { "" };
    let result: AccessResult = client
        .write_if(Method::PUT, &format!("{path}{query}"), &spec, Some(version))
        .await?;
    result.warnings.iter().for_each(|text| warning(text));
    let change = match (result.changed, stored) {
        (false, _) => "unchanged",
        (true, None) => "created",
        (true, Some(_)) => "updated",
    };
    let spec = result.account.map_or(spec, |account| account.spec);
    let rights = format!("{} of {}", role(&spec), scope(&spec["scope"]));
    out(format!("account {name} {}: {rights}", styled(GOOD, change)));
    Ok(())
}

/// Replaces the parts of `spec` for which flags are given.
fn with_flags(spec: Value, arguments: &AccountArguments) -> Value {
    let mut spec = spec.as_object().cloned().unwrap_or_default();
    if arguments.unscoped {
        spec.remove("scope");
    }
    let mut spec = Value::Object(spec);
    if let Some(role) = arguments.role {
        spec["role"] = role.as_str().into();
    }
    if let Some(selectable) = arguments.selectable {
        spec["selectable"] = selectable.into();
    }
    for (name, value) in &arguments.limits {
        spec["scope"]["limits"][name] = json!(value);
    }
    for (is_of_scope, field, entries) in [
        (true, "prefixes", &arguments.prefixes),
        (true, "hostnames", &arguments.hostnames),
        (true, "networks", &arguments.networks),
        (true, "use", &arguments.uses),
        (false, "subjects", &arguments.subjects),
        (false, "subjectPatterns", &arguments.subject_patterns),
        (false, "groups", &arguments.groups),
        (false, "certificates", &arguments.certificates),
    ] {
        if !entries.is_empty() {
            let object = if is_of_scope {
                &mut spec["scope"]
            } else {
                &mut spec
            };
            object[field] = json!(entries);
        }
    }
    spec
}

/// Reads an account's spec, or the output of `account get NAME -o yaml`.
fn read_spec(path: &Path) -> anyhow::Result<Value> {
    let file: Box<dyn Read> = match path == "-" {
        true => Box::new(stdin()),
        false => Box::new(File::open(path)?),
    };
    let (is_json, text) = sniff(file, &LIMITS)?;
    let mut found = Documents(Vec::new());
    let count = match is_json {
        true => documents::read_json(text, &mut found, &LIMITS)?,
        false => documents::read_yaml(text, &mut found, &LIMITS)?,
    };
    let only = found.0.pop().filter(|_| count == 1 && found.0.is_empty());
    let only = only.context("expected one document with `role`")?;
    Ok(only.get("spec").cloned().unwrap_or(only))
}

struct Documents(Vec<Value>);

impl Sink for Documents {
    type Error = Infallible;

    fn resource(&mut self, _: ResourceLocation, value: Value) -> Result<(), Infallible> {
        self.0.push(value);
        Ok(())
    }

    fn envelope(&mut self, _: usize, _: Form, _: Map<String, Value>) -> Result<(), Infallible> {
        // A list is not an account, even if it has one entry.
        self.0.clear();
        Ok(())
    }
}

async fn list(client: &Client, name: Option<&str>, output: Output) -> anyhow::Result<()> {
    let mut accounts = accounts(client, name).await?;
    let response = match (name, output) {
        (Some(_), Output::Json | Output::Yaml) => accounts.swap_remove(0),
        _ => json!({"items": accounts}),
    };
    let Some(page) = print_or_parse::<Page<Account>>(response, output)? else {
        return Ok(());
    };
    let row = |Account {
                   name, spec, tokens, ..
               }| {
        vec![
            name,
            role(&spec).to_owned(),
            Vec::len(&tokens).to_string(),
            scope(&spec["scope"]),
            or_dash(lists(
                &spec,
                &["subjects", "subjectPatterns", "groups", "certificates"],
            )),
        ]
    };
    let rows: Vec<_> = page.items.into_iter().map(row).collect();
    table(&["NAME", "ROLE", "TOKENS", "SCOPE", "IDENTITIES"], &rows);
    Ok(())
}
