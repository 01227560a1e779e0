//! The `access`, `account`, `token` and `whoami` commands.

pub(crate) mod account;
pub(crate) mod token;

use itertools::Itertools as _;
use raftgate_api::{AccessHistory, AccessResult, FirstAccount, Identity, Page, WriteOutcome};
use raftgate_identity::secrets::new_token;
use raftgate_model::access::sha256;
use reqwest::Method;
use serde_json::Value;

use crate::arguments::{AccessCommand, Output};
use crate::client::{CallError, Client};
use crate::configure::stored::segment;
use crate::output::print::{note, or_dash, out, print_or_parse, table, warning};

/// Runs a command under `access`.
pub(crate) async fn run(client: &Client, command: &AccessCommand) -> anyhow::Result<()> {
    match command {
        AccessCommand::Init { name, expiry } => init(client, name, &expiry.expires).await,
        AccessCommand::History { output } => history(client, *output).await,
    }
}

async fn init(client: &Client, name: &str, expires: &str) -> anyhow::Result<()> {
    let token = new_token()?;
    let body = FirstAccount {
        account: name.to_owned(),
        token_id: token.id.clone(),
        sha256: sha256(&token.text).to_string(),
        expires_in: Some(expires.to_owned()),
    };
    let written = client.write_if::<AccessResult>(Method::POST, "/v1/access", &body, None);
    if let Err(error) = written.await {
        // If only the response was lost, the API is closed and this token is the only way in.
        let probe = client.with_token(&token.text);
        let identity = probe.get::<Identity>("/v1/whoami").await;
        if !identity.is_ok_and(|it| it.credential == format!("token:{}", token.id)) {
            if may_have_been_applied(&error) {
                warning(&format!(
                    "keep this token in case the account {name} was created:"
                ));
                out(token.text);
            }
            return Err(error.into());
        }
    }
    note(format!(
        "every node now requires credentials. Set RAFTGATE_TOKEN to this token of the account \
         {name}, which {}; it is shown only once:",
        expiry_of(expires)
    ));
    out(token.text);
    Ok(())
}

fn may_have_been_applied(error: &CallError) -> bool {
    match error {
        CallError::Refused(problem) => problem.outcome == Some(WriteOutcome::Unknown),
        CallError::Unreachable(reasons) => !reasons.iter().all(|it| it.contains("refused")),
        _ => true,
    }
}

/// Completes the sentence "the token ...".
fn expiry_of(lifetime: &str) -> String {
    match lifetime {
        "never" => "never expires".to_owned(),
        _ => format!("expires in {lifetime}"),
    }
}

async fn history(client: &Client, output: Output) -> anyhow::Result<()> {
    let response = client.get("/v1/access").await?;
    let Some(history) = print_or_parse::<AccessHistory>(response, output)? else {
        return Ok(());
    };
    let rows = history.changes.into_iter().map(|event| {
        let rights = event
            .spec
            .map(|spec| format!("{} {}", role(&spec), scope(&spec["scope"])));
        let detail = or_dash(event.token.or(rights));
        let message = event.message.unwrap_or_default();
        vec![
            event.at,
            event.actor,
            event.account,
            event.change,
            detail,
            message,
        ]
    });
    let headings = ["AT", "ACTOR", "ACCOUNT", "CHANGE", "DETAIL", "MESSAGE"];
    table(&headings, &rows.collect_vec());
    Ok(())
}

/// Runs `whoami`.
pub(crate) async fn whoami(client: &Client, output: Output) -> anyhow::Result<()> {
    let response = client.get("/v1/whoami").await?;
    let Some(identity) = print_or_parse::<Identity>(response, output)? else {
        return Ok(());
    };
    let scope = match identity.services {
        Some(services) => format!("services={}", services.join(",")),
        None => scope(&identity.scope.unwrap_or_default()),
    };
    out(format!("name:       {}", identity.name));
    out(format!("role:       {}", identity.role));
    out(format!("scope:      {scope}"));
    out(format!("credential: {}", identity.credential));
    out(format!(
        "expires:    {}",
        identity.expires_at.as_deref().unwrap_or("never")
    ));
    if !identity.other_accounts.is_empty() {
        warning(&format!(
            "the credential also matches {}; RAFTGATE_ACCOUNT chooses an account that is \
             `selectable`",
            identity.other_accounts.join(", ")
        ));
    }
    Ok(())
}

fn account_path(name: &str) -> String {
    format!("/v1/accounts/{}", segment(name).replace("%2D", "-"))
}

/// Returns the account `name`, or all accounts, with the fields that this version does not know.
async fn accounts(client: &Client, name: Option<&str>) -> Result<Vec<Value>, CallError> {
    if let Some(name) = name {
        return Ok(vec![client.get(&account_path(name)).await?]);
    }
    let mut accounts = Vec::new();
    let mut position = String::new();
    loop {
        let path = format!("/v1/accounts?limit=1000{position}");
        let page: Page<Value> = client.get(&path).await?;
        accounts.extend(page.items);
        match page.r#continue {
            Some(next) => position = format!("&continue={next}"),
            None => return Ok(accounts),
        }
    }
}

fn role(spec: &Value) -> &str {
    spec["role"].as_str().unwrap_or("?")
}

/// Formats a scope on one line.
fn scope(scope: &Value) -> String {
    let lists = lists(scope, &["prefixes", "hostnames", "networks", "use"]);
    let limits = scope["limits"].as_object().into_iter().flatten();
    let limits = limits
        .map(|(name, value)| format!(" limits.{name}={value}"))
        .join("");
    lists.map_or_else(|| "(everything)".to_owned(), |lists| lists + &limits)
}

/// Formats the lists of an object as `name=a,b`, or returns `None` if it has none of them.
fn lists(object: &Value, names: &[&str]) -> Option<String> {
    let list = |name: &&str| {
        let mut entries = object[name].as_array()?.iter().filter_map(Value::as_str);
        Some(format!("{name}={}", entries.join(",")))
    };
    Some(names.iter().filter_map(list).join(" ")).filter(|text| !text.is_empty())
}
