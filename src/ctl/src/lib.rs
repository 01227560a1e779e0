//! The command line: argument definitions, and the commands that connect to a running node.
//!
//! Commands use only the admin API, so they have the same capabilities as any other client. `serve`
//! is only declared here; `raftgate::program` dispatches it. [`run`] returns the exit
//! status, which is 0 on success or 1 on failure. Errors are printed to stderr. clap exits with
//! status 2 on a usage error.
//!
//! A command parses its [`arguments`], reads files with [`input`], sends a request with [`client`], and
//! shows the response with [`output`]. The other folders are the groups of `raftgate --help`.

mod access;
pub mod arguments;
mod changes;
mod client;
mod cluster;
mod configure;
mod deploy;
mod help;
mod input;
mod migrate;
mod observe;
mod output;
mod signals;
mod start;

use std::process::ExitCode;

use futures_util::future::BoxFuture;
use raftgate_api::ExplainRequest;
use raftgate_model::schema::Protection;
use raftgate_model::secret_text::HIDDEN;
use raftgate_model::{Kind, Revision};
use raftgate_observe::within_patience;

use arguments::{ClientCommand, Connection, DeleteArguments, DemoArguments, Kinds, RouteCommand};
pub use changes::check::{check_resources, report_warnings};
pub use changes::lint::{lint_files, print_advice};
pub use changes::script::run as run_script;
use client::Client;
pub use cluster::certs::run as run_certs;
pub use cluster::keepalived::print_keepalived;
pub use cluster::secrets::run_secrets;
pub use cluster::setup::set_up;
pub use help::completions::{complete, print_completions};
pub use help::describe::{describe, print_schema};
pub use migrate::ingress::run as run_ingress;
pub use output::prompt::{confirm, say};
pub use start::init::{announce_standalone, init};

/// The exit status of a `diff` or an `ingress check` that found differences.
const DIFFERS: u8 = 3;
/// The exit status of a dry run that exceeds `--max-harm`, of an aborted trial, or of a harmful revision.
const TOO_HARMFUL: u8 = 4;

/// Runs a command against the nodes listed in `connection`, and returns the exit status.
pub async fn run(connection: Connection, command: ClientCommand) -> ExitCode {
    let secrets = possible_secrets(&connection, &command);
    exit_status(boxed_dispatch(&connection, command).await, &secrets)
}

/// Shows the current state of a route, a service or a policy, and returns the exit status.
pub async fn describe_resource(connection: Connection, kind: &str, name: &str) -> ExitCode {
    let shown = async {
        observe::describe::run(&Client::new(&connection)?, kind, name).await?;
        Ok(ExitCode::SUCCESS)
    };
    exit_status(shown.await, &Vec::from_iter(secret_token(&connection)))
}

/// Prints an error without the `secrets`.
fn exit_status(result: anyhow::Result<ExitCode>, secrets: &[String]) -> ExitCode {
    result.unwrap_or_else(|error| {
        let hide = |text: String, secret| text.replace(secret, HIDDEN);
        output::print::error(&secrets.iter().fold(chain(&error), hide));
        match error.is::<changes::impact::TooHarmful>() {
            true => TOO_HARMFUL.into(),
            false => ExitCode::FAILURE,
        }
    })
}

/// Returns the token, unless it is so short that hiding it would garble ordinary words.
fn secret_token(connection: &Connection) -> Option<String> {
    connection.token.clone().filter(|token| token.len() >= 12)
}

/// Returns the arguments that must not appear in an error message: the token, and any consumer
/// names that are long enough to be API keys.
fn possible_secrets(connection: &Connection, command: &ClientCommand) -> Vec<String> {
    let has_credentials = |kind: &Kind| kind.info().has_secrets(Protection::Hashed);
    let names = match command {
        ClientCommand::Get {
            kind: Kinds::One(kind),
            name,
            ..
        } if has_credentials(kind) => name.as_slice(),
        ClientCommand::Delete(DeleteArguments {
            kind: Some(kind),
            names,
            ..
        }) if has_credentials(kind) => names.as_slice(),
        _ => &[],
    };
    let long_names = names.iter().filter(|name| name.len() >= 20).cloned();
    long_names.chain(secret_token(connection)).collect()
}

