//! The command-line arguments and their help texts.

mod access;
mod blocks;
mod certificate;
mod certs;
mod client;
mod compare;
mod deploy;
mod entries;
mod gateway;
mod groups;
mod impact;
mod ingress;
mod machine;
mod middleware;
mod node;
mod overview;
mod reach;
mod trial;
mod upkeep;
mod values;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
pub use clap_complete::Shell;
pub use compare::CompareArguments;
use raftgate_model::secret_text::HIDDEN;

pub use self::access::*;
pub use self::blocks::*;
pub use self::certificate::*;
pub use self::certs::*;
pub use self::client::*;
pub use self::deploy::*;
pub use self::entries::*;
pub use self::gateway::*;
pub use self::impact::*;
pub use self::ingress::*;
pub use self::machine::*;
pub use self::middleware::*;
pub use self::node::*;
pub use self::overview::*;
pub use self::reach::*;
pub use self::trial::*;
pub use self::upkeep::*;
pub use self::values::*;

/// The commands that accept the flags of [`Verification`].
const VERIFIED: [&str; 10] = [
    "apply",
    "deploy",
    "delete",
    "route",
    "consumer",
    "certificate",
    "rollback",
    "undo",
    "trial",
    "verify",
];

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "raftgate",
    version,
    about = "HTTP gateway that replicates its own configuration with Raft",
    after_help = "Exit status: 0 success, 1 failure, 2 usage error, 3 `diff`, `compare` or \
                  `ingress check` found differences or `lint` has advice, 4 --max-harm is \
                  exceeded, a trial is aborted or --verify or `compare` finds harm, 5 the node \
                  cannot restart in place."
)]
pub struct Arguments {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
    /// The connection options, used by commands that connect to a node.
    #[command(flatten)]
    pub connection: Connection,
}

impl Arguments {
    /// Parses the arguments of this process. Exits on a usage error, `--help` or `--version`.
    ///
    /// The caller supplies `version`, so that a commit does not cause this crate to be compiled.
    pub fn of_process(version: &'static str) -> Arguments {
        let command = Arguments::definition().version(version);
        Arguments::read(command, std::env::args_os()).unwrap_or_else(|error| error.exit())
    }

