//! What can be typed.

mod certs;
mod client;
mod gateway;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

pub use self::certs::CertsCommand;
pub(super) use self::certs::{CA_DAYS, CERTIFICATE_DAYS, CertsArguments};
use self::client::CONNECTION_OPTIONS;
pub(super) use self::client::{
    ApplyArguments, CertificateCommand, ClusterCommand, DiffArguments, KINDS, Kind, Kinds, Output,
    RouteArguments, RouteCommand, kind,
};
pub use self::client::{ClientCommand, Connection, ConsumerCommand, EndpointCommand};
pub(super) use self::gateway::GatewayArgument;
use crate::config::Overrides;
use crate::model::secret_text::HIDDEN;

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "raftgate",
    version,
    about = "HTTP gateway that replicates its own configuration with Raft",
    after_help = "Exit status: 0 success, 1 failure, 2 usage error, 3 `diff` found differences."
)]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// Where to ask, for commands that ask.
    #[command(flatten)]
    pub connection: Connection,
}

impl Arguments {
    /// What the process was called with. Wrong usage, `--help` and `--version` end the process here, as clap has it.
    pub fn of_process() -> Arguments {
        Arguments::read(std::env::args_os()).unwrap_or_else(|error| error.exit())
    }

    /// The commands and their options. A command that has an option with the id of a global one keeps its own, and passes the value up.
    pub(super) fn definition() -> clap::Command {
        let command = Arguments::command();
        let options: Vec<Arg> = command.get_arguments().cloned().collect();
        // Known to local commands only for a clear refusal.
        let hidden = || options.iter().map(|option| option.clone().hide(true));
        // `certificate set` has a --cert and a --key of its own.
        let renamed = options
            .iter()
            .filter_map(|option| match option.get_long()? {
                "cert" => Some(option.clone().long("client-cert")),
                "key" => Some(option.clone().long("client-key")),
                _ => None,
            });
        command.mut_subcommands(|command| match command.get_name() {
            "certificate" => command.args(renamed.clone()),
            name if ClientCommand::has_subcommand(name) => command,
            _ => command.args(hidden()),
        })
    }

    fn read(
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Arguments, clap::Error> {
        let mut command = Arguments::definition();
        let matches = command
            .try_get_matches_from_mut(words)
            .map_err(without_secrets)?;
        let arguments =
            Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        if let Some(name) = matches
            .subcommand_name()
            .filter(|name| !ClientCommand::has_subcommand(name))
            && let Some(option) = CONNECTION_OPTIONS
                .iter()
                .find(|id| matches.value_source(id) == Some(ValueSource::CommandLine))
        {
            // From the environment it is meant for other calls, and harmless.
            let message = format!(
                "--{option} cannot be used with `{name}`, which does not connect to a node"
            );
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        Ok(arguments)
    }
}

/// Hides the offending word of a usage error if it could be a key or token.
fn without_secrets(mut error: clap::Error) -> clap::Error {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let could_be_secret = |word: &str| {
        word.len() >= 20 || (word.len() >= 12 && word.contains(|c: char| c.is_ascii_digit()))
    };
    if matches!(error.get(context), Some(ContextValue::String(word)) if could_be_secret(word)) {
        error.insert(context, ContextValue::String(HIDDEN.to_owned()));
        // Tips repeat the word.
        error.remove(ContextKind::Suggested);
    }
    error
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node; without any configuration, a single one on loopback
    Serve(ServeArguments),
    /// Write commented configuration files for a new cluster
    Init(InitArguments),
    /// Validate a node's configuration or files of resources, without a running node
    Check(CheckArguments),
    /// Start three local nodes and an echo backend to try raftgate
    Demo(DemoArguments),
    /// Recover from a permanent loss of the majority: start a new one-node cluster from the data of a stopped node
    Recover(RecoverArguments),
    /// Create a new one-node cluster from a backup
    Restore(RestoreArguments),
    /// Manage the keys that encrypt private keys in resources
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// Create a CA and certificates for nodes and admin API clients
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Every command that asks a running node
    #[command(flatten)]
    Client(ClientCommand),
    /// Print a completion script for a shell
    Completions {
        /// Which shell
        shell: Shell,
    },
}

/// Flags of `init`.
#[derive(Debug, Args)]
pub struct InitArguments {
    /// How many nodes [default: 1, or one for each --host]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: Option<u8>,
    /// Create certificates for the nodes and the admin API, and add an HTTPS listener
    #[arg(long)]
    pub tls: bool,
    /// The machines of the nodes, one for each; implies --tls [default: all on this machine]
    #[arg(long = "host", value_name = "NAME|IP,...", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Where to write
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
}

/// Flags of `check`.
#[derive(Debug, Args)]
pub struct CheckArguments {
    /// Configurations of nodes (TOML), or files and directories of resources; `-` is the standard input
    #[arg(value_name = "FILE", required_unless_present = "flagged")]
    pub files: Vec<PathBuf>,
    /// The same, named as for `apply` and `serve`
    #[arg(
        long = "file",
        short = 'f',
        alias = "config",
        short_alias = 'c',
        hide = true
    )]
    pub flagged: Vec<PathBuf>,
    /// The Kubernetes Gateway whose routes count, as for `apply`
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway::gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Fail if there is a warning
    #[arg(long)]
    pub strict: bool,
}

