//! The released command line, apart from the commands that connect to a node.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use raftgate_ctl::arguments::{
    self as internal, CA_DAYS, CERTIFICATE_DAYS, CertsArguments, GatewayArgument, InitArguments,
    Shell, days, gateway,
};

use super::client::{CertificateCommand, ClientCommand, Connection};
use crate::config::Overrides;

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "raftgate",
    version,
    about = "HTTP gateway that replicates its own configuration with Raft",
    after_help = "Exit status: 0 success, 1 failure, 2 usage error, 3 `diff` or `ingress check` \
                  found differences."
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
    pub fn of_process() -> Arguments {
        let parsed = internal::Arguments::of_process(env!("CARGO_PKG_VERSION"));
        Arguments::of(parsed, Arguments::try_parse)
    }

    /// Returns the result of `parse`, unless the released types cannot express the command.
    pub(super) fn of(
        parsed: internal::Arguments,
        parse: impl FnOnce() -> Result<Arguments, clap::Error>,
    ) -> Arguments {
        let is_opaque = match &parsed.command {
            internal::Command::Describe(arguments) => arguments.name.is_some(),
            internal::Command::Client(internal::ClientCommand::Certificate(_)) => true,
            _ => false,
        };
        let released = if is_opaque { None } else { parse().ok() };
        released.unwrap_or_else(|| {
            let command = CertificateCommand::Any(Box::new(parsed.command));
            Arguments {
                command: Command::Client(ClientCommand::Certificate(command)),
                connection: Connection::of(&parsed.connection),
            }
        })
    }
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node; without a configuration, run a single node on loopback
    Serve(ServeArguments),
    /// Write commented configuration files for a new cluster
    Init(InitArguments),
    /// Validate a node's configuration or resource files, without a running node
    Check(CheckArguments),
    /// Show the documentation of a kind or field, or the state of a route or service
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
}

/// Flags of `check`.
#[derive(Debug, Args)]
pub struct CheckArguments {
    /// Node configuration files (TOML), or resource files and directories; `-` reads from stdin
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

impl CheckArguments {
    pub(super) fn internal(&self) -> internal::CheckArguments {
        copy!(self => internal::CheckArguments { files, flagged, gateways, strict })
    }
}

/// Arguments of `describe`.
#[derive(Debug, Args)]
pub struct DescribeArguments {
    /// Kind or field, such as `route.rules.matches` [default: list the kinds]
    #[arg(value_name = "KIND[.FIELD]")]
    pub path: Option<String>,
    /// A route or service, to show its traffic, endpoints and errors instead; connects like `get`
    pub name: Option<String>,
    /// List the nested fields at every depth, without their descriptions
    #[arg(long, short, requires = "path", conflicts_with = "name")]
    pub recursive: bool,
}

impl DescribeArguments {
    pub(super) fn internal(&self) -> internal::DescribeArguments {
        copy!(self => internal::DescribeArguments { path, name, recursive })
    }
}

/// Options that select the local node that a command runs or operates on.
#[derive(Debug, Args)]
pub struct NodeArguments {
    /// The node's configuration (TOML)
    #[arg(long, short, value_name = "FILE", env = "RAFTGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// This node's ID (key `node_id`)
    #[arg(long, value_name = "N")]
    pub node_id: Option<u64>,
    /// Directory for persistent data (key `data_dir`)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl NodeArguments {
    /// Converts the flags to configuration overrides.
    pub fn overrides(&self) -> Overrides {
        Overrides::of(&self.internal().overrides())
    }