/// Runs a command on a single-threaded runtime, which is enough for a client.
///
/// # Errors
///
/// Fails if the runtime cannot be created.
pub fn on_runtime<T>(command: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(command))
}

/// Runs the demo with three nodes and a backend, and returns the exit status.
pub async fn run_demo(arguments: DemoArguments) -> ExitCode {
    match boxed_demo(&arguments).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => fail_within_patience(error),
    }
}

/// Like [`fail()`], but does not block indefinitely if the reader of stderr has stalled.
pub fn fail_within_patience(error: anyhow::Error) -> ExitCode {
    within_patience(move || _ = fail(&error));
    ExitCode::FAILURE
}

/// Prints `error` to stderr and returns a failure status.
pub fn fail(error: &anyhow::Error) -> ExitCode {
    output::print::error(&chain(error));
    ExitCode::FAILURE
}

/// Joins an error with its causes, omitting any cause that the text already contains.
pub fn chain(error: &anyhow::Error) -> String {
    error
        .chain()
        .map(ToString::to_string)
        .fold(String::new(), |text, cause| match text.as_str() {
            "" => cause,
            message if message.contains(&cause) => text,
            message => format!("{message}: {cause}"),
        })
}

// An `async fn` is compiled in the crate that awaits it. Boxing these two keeps them in this crate, which
// is optimised much less.
#[inline(never)]
fn boxed_demo(arguments: &DemoArguments) -> BoxFuture<'_, anyhow::Result<bool>> {
    Box::pin(start::demo::run(arguments))
}

#[inline(never)]
fn boxed_dispatch(
    connection: &Connection,
    command: ClientCommand,
) -> BoxFuture<'_, anyhow::Result<ExitCode>> {
    Box::pin(dispatch(connection, command))
}