/// Which node a command is about that runs or works on one.
#[derive(Debug, Args)]
pub struct NodeArguments {
    /// The node's configuration (TOML)
    #[arg(long, short, value_name = "FILE", env = "RAFTGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// This node's id (key `node_id`)
    #[arg(long, value_name = "N")]
    pub node_id: Option<u64>,
    /// Directory for persistent data (key `data_dir`)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl NodeArguments {
    /// The flags as the configuration takes them.
    pub fn overrides(&self) -> Overrides {
        Overrides {
            node_id: self.node_id,
            data_dir: self.data_dir.clone(),
            ..Overrides::default()
        }
    }
}

/// Flags of `serve`. Each overrides the file and the environment.
#[derive(Debug, Args)]
pub struct ServeArguments {
    /// Which node
    #[command(flatten)]
    pub node: NodeArguments,
    /// Join the running cluster that has a member at this peer address (key `cluster.join`)
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Address to listen on for other nodes (key `cluster.peer_address`)
    #[arg(long, value_name = "IP:PORT")]
    pub peer_address: Option<SocketAddr>,
    /// Address of the admin API (key `admin.address`)
    #[arg(long, value_name = "IP:PORT")]
    pub admin_address: Option<SocketAddr>,
    /// Address of the first listener (key `listener[0].address`)
    #[arg(long, value_name = "IP:PORT")]
    pub address: Option<SocketAddr>,
    /// Stop once the standard input is closed; for a program that starts nodes and may itself be killed
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

impl ServeArguments {
    /// The flags as the configuration takes them.
    pub fn overrides(&self) -> Overrides {
        Overrides {
            join: self.join.clone(),
            peer_address: self.peer_address,
            admin_address: self.admin_address,
            listener_address: self.address,
            ..self.node.overrides()
        }
    }
}

/// Flags of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// Which node
    #[command(flatten)]
    pub node: NodeArguments,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Flags of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// Which node becomes the first member; its data directory must be empty
    #[command(flatten)]
    pub node: NodeArguments,
    /// What `raftgate backup` wrote
    pub file: PathBuf,
    /// A key of the secrets in it, as `raftgate secrets export` wrote it; may be repeated
    #[arg(long, value_name = "FILE")]
    pub key_file: Vec<PathBuf>,
}

/// Commands under `secrets`.
#[derive(Debug, Subcommand)]
pub enum SecretsCommand {
    /// Create a key file, for `secrets.key_file` of all nodes of a cluster
    NewKey {
        /// The file; it must not exist
        file: PathBuf,
    },
    /// Write the key that the cluster made by itself to a file, to keep it with a backup's
    Export {
        /// Whose data directory has it; any node's will do
        #[command(flatten)]
        node: NodeArguments,
        /// The file; it must not exist
        file: PathBuf,
    },
}