    /// Parses a command line, which starts with the program's name.
    ///
    /// # Errors
    ///
    /// Returns a usage error, or the text of `--help` or `--version`.
    pub(crate) fn of_words<'a>(
        words: impl IntoIterator<Item = &'a str>,
    ) -> Result<Arguments, clap::Error> {
        Arguments::read(Arguments::definition(), words)
    }

    /// Builds the clap definition of all commands and options.
    ///
    /// If a command defines an option with the same ID as a global option, clap uses the command's
    /// definition and propagates the value to the global option.
    pub(crate) fn definition() -> clap::Command {
        let command = Waits::added_to(groups::with_grouped_help(Arguments::command()), "");
        let options: Vec<Arg> = command.get_arguments().cloned().collect();
        // Local commands accept these as hidden options, but only in order to reject them with a
        // clear error.
        let hidden = || options.iter().map(|option| option.clone().hide(true));
        // `certificate set` has its own --cert and --key options.
        let renamed = options
            .iter()
            .filter_map(|option| match option.get_long()? {
                "cert" => Some(option.clone().long("client-cert")),
                "key" => Some(option.clone().long("client-key")),
                _ => None,
            });
        command.mut_subcommands(|command| match command.get_name() {
            "certificate" => command.args(renamed.clone()),
            name if VERIFIED.contains(&name) => command,
            name if ClientCommand::has_subcommand(name) => command.args(
                hidden()
                    .filter(|option| matches!(option.get_long(), Some("verify" | "undo-on-harm"))),
            ),
            _ => command.args(hidden()),
        })
    }

    fn read(
        mut command: clap::Command,
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Arguments, clap::Error> {
        let matches = command
            .try_get_matches_from_mut(with_joined_duration(words))
            .map_err(without_secrets)?;
        let mut arguments =
            Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        let is_setup = matches!(
            &arguments.command,
            Command::Client(ClientCommand::Cluster(AnyClusterCommand::Setup(_)))
        );
        let describes_resource =
            matches!(&arguments.command, Command::Describe(describe) if describe.name.is_some());
        if let Some(name) = matches
            .subcommand_name()
            .filter(|name| !ClientCommand::has_subcommand(name) && !describes_resource)
            .or(is_setup.then_some("cluster create` or `cluster join"))
            && let Some(option) = CONNECTION_OPTIONS
                .iter()
                .find(|id| matches.value_source(id) == Some(ValueSource::CommandLine))
        {
            // Values from the environment are ignored, because they are meant for other commands.
            let hint = if *option == "node-config" && !is_setup {
                "; name the file with --config"
            } else {
                ""
            };
            let message = format!(
                "--{option} cannot be used with `{name}`, which does not connect to a node{hint}"
            );
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if let Some(name) = matches.subcommand_name().filter(|name| {
            arguments.connection.verification.is_wanted() && !VERIFIED.contains(name)
        }) {
            let message = format!(
                "--verify and --undo-on-harm cannot be used with `{name}`, which creates no \
                 revision"
            );
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        let mut levels = std::iter::successors(Some(&matches), |level| Some(level.subcommand()?.1));
        if arguments.connection.verification.is_wanted()
            && levels.any(|level| matches!(level.try_get_one("detach"), Ok(Some(true))))
        {
            let message = "--verify and --undo-on-harm wait for the revision, so remove --detach";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        let writes = matches!(&arguments.command, Command::Client(client) if client.writes());
        if arguments.connection.message.is_some() && !writes {
            let message = "--message cannot be used with a command that changes nothing";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        if let Command::Client(ClientCommand::Token {
            command: action,
            env: true,
        }) = &arguments.command
            && !matches!(action, TokenCommand::Create { .. })
        {
            return Err(command.error(
                ErrorKind::ArgumentConflict,
                "--env can only be used with `token create`",
            ));
        }
        if let Command::Client(ClientCommand::Deploy(deploy)) = &arguments.command
            && let Some(message) = deploy.conflict(&arguments.connection.verification)
        {
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        let waits = Waits::of(&matches);
        arguments.connection.waits =
            waits.map_err(|message| command.error(ErrorKind::ArgumentConflict, message))?;
        arguments.connection.choose_node(&matches);
        Ok(arguments)
    }
}

/// Joins `--trial 30s`. The value is optional, so clap would read it as the name of a resource.
fn with_joined_duration<T: Into<OsString>>(words: impl IntoIterator<Item = T>) -> Vec<OsString> {
    let is_duration = |word: &str| {
        word.starts_with(|it: char| it.is_ascii_digit())
            && word.ends_with(['s', 'm', 'h'])
            && raftgate_model::units::duration(word).is_some()
    };
    let mut joined: Vec<OsString> = Vec::new();
    let mut words = words.into_iter().map(Into::into).peekable();
    // The words after `--` belong to the user's own command.
    while let Some(word) = words.next_if(|word| word != "--") {
        match (joined.last_mut(), word.to_str()) {
            (Some(flag), Some(text))
                if ["--trial", "--verify", "--ready"]
                    .iter()
                    .any(|own| flag == own)
                    && is_duration(text) =>
            {
                flag.push(format!("={text}"));
            }
            _ => joined.push(word),
        }
    }
    joined.extend(words);
    joined
}

/// Hides the offending argument in a usage error if it could be a key or token.
fn without_secrets(mut error: clap::Error) -> clap::Error {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let could_be_secret = |word: &str| {
        let is_long =
            word.len() >= 20 || (word.len() >= 12 && word.contains(|c: char| c.is_ascii_digit()));
        is_long && word.parse::<std::net::SocketAddr>().is_err()
    };
    if matches!(error.get(context), Some(ContextValue::String(word)) if could_be_secret(word)) {
        error.insert(context, ContextValue::String(HIDDEN.to_owned()));
        // clap's tips would repeat the argument.
        error.remove(ContextKind::Suggested);
    }
    error
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node; without a configuration, run a single node on loopback
    Serve(ServeArguments),
    /// Restart the node on this machine with its current program and file, without closing a port
    Restart(RestartArguments),
    /// Print this node's keepalived.conf for an address that moves between the nodes
    Keepalived(KeepalivedArguments),
    /// Write commented configuration files for a new cluster
    Init(InitArguments),
    /// Validate a node's configuration, resource files or a backup, without a running node
    Check(CheckArguments),
    /// Show the documentation of a kind, a field or a finding, or the state of a route, service or policy
    Describe(DescribeArguments),
    /// Print the JSON Schema of resource files, for editors and validators
    Schema,
    /// Start three local nodes and an echo backend to try raftgate
    Demo(DemoArguments),
    /// Recover from permanent quorum loss by starting a new single-node cluster from a stopped
    /// node's data
    Recover(RecoverArguments),
    /// Create a new single-node cluster from a backup
    Restore(RestoreArguments),
    /// Manage the keys that encrypt private keys in resources
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// Create a CA and certificates for nodes and admin API clients
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Commands that connect to a running node
    #[command(flatten)]
    Client(ClientCommand),
    /// Print a shell completion script
    Completions {
        /// Shell to print the script for
        shell: Shell,
    },
    /// Prepare the move from ingress-nginx
    #[command(subcommand)]
    Ingress(IngressCommand),
    /// Test the scripts of policies
    #[command(subcommand)]
    Script(ScriptCommand),
}

/// Flags of `init`.
#[derive(Debug, Args)]
pub struct InitArguments {
    /// Number of nodes [default: 1, or one for each --host]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: Option<u8>,
    /// Create certificates for the nodes and the admin API, and add an HTTPS listener
    #[arg(long)]
    pub tls: bool,
    /// Host of each node; implies --tls [default: all nodes on this machine]
    #[arg(long = "host", value_name = "NAME|IP,...", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
}

/// Flags of `check`.
#[derive(Debug, Args)]
pub struct CheckArguments {
    /// Node configuration files (TOML), backups, or resource files and directories; `-` reads from stdin
    #[arg(value_name = "FILE", required_unless_present = "flagged")]
    pub files: Vec<PathBuf>,
    /// Files to check, specified with the same flags that `apply` and `serve` use
    #[arg(
        long = "file",
        short = 'f',
        alias = "config",
        short_alias = 'c',
        hide = true
    )]
    pub flagged: Vec<PathBuf>,
    /// Kubernetes Gateway whose routes are imported, as for `apply`
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Fail if there are warnings
    #[arg(long)]
    pub strict: bool,
}

/// Arguments of `describe`.
#[derive(Debug, Args)]
pub struct DescribeArguments {
    /// Kind, field or code, such as `route.rules.matches` or `guard-lost` [default: list the kinds]
    #[arg(value_name = "KIND[.FIELD]")]
    pub path: Option<String>,
    /// A route, service or policy, to show its current state instead; connects like `get`
    pub name: Option<String>,
    /// List the nested fields at every depth, without their descriptions
    #[arg(long, short, requires = "path", conflicts_with = "name")]
    pub recursive: bool,
}

/// Flags of `demo`.
#[derive(Debug, Args)]
pub struct DemoArguments {
    /// Exit after the check, with status 0 or 1, instead of waiting for Ctrl-C
    #[arg(long)]
    pub once: bool,
    /// Also run a few services under load, with failures for the console to show
    #[arg(long, conflicts_with = "once")]
    pub traffic: bool,
    /// Use 15 ports in a row from this one, instead of 8081 and the other usual ones
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub first_port: Option<u16>,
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
        let words = std::iter::once("raftgate").chain(line.split_whitespace());
        Arguments::of_words(words).map_err(|error| error.to_string())
    }

    #[test]
    fn client_environment_variables_are_not_configuration_keys() {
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
                !raftgate_config::gives_key(&name, "x"),
                "{name} would be an unknown key of the configuration"
            );
        }
    }

    #[test]
    fn connection_options_may_precede_or_follow_the_command() {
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
            "the option after the command takes precedence"
        );
    }

    #[test]
    fn certificate_set_does_not_use_its_cert_as_the_client_certificate() {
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
    fn local_commands_reject_connection_options() {
        for command in [
            "serve",
            "init",
            "check f",
            "describe route",
            "schema",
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
