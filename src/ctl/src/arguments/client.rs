//! Arguments of the commands that connect to a running node.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use raftgate_model::{Kind, ResourceKey};

use super::access::{AccessCommand, AccountCommand, TokenCommand};
use super::certificate::CertificateCommand;
use super::entries::{ConsumerCommand, EndpointCommand};
use super::gateway::{GatewayArgument, gateway};
use super::middleware::{CacheCommand, LogoutArguments};
use super::overview::{RequestArguments, TopArguments};
use super::reach::{HistoryFilter, RollbackOptions, SelectionArguments, message, resource};
use super::values::{Kinds, header, kind, kind_names, kinds, revisions, timeout};

/// Commands that use the admin API of a running node.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create or update resources from files in a single revision
    Apply(ApplyArguments),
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
    /// Replace or restart a service's endpoints without losing a request
    Deploy(Box<super::DeployArguments>),
    /// List, drain, register or remove the endpoints of a service
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// Remove resources in a single revision
    Delete(DeleteArguments),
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
        #[arg(
            long,
            short = 'X',
            default_value = "GET",
            default_value_if("data", clap::builder::ArgPredicate::IsPresent, "POST")
        )]
        method: String,
        /// The request's body, for rules that match a JSON field; implies `-X POST`
        #[arg(long, short, value_name = "JSON")]
        data: Option<String>,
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
        /// Exit with a failure if there are problems
        #[arg(long)]
        check: bool,
        /// With --check, also fail if a recent change seems to have harmed requests
        #[arg(long, requires = "check")]
        notices: bool,
    },
    /// Show the busiest routes or callers of all nodes, until Ctrl-C
    Top(TopArguments),
    /// Print the requests that all nodes handle, for up to 10 minutes
    Tail(RequestArguments),
    /// Show why requests have failed or were slow, on all nodes and for up to a day
    ///
    /// A request is slow if its response begins after 500 ms, and after three times the mean of its route.
    Requests {
        /// The filters
        #[command(flatten)]
        arguments: RequestArguments,
        /// Show only the requests of this last period, such as 10m [default: 24h]
        #[arg(long, value_name = "DURATION")]
        since: Option<String>,
        /// Show the requests in progress instead, oldest first, and what they wait for
        #[arg(long, conflicts_with_all = ["since", "id", "status"])]
        open: bool,
    },
    /// Refuse the requests of addresses or consumers on all nodes for some time, or list the blocks
    Block(super::BlockArguments),
    /// End the blocks of addresses or consumers
    Unblock(super::UnblockArguments),
    /// Show the history of changes
    History {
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
    Rollback {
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
    /// Show, promote or abort the changes that were started with --trial
    #[command(subcommand)]
    Trial(super::TrialCommand),
    /// Watch the requests of a revision, and exit with status 4 if it harms them
    Verify {
        /// Revision to judge
        revision: u64,
    },
    /// Stop reporting a revision's harm, holes and lost guards, or a piece of advice, because they are intended
    Dismiss {
        /// Revision that `status` names, or rule that `lint` names
        #[arg(value_name = "REVISION|RULE")]
        subject: String,
        /// Resource for which the rule is dismissed
        #[arg(value_name = "KIND/NAME", value_parser = resource)]
        resource: Option<ResourceKey>,
    },
    /// Send the same requests to two gateways, and show the differences
    Compare(Box<super::CompareArguments>),
    /// Show or reset the usage of quotas
    Usage(crate::observe::usage::UsageArguments),
    /// Show advice about settings that are valid, but probably unintended; exit with 3 if there is any
    Lint {
        /// Check these files or directories instead of the cluster
        #[arg(long = "file", short = 'f', value_name = "FILE")]
        files: Vec<PathBuf>,
        /// List the requests that reach a backend without any credential
        #[arg(long, conflicts_with = "files")]
        open: bool,
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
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
    Cluster(super::AnyClusterCommand),
    /// Switch on accounts, and show their changes
    #[command(subcommand)]
    Access(AccessCommand),
    /// Manage the accounts of the admin API, with their roles and scopes
    #[command(subcommand)]
    Account(AccountCommand),
    /// Create and revoke the tokens of accounts
    Token {
        /// The action
        #[command(subcommand)]
        command: TokenCommand,
        /// With `create`: print all variables that another computer needs, including the CA
        #[arg(long, global = true)]
        env: bool,
    },
    /// Show the name, role and scope of your credential
    Whoami {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Manage the response cache
    #[command(subcommand)]
    Cache(CacheCommand),
    /// End the sessions of a user who has logged in through a policy
    Logout(LogoutArguments),
}

impl ClientCommand {
    /// Returns true if the command can change the cluster.
    pub(crate) fn writes(&self) -> bool {
        !matches!(
            self,
            ClientCommand::Diff(_)
                | ClientCommand::Get { .. }
                | ClientCommand::Explain { .. }
                | ClientCommand::History { .. }
                | ClientCommand::Status { .. }
                | ClientCommand::Top(_)
                | ClientCommand::Verify { .. }
                | ClientCommand::Tail(_)
                | ClientCommand::Requests { .. }
                | ClientCommand::Block(super::BlockArguments { list: true, .. })
                | ClientCommand::Watch { .. }
                | ClientCommand::Trial(
                    super::TrialCommand::List { .. } | super::TrialCommand::Show { .. }
                )
                | ClientCommand::Backup { .. }
                | ClientCommand::Whoami { .. }
                | ClientCommand::Cluster(super::AnyClusterCommand::Members(
                    ClusterCommand::Status { .. }
                ))
                | ClientCommand::Access(AccessCommand::History { .. })
                | ClientCommand::Account(AccountCommand::List { .. })
                | ClientCommand::Token {
                    command: TokenCommand::List { .. },
                    ..
                }
        )
    }
}

/// Commands under `route`.
#[derive(Debug, Subcommand)]
pub enum RouteCommand {
    /// Create a single-rule route, or change the specified parts of an existing one
    Set {
        /// The route
        #[command(flatten)]
        route: RouteArguments,
    },
}

/// Commands under `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the members, the leader, and the revision that each member serves
    Status {
        /// Output format
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Add a waiting node as a learner (a node started with --join adds itself)
    Add {
        /// Address at which other nodes reach the new node
        #[arg(value_name = "HOST:PORT")]
        peer_address: String,
        /// ID to assign [default: the next unused ID]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
    },
    /// Promote a learner to voter after it has caught up
    Promote {
        /// Node ID
        id: u64,
    },
    /// Demote a voter to learner
    Demote {
        /// Node ID
        id: u64,
    },
    /// Remove a member permanently; its ID is never reused
    Remove {
        /// Node ID
        id: u64,
        /// Accept the warnings without a prompt
        #[arg(long, short)]
        yes: bool,
    },
    /// Raise the cluster to a feature level that all nodes support; this cannot be undone
    RaiseFeatureLevel {
        /// Feature level to enable [default: this program's highest]
        level: Option<u32>,
    },
    /// Transfer leadership to a voter
    Transfer {
        /// Node ID of the new leader
        id: u64,
    },
    /// Change a member's peer address, after you have stopped it and started it at the new one
    Move {
        /// Node ID
        id: u64,
        /// New address at which other nodes reach it
        #[arg(value_name = "HOST:PORT")]
        peer_address: String,
    },
}

/// The clap IDs of the options in [`Connection`].
pub(super) const CONNECTION_OPTIONS: [&str; 8] = [
    "node-config",
    "server",
    "token",
    "timeout",
    "ca",
    "cert",
    "key",
    "message",
];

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
    #[arg(
        long,
        global = true,
        env = "RAFTGATE_CA",
        hide_env_values = true,
        value_name = "FILE"
    )]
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
    /// The verification
    #[command(flatten)]
    pub verification: super::Verification,
    /// The flags of a command that creates a revision
    #[arg(skip)]
    pub waits: super::Waits,
    /// The node whose own certificate is the credential
    #[command(flatten)]
    pub node: super::OwnNode,
}

