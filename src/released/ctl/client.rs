//! The released commands that connect to a running node.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use raftgate_ctl::arguments::{
    self as internal, AccessCommand, AccountCommand, ApplyArguments, ClusterCommand,
    DeleteArguments, DiffArguments, HistoryFilter, Kinds, Output, RollbackOptions, RouteCommand,
    TailArguments, TokenCommand, TopArguments, header, kind, kind_names, kinds, message, resource,
    revisions, stored_duration, timeout,
};
use raftgate_model::{Kind, ResourceKey};

/// Commands that use the admin API of a running node.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create or update resources from files in a single revision
    Apply {
        /// The files
        #[command(flatten)]
        apply: ApplyArguments,
    },
    /// Show the changes that `apply` would make; exit with status 3 if there are any
    Diff(DiffArguments),
    /// Show resources
    Get {
        /// The kind to show
        #[arg(value_parser = kinds, help = format!("{}; or all", kind_names()))]
        kind: Kinds,
        /// Resource name [default: all resources of the kind]
        name: Option<String>,
        /// Read this node's own data, which works without a quorum but may be stale
        #[arg(long)]
        local: bool,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Create and revoke a consumer's API keys
    #[command(subcommand)]
    Consumer(ConsumerCommand),
    /// Register endpoints with a service, or remove them
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// Remove resources in a single revision
    #[command(name = "delete")]
    DeleteResources(DeleteArguments),
    /// Create or change a route without a file
    #[command(subcommand)]
    Route(RouteCommand),
    /// Obtain, store or renew certificates for HTTPS listeners
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Show which rule handles a request and why other rules do not match
    Explain {
        /// The request's URL, or HOST/PATH
        url: String,
        /// The request's method
        #[arg(long, short = 'X', default_value = "GET")]
        method: String,
        /// Request header, as `Name: value`; may be repeated
        #[arg(long = "header", short = 'H', value_name = "NAME: VALUE", value_parser = header)]
        headers: Vec<(String, String)>,
        /// Listener that accepts the request [default: the listener matching the URL's port and
        /// host]
        #[arg(long)]
        listener: Option<String>,
        /// Client IP address [default: 127.0.0.1]
        #[arg(long, value_name = "IP")]
        source_address: Option<IpAddr>,
        /// Use the routes from this revision, which must still be in the history [default: current
        /// routes]
        #[arg(long)]
        revision: Option<u64>,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Show the problems, the nodes and their traffic
    Status {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Show the busiest routes of all nodes, until Ctrl-C
    Top(TopArguments),
    /// Print the requests that all nodes handle, for up to 10 minutes
    Tail(TailArguments),
    /// Show the history of changes
    #[command(name = "history")]
    FilteredHistory {
        /// Revision to show, or two revisions to compare [default: the latest revisions]
        #[arg(value_name = "REVISION|FROM..TO", value_parser = revisions)]
        asked: Option<String>,
        /// Maximum number of revisions to show
        #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser =
            clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// The filters
        #[command(flatten)]
        filter: HistoryFilter,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Restore resources to an earlier revision, creating a single new revision
    #[command(name = "rollback")]
    RollbackResources {
        /// Revision to restore
        revision: u64,
        /// Resources to restore [default: all resources]
        #[arg(value_name = "KIND/NAME", value_parser = resource)]
        resources: Vec<ResourceKey>,
        /// The flags
        #[command(flatten)]
        options: RollbackOptions,
    },
    /// Revert the changes of one revision, and keep all others
    Undo {
        /// Revision to revert
        revision: u64,
        /// The flags
        #[command(flatten)]
        options: RollbackOptions,
    },
    /// Print each revision as soon as a node serves it, until Ctrl-C
    Watch {
        /// Start after this revision [default: the current one]
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// Show only changes to resources of this kind, as for `get`
        #[arg(long, value_parser = kind)]
        kind: Option<Kind>,
        /// Output format; `json` prints one revision per line
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Back up all resources and their history to a file for use with `raftgate restore`
    Backup {
        /// Output file, or `-` for stdout; an existing file is replaced once the backup is complete
        file: PathBuf,
        /// Read this node's own data, which works without a quorum but may be stale
        #[arg(long)]
        local: bool,
    },
    /// Show cluster status and manage members
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Switch on accounts, and show their changes
    #[command(subcommand)]
    Access(AccessCommand),
    /// Manage the accounts of the admin API, with their roles and scopes
    #[command(subcommand)]
    Account(AccountCommand),
    /// Create and revoke the tokens of accounts
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show the name, role and scope of your credential
    Whoami {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// A short form of [`ClientCommand::DeleteResources`] for programs.
    #[command(skip)]
    Delete {
        /// The kind of the resources.
        kind: Kind,
        /// The names of the resources.
        names: Vec<String>,
        /// Whether to skip the confirmation.
        yes: bool,
    },
    /// A short form of [`ClientCommand::FilteredHistory`] for programs.
    #[command(skip)]
    History {
        /// A revision or a range, or `None` for the latest revisions.
        asked: Option<String>,
        /// The maximum number of revisions.
        limit: u16,
        /// The output format.
        output: Output,
    },
    /// A short form of [`ClientCommand::RollbackResources`] for programs. It restores all resources
    /// without a prompt.
    #[command(skip)]
    Rollback {
        /// The revision to restore.
        revision: u64,
        /// Whether to only show the changes.
        dry_run: bool,
        /// Whether to wait until all nodes serve the change.
        wait: bool,
    },
}

impl ClientCommand {
    pub(super) fn internal(self) -> internal::Command {
        use internal::ClientCommand as To;
        internal::Command::Client(match self {
            Self::Apply { apply } => To::Apply(apply),
            Self::Diff(arguments) => To::Diff(arguments),
            Self::Get {
                kind,
                name,
                local,
                output,
            } => To::Get {
                kind,
                name,
                local,
                output,
            },
            Self::Consumer(command) => To::Consumer(command.internal()),
            Self::Endpoint(command) => To::Endpoint(command.internal()),
            Self::DeleteResources(arguments) => To::Delete(arguments),
            Self::Delete { kind, names, yes } => To::Delete(DeleteArguments {
                kind: Some(kind),
                names,
                yes,
                ..DeleteArguments::default()
            }),
            Self::Route(command) => To::Route(command),
            Self::Certificate(CertificateCommand::Own(command)) => To::Certificate(command),
            Self::Certificate(CertificateCommand::Any(command)) => return *command,
            Self::Explain {
                url,
                method,
                headers,
                listener,
                source_address,
                revision,
                output,
            } => To::Explain {
                data: None,
                url,
                method,
                headers,
                listener,
                source_address,
                revision,
                output,
            },
            Self::Status { output } => To::Status {
                output,
                check: false,
                notices: false,
            },
            Self::Top(arguments) => To::Top(arguments),
            Self::Tail(arguments) => To::Tail(arguments.into()),
            Self::FilteredHistory {
                asked,
                limit,
                filter,
                output,
            } => To::History {
                asked,
                limit,
                filter,
                output,
            },
            Self::History {
                asked,
                limit,
                output,
            } => To::History {
                asked,
                limit,
                filter: HistoryFilter::default(),
                output,
            },
            Self::RollbackResources {
                revision,
                resources,
                options,
            } => To::Rollback {
                revision,
                resources,
                options,
            },
            Self::Rollback {
                revision,
                dry_run,
                wait,
            } => To::Rollback {
                revision,
                resources: Vec::new(),
                options: RollbackOptions {
                    dry_run,
                    wait,
                    yes: true,
                    ..RollbackOptions::default()
                },
            },
            Self::Undo { revision, options } => To::Undo { revision, options },
            Self::Watch { from, kind, output } => To::Watch { from, kind, output },
            Self::Backup { file, local } => To::Backup { file, local },
            Self::Cluster(command) => To::Cluster(internal::AnyClusterCommand::Members(command)),
            Self::Access(command) => To::Access(command),
            Self::Account(command) => To::Account(command),
            Self::Token(command) => To::Token {
                command,
                env: false,
            },
            Self::Whoami { output } => To::Whoami { output },
        })
    }
}

/// The content of [`ClientCommand::Certificate`], which users of the library can only pass on.
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// A command under `certificate`.
    #[command(flatten)]
    Own(internal::CertificateCommand),
    /// A command of the program that no released variant can express.
    #[command(skip)]
    Any(Box<internal::Command>),
}

/// Options for connecting to a node. They may appear before or after the command name.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection options")]
pub struct Connection {
    /// Comma-separated admin addresses of nodes; the first node that responds is used. Use
    /// `https://HOST:PORT` for TLS (implied by --ca and --cert)
    #[arg(
        long,
        short,
        global = true,
        env = "RAFTGATE_SERVER",
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = "127.0.0.1:9081"
    )]
    pub server: Vec<String>,
    /// Bearer token
    #[arg(long, global = true, env = "RAFTGATE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// CA certificates to trust (PEM) [default: the system trust store]
    #[arg(long, global = true, env = "RAFTGATE_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, global = true, env = "RAFTGATE_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, global = true, env = "RAFTGATE_KEY", value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Request timeout, at most 30s
    #[arg(long, global = true, value_name = "DURATION", value_parser = timeout, default_value = "5s")]
    pub timeout: Duration,
    /// Reason for a change, kept in the history and the audit log
    #[arg(long, short, global = true, value_name = "TEXT", value_parser = message)]
    pub message: Option<String>,
}

impl Connection {
    pub(super) fn of(connection: &internal::Connection) -> Connection {
        // This type has no `--node-config`. If the file is unusable, the call fails for lack of a server.
        let connection = connection.resolved().unwrap_or_else(|error| {
            super::fail(&error);
            connection.clone()
        });
        copy!(connection => Connection { server, token, ca, cert, key, timeout, message })
    }

    pub(super) fn internal(&self) -> internal::Connection {
        copy!(self => internal::Connection { server, token, ca, cert, key, timeout,
            message; verification: Default::default(), node: Default::default(),
            waits: Default::default(), })
    }
}

/// Commands under `consumer`.
#[derive(Debug, Subcommand)]
pub enum ConsumerCommand {
    /// Create an API key and show it once; also creates the consumer if it does not exist
    Key {
        /// Consumer name
        consumer: String,
        /// Key name, as shown in logs [default: key-1, key-2 ...]
        #[arg(long)]
        name: Option<String>,
    },
    /// Revoke an API key
    Revoke {
        /// Consumer name
        consumer: String,
        /// The key's name
        name: String,
    },
}

impl ConsumerCommand {
    fn internal(&self) -> internal::ConsumerCommand {
        match self {
            ConsumerCommand::Key { consumer, name } => internal::ConsumerCommand::Key {
                consumer: consumer.clone(),
                name: name.clone(),
                expires: None,
            },
            ConsumerCommand::Revoke { consumer, name } => internal::ConsumerCommand::Revoke {
                consumer: consumer.clone(),
                name: name.clone(),
            },
        }
    }
}

/// Commands under `endpoint`.
#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Register an endpoint or renew its registration; services can do the same over HTTP
    Set {
        /// Service name
        service: String,
        /// Endpoint ID, unique within the service
        id: String,
        /// Address that the endpoint listens on
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
        /// Time until the registration expires unless it is renewed
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = stored_duration)]
        ttl: String,
        /// Relative share of requests
        #[arg(long, value_name = "N", default_value_t = 1)]
        weight: u32,
        /// Send no new requests to the endpoint
        #[arg(long)]
        drain: bool,
        /// Wait until all nodes serve the change
        #[arg(long)]
        wait: bool,
    },
    /// Remove a registration
    Delete {
        /// Service name
        service: String,
        /// Endpoint ID
        id: String,
        /// Wait until no node sends new requests to the endpoint
        #[arg(long)]
        wait: bool,
    },
    /// Show all endpoints of a service, as seen by the node
    List {
        /// Service name
        service: String,
    },
}

impl EndpointCommand {
    fn internal(&self) -> internal::EndpointCommand {
        copy_variants!(self, EndpointCommand {
            Set { service, id, address, ttl, weight, drain, wait },
            Delete { service, id, wait; drain, closing },
            List { service },
        })
    }
}
