//! The command line: argument definitions, and the commands that connect to a running node.

/// Builds the internal enum's variant with the same name and fields. The fields after `;` get their defaults.
macro_rules! copy_variants {
    ($value:expr, $name:ident { $($variant:ident { $($field:ident),+ $(; $($later:ident),+)? },)+ }) => {
        match $value {
            $($name::$variant { $($field),+ } => {
                internal::$name::$variant { $($field: Clone::clone($field),)+ $($($later: Default::default()),+)? }
            })+
        }
    };
}

mod arguments;
mod client;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;

use raftgate_ctl::arguments::{Arguments as ProgramArguments, Command as ProgramCommand};
pub use raftgate_ctl::{
    complete, confirm, fail, fail_within_patience, init, print_completions, print_schema,
    report_warnings, say,
};
use raftgate_model::spec::FieldError;
use serde_json::Value;

pub use self::arguments::{
    Arguments, CertsCommand, CheckArguments, Command, DemoArguments, DescribeArguments,
    RecoverArguments, RestoreArguments, SecretsCommand, ServeArguments,
};
pub use self::client::{ClientCommand, Connection, ConsumerCommand, EndpointCommand};
use crate::config::NodeConfig;

/// Runs a command against the nodes listed in `connection`, and returns the exit status.
pub async fn run(connection: Connection, command: ClientCommand) -> ExitCode {
    let connection = connection.internal();
    match command.internal() {
        ProgramCommand::Client(command) => raftgate_ctl::run(connection, command).await,
        command => {
            let arguments = ProgramArguments {
                command,
                connection,
            };
            let ran = tokio::task::spawn_blocking(|| {
                raftgate_server::program::run(arguments, crate::program::VERSION)
            })
            .await;
            ran.unwrap_or_else(|error| fail(&error.into()))
        }
    }
}

/// Runs the demo with three nodes and a backend, and returns the exit status.
pub async fn run_demo(arguments: DemoArguments) -> ExitCode {
    raftgate_ctl::run_demo(arguments.internal()).await
}

/// Runs a `certs` subcommand.
///
/// # Errors
///
/// Returns an error if a file already exists or cannot be written, or if a name is not valid in a
/// certificate.
pub fn make_certificates(command: &CertsCommand) -> anyhow::Result<()> {
    raftgate_ctl::run_certs(&command.internal())
}

/// Runs a `secrets` subcommand, and returns the exit status.
///
/// # Errors
///
/// Returns an error if the key file already exists or cannot be written.
pub fn run_secrets(command: &SecretsCommand) -> anyhow::Result<ExitCode> {
    raftgate_ctl::run_secrets(&command.internal())
}

/// Prints the documentation of a kind or a field, or the list of kinds.
///
/// # Errors
///
/// Returns an error if the kind or the field does not exist.
pub fn describe(arguments: &DescribeArguments) -> anyhow::Result<()> {
    raftgate_ctl::describe(&arguments.internal())
}

/// Reads the resource files at `paths`, passes their documents to `validate`, and prints the result.
///
/// # Errors
///
/// Returns an error if a file is not valid, or has warnings and `arguments` is strict.
pub fn check_resources(
    paths: &[PathBuf],
    arguments: &CheckArguments,
    validate: impl FnOnce(&mut dyn Iterator<Item = Value>) -> Result<Vec<String>, Vec<FieldError>>,
) -> anyhow::Result<()> {
    raftgate_ctl::check_resources(paths, &arguments.internal(), validate)
}

/// Prints the first steps for a node that was started without a configuration.
pub fn announce_standalone(config: &NodeConfig) {
    raftgate_ctl::announce_standalone(&config.internal());
}