/// Flags of `apply`.
#[derive(Debug, Clone, Args)]
pub struct ApplyArguments {
    /// File or directory of YAML or JSON documents, either {kind, name, spec} or unmodified
    /// Kubernetes HTTPRoutes and GRPCRoutes; `-` reads from stdin; may be repeated
    #[arg(long = "file", short, value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Import the Kubernetes routes of this Gateway and serve them on these listeners; without
    /// `=LISTENER,...`, routes use the listeners in their `sectionName`, or all listeners. May be
    /// repeated; required if the files refer to more than one Gateway
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Dry run: validate and show the changes
    #[arg(long)]
    pub dry_run: bool,
    /// The prediction
    #[command(flatten)]
    pub impact: super::ImpactArguments,
    /// Delete resources that are not in the files
    #[arg(long)]
    pub prune: bool,
    /// The resources that the files stand for
    #[command(flatten)]
    pub selection: SelectionArguments,
    /// Accept a lost guard or a risky change without a prompt
    #[arg(long, short)]
    pub yes: bool,
    /// Wait until all nodes serve the change; a dry run has nothing to wait for
    #[arg(long)]
    pub wait: bool,
    /// Fail without changing anything if there are warnings
    #[arg(long)]
    pub strict: bool,
    /// Print one line per resource, even for large changes
    #[arg(long, short)]
    pub verbose: bool,
    /// The trial
    #[command(flatten)]
    pub trial: super::TrialArguments,
}

