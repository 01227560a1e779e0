//! The command line: what is typed, and commands that ask a running node.
//!
//! Everything here speaks the admin API and nothing else, so that it can do no more than any other client. `serve` is only described
//! here; `main` hands it to [`crate::server`]. [`run`] returns what the process should exit with: 0 done, 1 refused or failed (the
//! problem's text stands on the standard error); clap itself exits with 2 on wrong usage.
//!
//! A command's life: [`arguments`] (what was typed), [`documents`] (files, also of [`kubernetes`], which [`reading`] takes in while the call
//! goes on), [`client`] (the call), [`mod@print`] (the answer). [`demo`] runs three nodes as processes of the same program and drives them
//! through the same client. [`certs`] asks nobody: it makes files.

mod apply;
mod arguments;
mod ask;
mod backup;
mod certificate;
mod certs;
mod changes;
mod check;
mod client;
mod cluster;
mod completions;
mod consumer;
mod delete;
mod demo;
mod documents;
mod endpoint;
mod explain;
mod formats;
mod history;
mod init;
mod kubernetes;
mod node_warning;
mod pages;
mod print;
mod reading;
mod route;
mod secrets;
mod show;
mod stored;
mod watch;

use std::process::ExitCode;

pub use arguments::{
    Arguments, CertsCommand, CheckArguments, ClientCommand, Command, Connection, ConsumerCommand,
    DemoArguments, EndpointCommand, RecoverArguments, RestoreArguments, SecretsCommand,
    ServeArguments,
};
use arguments::{Kinds, RouteCommand};
pub use ask::{confirm, say};
pub use check::check_resources;
use client::Client;
pub use completions::{complete, print_completions};
pub use init::{announce_standalone, init};
pub use secrets::run_secrets;

use crate::model::secret_text::HIDDEN;
use crate::observe::within_patience;

/// The exit status of a `diff` that found differences.
const DIFFERS: u8 = 3;

/// Runs a command that asks the nodes of `connection`.
pub async fn run(connection: Connection, command: ClientCommand) -> ExitCode {
    let secrets = possible_secrets(&connection, &command);
    answer(&connection, command).await.unwrap_or_else(|error| {
        print::error(
            &secrets
                .iter()
                .fold(chain(&error), |text, secret| text.replace(secret, HIDDEN)),
        );
        ExitCode::FAILURE
    })
}

/// Returns the arguments that an error must not repeat: the token, and names of consumers that are
/// long enough to be an API key.
fn possible_secrets(connection: &Connection, command: &ClientCommand) -> Vec<String> {
    let names = match command {
        ClientCommand::Get {
            kind: Kinds::One(kind),
            name,
            ..
        } if kind.name == "Consumer" => name.as_slice(),
        ClientCommand::Delete { kind, names, .. } if kind.name == "Consumer" => names.as_slice(),
        _ => &[],
    };
    // Replacing a very short token would garble ordinary words.
    let token = connection.token.iter().filter(|token| token.len() >= 12);
    names
        .iter()
        .filter(|name| name.len() >= 20)
        .chain(token)
        .cloned()
        .collect()
}

/// Makes certificates.
///
/// # Errors
///
/// A file that is there already or cannot be written, or a name that cannot stand in a certificate.
pub fn make_certificates(command: &CertsCommand) -> anyhow::Result<()> {
    certs::run(command)
}

/// Runs three nodes and a backend.
pub async fn run_demo(arguments: DemoArguments) -> ExitCode {
    match demo::run(&arguments).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => fail_within_patience(error),
    }
}

/// As [`fail`], for a process that must end whether somebody reads the standard error or not.
pub fn fail_within_patience(error: anyhow::Error) -> ExitCode {
    within_patience(move || _ = fail(&error));
    ExitCode::FAILURE
}

/// Says on the standard error why nothing came of it.
pub fn fail(error: &anyhow::Error) -> ExitCode {
    print::error(&chain(error));
    ExitCode::FAILURE
}

/// The message and its causes; a cause that the message before it tells already is left out.
fn chain(error: &anyhow::Error) -> String {
    error
        .chain()
        .map(ToString::to_string)
        .fold(String::new(), |text, cause| match text.as_str() {
            "" => cause,
            told if told.contains(&cause) => text,
            told => format!("{told}: {cause}"),
        })
}

async fn answer(connection: &Connection, command: ClientCommand) -> anyhow::Result<ExitCode> {
    let client = Client::new(connection)?;
    let done = match command {
        ClientCommand::Diff(arguments) => {
            return Ok(if apply::diff(&client, arguments).await? {
                DIFFERS.into()
            } else {
                ExitCode::SUCCESS
            });
        }
        ClientCommand::Certificate(command) => certificate::run(&client, &command).await,
        ClientCommand::Apply { apply } => apply::run(&client, &apply).await,
        ClientCommand::Get {
            kind: Kinds::All,
            name: None,
            local,
            output,
        } => show::get_all(&client, local, output).await,
        ClientCommand::Get {
            kind: Kinds::All, ..
        } => anyhow::bail!("`get all` takes no name: give the resource's kind"),
        ClientCommand::Get {
            kind: Kinds::One(kind),
            name,
            local,
            output,
        } => show::get(&client, kind, name.as_deref(), local, output).await,
        ClientCommand::Consumer(command) => consumer::run(&client, &command).await,
        ClientCommand::Endpoint(command) => endpoint::run(&client, &command).await,
        ClientCommand::Delete { kind, names, yes } => delete::run(&client, kind, &names, yes).await,
        ClientCommand::Route(RouteCommand::Set { route }) => route::set(&client, &route).await,
        ClientCommand::Explain {
            url,
            method,
            headers,
            listener,
            source_address,
            revision,
            output,
        } => {
            let url = explain::whole_url(&url);
            if let Some(fault) = explain::without_host(&url, &headers) {
                anyhow::bail!(fault);
            }
            let mut question = explain::question(&url, &method, &headers, listener.as_deref());
            if let Some(address) = source_address {
                question["sourceAddress"] = serde_json::json!(address);
            }
            if let Some(revision) = revision {
                question["revision"] = serde_json::json!(revision);
            }
            explain::explain(&client, &question, output).await
        }
        ClientCommand::History {
            asked,
            limit,
            output,
        } => history::run(&client, asked.as_deref(), limit, output).await,
        ClientCommand::Rollback {
            revision,
            dry_run,
            wait,
        } => history::roll_back(&client, revision, dry_run, wait).await,
        ClientCommand::Watch { from, kind, output } => {
            watch::run(&client, from, kind, output).await
        }
        ClientCommand::Backup { file, local } => backup::run(&client, &file, local).await,
        ClientCommand::Cluster(command) => cluster::run(&client, &command).await,
    };
    done.map(|()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_told_once() {
        let inner = std::io::Error::other("no such file");
        assert_eq!(
            chain(&anyhow::Error::new(inner).context("file a: no such file")),
            "file a: no such file"
        );
        let inner = std::io::Error::other("refused");
        assert_eq!(
            chain(&anyhow::Error::new(inner).context("GET /x")),
            "GET /x: refused"
        );
    }
}