async fn dispatch(connection: &Connection, command: ClientCommand) -> anyhow::Result<ExitCode> {
    let client = Client::new(connection)?;
    if connection.node.is_implied && command.writes() {
        let cluster: raftgate_api::ClusterStatus = client.get("/v1/cluster").await?;
        output::print::note(format!(
            "cluster {} ({}), through node {} on this machine",
            cluster.cluster_name,
            output::print::or_dash(cluster.cluster_id),
            cluster.node_id
        ));
    }
    let result = match command {
        ClientCommand::Diff(arguments) => {
            return Ok(if configure::apply::diff(&client, arguments).await? {
                DIFFERS.into()
            } else {
                ExitCode::SUCCESS
            });
        }
        ClientCommand::Deploy(arguments) => {
            deploy::run(&client, &arguments, &connection.verification).await?;
            return Ok(ExitCode::SUCCESS);
        }
        ClientCommand::Certificate(command) => configure::certificate::run(&client, &command).await,
        ClientCommand::Apply(mut apply) => {
            apply.wait &= !apply.dry_run;
            configure::apply::run(&client, &apply).await
        }
        ClientCommand::Get {
            kind: Kinds::All,
            name: None,
            local,
            output,
        } => configure::get::get_all(&client, local, output).await,
        ClientCommand::Get {
            kind: Kinds::All, ..
        } => anyhow::bail!("`get all` does not accept a name; specify the resource's kind instead"),
        ClientCommand::Get {
            kind: Kinds::One(kind),
            name,
            local,
            output,
        } => configure::get::get(&client, kind, name.as_deref(), local, output).await,
        ClientCommand::Consumer(command) => configure::consumer::run(&client, &command).await,
        ClientCommand::Endpoint(command) => configure::endpoint::run(&client, &command).await,
        ClientCommand::Delete(arguments) => configure::delete::run(&client, &arguments).await,
        ClientCommand::Route(RouteCommand::Set { route }) => {
            configure::route::set(&client, &route).await
        }
        ClientCommand::Explain {
            url,
            method,
            headers,
            listener,
            data,
            source_address,
            revision,
            output,
        } => {
            let url = observe::explain::with_host(observe::explain::whole_url(&url), &headers);
            if let Some(error) = observe::explain::without_host(&url, &headers) {
                anyhow::bail!(error);
            }
            let request = ExplainRequest {
                method: Some(method),
                url,
                headers: observe::explain::grouped(headers),
                body: data,
                listener,
                source_address: source_address.map(|address| address.to_string()),
                revision: revision.map(Revision),
            };
            observe::explain::explain(&client, &request, output).await
        }
        ClientCommand::History {
            asked,
            limit,
            filter,
            output,
        } => changes::history::run(&client, asked.as_deref(), limit, &filter, output).await,
        ClientCommand::Rollback {
            revision,
            resources,
            options,
        } => changes::rollback::roll_back(&client, revision, &resources, &options).await,
        ClientCommand::Undo { revision, options } => {
            changes::rollback::undo(&client, revision, &options).await
        }
        ClientCommand::Trial(command) => changes::trial::run(&client, &command).await,
        ClientCommand::Verify { revision } => {
            changes::verify::run(&client, Revision(revision), &connection.verification).await?;
            return Ok(ExitCode::SUCCESS);
        }
        ClientCommand::Dismiss { subject, resource } => match (subject.parse(), resource) {
            (Ok(revision), None) => changes::impact::dismiss(&client, revision).await,
            (_, None) if subject == "key-export" => {
                cluster::upkeep::dismiss_key_notice(&client).await
            }
            (_, resource) => changes::lint::dismiss(&client, subject, resource).await,
        },
        ClientCommand::Lint {
            open: true, output, ..
        } => changes::lint::open(&client, output).await,
        ClientCommand::Lint { output, .. } => return changes::lint::run(&client, output).await,
        ClientCommand::Compare(arguments) => {
            return migrate::compare::run(&client, &arguments).await;
        }
        ClientCommand::Usage(arguments) => observe::usage::run(&client, arguments).await,
        ClientCommand::Watch { from, kind, output } => {
            observe::watch::run(&client, from, kind, output).await
        }
        ClientCommand::Status {
            output,
            check,
            notices,
        } => observe::status::run(&client, output, check, notices).await,
        ClientCommand::Top(arguments) => observe::top::run(&client, arguments).await,
        ClientCommand::Tail(arguments) => observe::tail::run(&client, arguments).await,
        ClientCommand::Block(arguments) => observe::blocks::block(&client, &arguments).await,
        ClientCommand::Unblock(arguments) => {
            observe::blocks::unblock(&client, &arguments.callers).await
        }
        ClientCommand::Requests {
            arguments,
            open: true,
            ..
        } => observe::callers::open(&client, &arguments).await,
        ClientCommand::Requests {
            arguments, since, ..
        } => observe::requests::run(&client, &arguments, since).await,
        ClientCommand::Backup { file, local } => cluster::backup::run(&client, &file, local).await,
        ClientCommand::Cluster(command) => cluster::upkeep::run(&client, connection, command).await,
        ClientCommand::Access(command) => access::run(&client, &command).await,
        ClientCommand::Account(command) => access::account::run(&client, &command).await,
        ClientCommand::Token { command, env } => {
            access::token::run(&client, &command, env.then_some(connection)).await
        }
        ClientCommand::Cache(command) => observe::invalidations::purge(&client, &command).await,
        ClientCommand::Logout(arguments) => {
            observe::invalidations::log_out(&client, &arguments).await
        }
        ClientCommand::Whoami { output } => {
            access::whoami(&client, output).await?;
            connection.print_fingerprint()
        }
    };
    match result {
        Err(error) if connection.waits.drain => {
            let flags = &connection.waits.closing;
            return Err(deploy::drain::after_abort(&client, error, flags, &mut Vec::new()).await);
        }
        result => result?,
    }
    deploy::after_write(&client, &connection.waits, &connection.verification).await?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_causes_are_omitted() {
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