/// Flags of `diff`.
#[derive(Debug, Args)]
pub struct DiffArguments {
    /// Files or directories, as for `apply`; may be repeated
    #[arg(long = "file", short, value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Kubernetes Gateway whose routes are imported, as for `apply`
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Treat resources that are not in the files as deleted
    #[arg(long)]
    pub prune: bool,
    /// The resources that the files stand for
    #[command(flatten)]
    pub selection: SelectionArguments,
    /// The prediction
    #[command(flatten)]
    pub impact: super::ImpactArguments,
}

/// Arguments of `delete`.
#[derive(Debug, Default, Args)]
pub struct DeleteArguments {
    /// The kind of the named resources
    #[arg(value_parser = kind, help = kind_names(), required_unless_present = "files", requires = "names")]
    pub kind: Option<Kind>,
    /// Names of the resources to delete
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Delete the resources that these files or directories define, as for `apply`; may be repeated
    #[arg(long = "file", short, value_name = "FILE", conflicts_with = "kind")]
    pub files: Vec<PathBuf>,
    /// Kubernetes Gateway whose routes are deleted, as for `apply`
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway,
        conflicts_with = "kind")]
    pub gateways: Vec<GatewayArgument>,
    /// Dry run: show the changes and warnings
    #[arg(long)]
    pub dry_run: bool,
    /// The prediction
    #[command(flatten)]
    pub impact: super::ImpactArguments,
    /// Accept the warnings without a prompt
    #[arg(long, short)]
    pub yes: bool,
    /// The trial
    #[command(flatten)]
    pub trial: super::TrialArguments,
}

/// Arguments of `route set`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("parts").args(["hosts", "any_host", "path", "strip_prefix", "to"])
    .required(true).multiple(true))]
pub struct RouteArguments {
    /// The route's name
    pub name: String,
    /// Hostname to match; may be repeated. A new route matches every host by default
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Match every host, removing the route's current hostnames
    #[arg(long, conflicts_with = "hosts")]
    pub any_host: bool,
    /// Path prefix, or a template if it contains `{...}`; defaults to `/` for a new route
    #[arg(long)]
    pub path: Option<String>,
    /// Remove the path prefix from the requests that the service gets; `=false` keeps it again
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub strip_prefix: Option<bool>,
    /// Service name, or a backend address (HOST:PORT, unix:/PATH). An address becomes the only
    /// endpoint of a service named after the route. Required for a new route. Repeat it with
    /// weights to split the requests: `--to v1=90 --to v2=10`
    #[arg(long, value_name = "SERVICE[=WEIGHT]|HOST:PORT", value_delimiter = ',')]
    pub to: Vec<String>,
    /// Dry run: validate and show the changes
    #[arg(long)]
    pub dry_run: bool,
    /// The prediction
    #[command(flatten)]
    pub impact: super::ImpactArguments,
    /// Wait until all nodes serve the change
    #[arg(long)]
    pub wait: bool,
    /// Accept a lost guard or a risky change without a prompt
    #[arg(long, short)]
    pub yes: bool,
    /// The trial
    #[command(flatten)]
    pub trial: super::TrialArguments,
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    Table,
    /// The node's response as JSON
    Json,
    /// The node's response as YAML
    Yaml,
}