    fn internal(&self) -> internal::NodeArguments {
        copy!(self => internal::NodeArguments { config, node_id, data_dir })
    }
}

/// Flags of `serve`. Each overrides the file and the environment.
#[derive(Debug, Args)]
pub struct ServeArguments {
    /// The node to run
    #[command(flatten)]
    pub node: NodeArguments,
    /// Join a running cluster through any of these peer addresses (key `cluster.join`)
    #[arg(long, value_name = "HOST:PORT,...")]
    pub join: Option<String>,
    /// Join as a proxy that gets a new ID and leaves when it stops (key `cluster.ephemeral`)
    #[arg(long)]
    pub ephemeral: bool,
    /// Address on which to listen for other nodes (key `cluster.peer_address`)
    #[arg(long, value_name = "IP:PORT")]
    pub peer_address: Option<SocketAddr>,
    /// Address of the admin API (key `admin.address`)
    #[arg(long, value_name = "IP:PORT")]
    pub admin_address: Option<SocketAddr>,
    /// Address of the first listener (key `listener[0].address`)
    #[arg(long, value_name = "IP:PORT")]
    pub address: Option<SocketAddr>,
    /// Stop when stdin is closed; useful if the parent process may be killed before it can stop its
    /// nodes
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
}

impl ServeArguments {
    /// Converts the flags to configuration overrides.
    pub fn overrides(&self) -> Overrides {
        let arguments = copy!(self => internal::ServeArguments {
            join, ephemeral, peer_address, admin_address, address, stop_with_stdin;
            node: self.node.internal(),
            hold_revision: None,
            take_over: false,
        });
        Overrides::of(&arguments.overrides())
    }
}

/// Flags of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// The node to recover
    #[command(flatten)]
    pub node: NodeArguments,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Flags of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// The node that becomes the first member; its data directory must be empty
    #[command(flatten)]
    pub node: NodeArguments,
    /// Backup file written by `raftgate backup`
    pub file: PathBuf,
    /// Key that decrypts the backup's secrets, as written by `raftgate secrets export`; may be
    /// repeated
    #[arg(long, value_name = "FILE")]
    pub key_file: Vec<PathBuf>,
}

/// Commands under `secrets`.
#[derive(Debug, Subcommand)]
pub enum SecretsCommand {
    /// Create a key file to use as `secrets.key_file` on all nodes of a cluster
    NewKey {
        /// Output file; must not exist
        file: PathBuf,
    },
    /// Write the node's encryption keys to a file, so that backups can be restored
    Export {
        /// The node whose data directory contains the key; any member can be used
        #[command(flatten)]
        node: NodeArguments,
        /// Output file; must not exist
        file: PathBuf,
    },
}

impl SecretsCommand {
    pub(super) fn internal(&self) -> internal::SecretsCommand {
        match self {
            SecretsCommand::NewKey { file } => {
                internal::SecretsCommand::NewKey { file: file.clone() }
            }
            SecretsCommand::Export { node, file } => internal::SecretsCommand::Export {
                node: node.internal(),
                file: file.clone(),
            },
        }
    }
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
}

impl DemoArguments {
    pub(super) fn internal(&self) -> internal::DemoArguments {
        copy!(self => internal::DemoArguments { once, traffic; first_port: None, })
    }
}

/// Commands under `certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create the cluster CA (ca.pem and ca-key.pem)
    Ca {
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CA_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create a node certificate for peer connections and the admin API (nodeN.pem and
    /// nodeN-key.pem)
    Node {
        /// Node ID (key `node_id`)
        #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Hostname or IP address that peers and clients use to reach the node, without a port;
        /// may be repeated
        #[arg(long = "host", value_name = "NAME|IP", required = true)]
        hosts: Vec<String>,
        /// The cluster's name (key `cluster.name`)
        #[arg(long, value_name = "NAME", default_value = "raftgate")]
        cluster: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create the certificate that all ephemeral nodes share (proxy.pem and proxy-key.pem)
    Proxy {
        /// The cluster's name (key `cluster.name`)
        #[arg(long, value_name = "NAME", default_value = "raftgate")]
        cluster: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
    /// Create a client certificate for the admin API (client-NAME.pem and client-NAME-key.pem)
    Client {
        /// Client name, as shown in the history
        name: String,
        /// Output options
        #[command(flatten)]
        common: CertsArguments,
        /// Validity period in days
        #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS, value_parser = days())]
        days: u32,
    },
}

impl CertsCommand {
    pub(super) fn internal(&self) -> internal::CertsCommand {
        copy_variants!(self, CertsCommand {
            Ca { common, days },
            Node { id, hosts, cluster, common, days },
            Proxy { cluster, common, days },
            Client { name, common, days },
        })
    }
}