/// Flags of `demo`.
#[derive(Debug, Args)]
pub struct DemoArguments {
    /// Exit after the check, with status 0 or 1, instead of waiting for Ctrl-C
    #[arg(long)]
    pub once: bool,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::definition().debug_assert();
    }

    fn read(line: &str) -> Result<Arguments, String> {
        Arguments::read(std::iter::once("raftgate").chain(line.split_whitespace()))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn variables_of_the_command_line_are_no_keys_of_a_node() {
        fn variables(command: &clap::Command, found: &mut Vec<String>) {
            let of_arguments = command
                .get_arguments()
                .filter_map(|argument| argument.get_env());
            found.extend(of_arguments.map(|name| name.to_string_lossy().into_owned()));
            command
                .get_subcommands()
                .for_each(|command| variables(command, found));
        }
        let mut found = Vec::new();
        variables(&Arguments::command(), &mut found);
        assert!(
            found.iter().any(|name| name == "RAFTGATE_SERVER")
                && found.iter().any(|name| name == "RAFTGATE_CONFIG")
        );
        for name in found {
            assert!(
                !crate::config::gives_key(&name, "x"),
                "{name} would be an unknown key of the configuration"
            );
        }
    }

    #[test]
    fn where_to_ask_may_stand_before_and_after_the_command() {
        let lines = [
            "--server a:1,b:2 --token t --timeout 7s get routes",
            "get routes --server a:1,b:2 --token t --timeout 7s",
            "--token t get -s a:1 -s b:2 --timeout 7s routes",
            "-s a:1,b:2 cluster --timeout 7s status --token t",
            "--timeout 7s --token t route -s a:1,b:2 set x --to y",
        ];
        for line in lines {
            let Connection {
                server,
                token,
                timeout,
                ..
            } = read(line)
                .unwrap_or_else(|error| panic!("{line}: {error}"))
                .connection;
            assert_eq!(server, ["a:1", "b:2"], "{line}");
            assert_eq!(
                (token.as_deref(), timeout),
                (Some("t"), Duration::from_secs(7)),
                "{line}"
            );
        }
        assert_eq!(
            read("--server a:1 get routes --server b:1")
                .unwrap()
                .connection
                .server,
            ["b:1"],
            "the nearer one counts"
        );
    }

    #[test]
    fn a_certificate_to_set_is_not_the_clients_own() {
        for (before, after, own) in [
            ("", "", None),
            ("--cert own", "", Some("own")),
            ("", "--client-cert own", Some("own")),
        ] {
            let Arguments {
                command,
                connection,
            } = read(&format!(
                "{before} certificate set a --cert c --key k {after}"
            ))
            .unwrap();
            let Command::Client(ClientCommand::Certificate(CertificateCommand::Set {
                chain, ..
            })) = command
            else {
                panic!()
            };
            assert_eq!(
                (chain, connection.cert),
                ("c".into(), own.map(PathBuf::from))
            );
        }
    }

    #[test]
    fn commands_that_ask_nobody_refuse_to_be_told_whom() {
        for command in [
            "serve",
            "init",
            "check f",
            "demo",
            "recover",
            "restore f",
            "secrets new-key f",
            "certs ca",
            "completions bash",
        ] {
            assert!(read(command).is_ok(), "{command}");
            let help = read(&format!("{command} --help")).unwrap_err();
            assert!(
                help.contains("Usage") && !help.contains("--server") && !help.contains("--token"),
                "{help}"
            );
            for option in [
                "--server a:1",
                "--token t",
                "--timeout 1s",
                "--ca f",
                "--cert f",
                "--key f",
            ] {
                for line in [format!("{option} {command}"), format!("{command} {option}")] {
                    let error = read(&line).unwrap_err();
                    let name = option.split(' ').next().unwrap();
                    assert!(
                        error.contains(name) && error.contains("does not connect to a node"),
                        "{line}: {error}"
                    );
                }
            }
        }
    }
}
