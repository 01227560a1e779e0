//! Commands that ask a running node, and where they ask.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::gateway::{GatewayArgument, gateway};

/// Commands that ask a running node through its admin API.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create or update the resources in files, in one revision
    Apply {
        /// The files
        #[command(flatten)]
        apply: ApplyArguments,
    },
    /// Show what `apply` would change; exit status 3 if that is anything
    Diff(DiffArguments),
    /// Show resources
    Get {
        /// Route, GRPCRoute, Service, Certificate, Discovery, Policy or Consumer; or all
        #[arg(value_parser = kinds)]
        kind: Kinds,
        /// One resource; all without it
        name: Option<String>,
        /// Read this node's own data: may be stale, works without a quorum
        #[arg(long)]
        local: bool,
        /// How to print
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Make and revoke API keys of a consumer
    #[command(subcommand)]
    Consumer(ConsumerCommand),
    /// Register endpoints with a service, or remove them
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// Remove resources, in one revision
    Delete {
        /// Route, GRPCRoute, Service, Certificate, Discovery, Policy or Consumer
        #[arg(value_parser = kind)]
        kind: Kind,
        /// Which ones
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Do not ask on a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// Create or change a route without a file
    #[command(subcommand)]
    Route(RouteCommand),
    /// Create or renew a certificate for HTTPS listeners
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Show which rule handles a request and why other rules do not match
    Explain {
        /// The request's URL, or HOST/PATH
        url: String,
        /// The request's method
        #[arg(long, short = 'X', default_value = "GET")]
        method: String,
        /// A header of the request, as `Name: value`; may be repeated
        #[arg(long = "header", short = 'H', value_name = "NAME: VALUE", value_parser = header)]
        headers: Vec<(String, String)>,
        /// Listener that accepts the request [default: the one for the URL's port and host]
        #[arg(long)]
        listener: Option<String>,
        /// Client IP address [default: 127.0.0.1]
        #[arg(long, value_name = "IP")]
        source_address: Option<IpAddr>,
        /// Use the routes of this revision, if history still reaches back to it [default: current routes]
        #[arg(long)]
        revision: Option<u64>,
        /// How to print
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Show the history of changes
    History {
        /// One revision, or the difference between two [default: the latest revisions]
        #[arg(value_name = "REVISION|FROM..TO", value_parser = revisions)]
        asked: Option<String>,
        /// How many
        #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// How to print
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Restore all resources to an earlier revision, as one new revision
    Rollback {
        /// Which revision
        revision: u64,
        /// Dry run: validate and show the changes
        #[arg(long)]
        dry_run: bool,
        /// Wait until all nodes serve the change
        #[arg(long, conflicts_with = "dry_run")]
        wait: bool,
    },
    /// Print each revision as soon as a node serves it, until Ctrl-C
    Watch {
        /// Start after this revision [default: the current one]
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// Only changes of this kind: Route, GRPCRoute, Service, Certificate, Discovery, Policy or Consumer
        #[arg(long, value_parser = kind)]
        kind: Option<Kind>,
        /// How to print; `json` is one revision a line
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Write a backup of all resources and their history to a file, for `raftgate restore`
    Backup {
        /// The file; one that is there is replaced once the new one is whole. `-` is the standard output
        file: PathBuf,
        /// Read this node's own data: may be stale, works without a quorum
        #[arg(long)]
        local: bool,
    },
    /// Show cluster status and manage members
    #[command(subcommand)]
    Cluster(ClusterCommand),
}

/// Commands under `route`.
#[derive(Debug, Subcommand)]
pub enum RouteCommand {
    /// Create a route with one rule, or change the given parts of one
    Set {
        /// The route
        #[command(flatten)]
        route: RouteArguments,
    },
}

/// Commands under `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the members, who leads, and what each serves
    Status {
        /// How to print
        #[arg(long, short, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Add a waiting node as a learner (a node started with --join adds itself)
    Add {
        /// Where its peers reach it
        #[arg(value_name = "HOST:PORT")]
        peer_address: String,
        /// The id that it gets; without it the next that was never used
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
    },
    /// Promote a learner to voter after it has caught up
    Promote {
        /// Its id
        id: u64,
    },
    /// Demote a voter to learner
    Demote {
        /// Its id
        id: u64,
    },
    /// Remove a member permanently; its ID is never reused
    Remove {
        /// Its id
        id: u64,
        /// Do not ask on a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// Enable the features of a level that all nodes support; cannot be undone
    RaiseFeatureLevel {
        /// The level
        level: u32,
    },
    /// Transfer leadership to a voter
    Transfer {
        /// Its id
        id: u64,
    },
}

/// The ids of the options of [`Connection`].
pub(super) const CONNECTION_OPTIONS: [&str; 6] =
    ["server", "token", "timeout", "ca", "cert", "key"];

/// Where to ask. Its options may stand before or after the command's name.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options of commands that ask a running node")]
pub struct Connection {
    /// Admin addresses of nodes, comma-separated; the first that answers is used. `https://HOST:PORT` where they speak TLS, which goes
    /// without saying beside --ca and --cert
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
    /// CA certificates to trust (PEM) [default: the system's]
    #[arg(long, global = true, env = "RAFTGATE_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, global = true, env = "RAFTGATE_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The certificate's key (PEM)
    #[arg(long, global = true, env = "RAFTGATE_KEY", value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Request timeout, at most 30s
    #[arg(long, global = true, value_name = "DURATION", value_parser = timeout, default_value = "5s")]
    pub timeout: Duration,
}

/// Flags of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArguments {
    /// YAML or JSON documents of {kind, name, spec}, or HTTPRoutes and GRPCRoutes of Kubernetes as they are; a directory stands for its files, `-` is the standard input; may be repeated
    #[arg(long = "file", short, value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Take the Kubernetes routes of this Gateway, and serve them on these listeners; without `=LISTENER,...` on those that the routes name
    /// by `sectionName`, or on all. May be repeated; needed if the files name more than one Gateway
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Dry run: validate and show the changes
    #[arg(long)]
    pub dry_run: bool,
    /// Delete resources that are not in the files
    #[arg(long)]
    pub prune: bool,
    /// Wait until all nodes serve the change
    #[arg(long, conflicts_with = "dry_run")]
    pub wait: bool,
    /// Fail and change nothing if there is a warning
    #[arg(long)]
    pub strict: bool,
    /// Print a line for every resource, however many there are
    #[arg(long, short)]
    pub verbose: bool,
}

/// Flags of `diff`.
#[derive(Debug, Args)]
pub struct DiffArguments {
    /// Files or directories, as for `apply`; may be repeated
    #[arg(long = "file", short, value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// The Kubernetes Gateway whose routes count, as for `apply`
    #[arg(long = "gateway", value_name = "[NAMESPACE/]NAME[=LISTENER,...]", value_parser = gateway)]
    pub gateways: Vec<GatewayArgument>,
    /// Resources that are not in the files differ too
    #[arg(long)]
    pub prune: bool,
}

/// Commands under `certificate`.
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Create or replace a Certificate resource from PEM files
    Set {
        /// The resource's name
        name: String,
        /// The certificate, followed by its chain
        #[arg(long = "cert", value_name = "FILE")]
        chain: PathBuf,
        /// Its private key, unencrypted
        #[arg(long = "key", value_name = "FILE")]
        private_key: PathBuf,
        /// Use it for hosts that no other certificate covers [default: as before]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        default: Option<bool>,
        /// Wait until all nodes serve the change
        #[arg(long)]
        wait: bool,
    },
}

/// What `route set` makes or changes.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("parts").args(["hosts", "any_host", "path", "to"]).required(true).multiple(true))]
pub struct RouteArguments {
    /// The route's name
    pub name: String,
    /// A host name; may be repeated. A new route without it is for every host
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Every host, in place of those that the route has
    #[arg(long, conflicts_with = "hosts")]
    pub any_host: bool,
    /// The path's prefix, or a template if it has `{...}`; `/` for a new route
    #[arg(long)]
    pub path: Option<String>,
    /// A service's name; or an address, which becomes the only endpoint of the service with the route's name. A new route needs it
    #[arg(long, value_name = "SERVICE|HOST:PORT")]
    pub to: Option<String>,
    /// Wait until all nodes serve the change
    #[arg(long)]
    pub wait: bool,
}

/// How to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    Table,
    /// As the node answered
    Json,
    /// The same as YAML
    Yaml,
}

/// A kind that can be asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// As documents name it.
    pub name: &'static str,
    /// As the admin API's paths name it.
    pub plural: &'static str,
}

/// All kinds.
pub(in crate::ctl) const KINDS: [Kind; 7] = [
    Kind {
        name: "Route",
        plural: "routes",
    },
    Kind {
        name: "GRPCRoute",
        plural: "grpcroutes",
    },
    Kind {
        name: "Service",
        plural: "services",
    },
    Kind {
        name: "Certificate",
        plural: "certificates",
    },
    Kind {
        name: "Discovery",
        plural: "discoveries",
    },
    Kind {
        name: "Policy",
        plural: "policies",
    },
    Kind {
        name: "Consumer",
        plural: "consumers",
    },
];

/// What `get` shows.
#[derive(Debug, Clone, Copy)]
pub enum Kinds {
    /// Every kind.
    All,
    /// This one.
    One(Kind),
}

fn kinds(text: &str) -> Result<Kinds, String> {
    if text.eq_ignore_ascii_case("all") {
        Ok(Kinds::All)
    } else {
        kind(text)
            .map(Kinds::One)
            .map_err(|error| error + "; or all")
    }
}

/// Takes a kind as people write it: `Route`, `route`, `routes`.
pub(in crate::ctl) fn kind(text: &str) -> Result<Kind, String> {
    let lower = text.to_ascii_lowercase();
    KINDS
        .into_iter()
        .find(|kind| lower == kind.plural || lower == kind.name.to_ascii_lowercase())
        .ok_or_else(|| {
            "expected Route, GRPCRoute, Service, Certificate, Discovery, Policy or Consumer"
                .to_owned()
        })
}

/// Takes a revision, or two with `..` between them.
fn revisions(text: &str) -> Result<String, String> {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let is_known = text.split_once("..").map_or_else(
        || is_number(text),
        |(from, to)| is_number(from) && is_number(to),
    );
    if is_known {
        Ok(text.to_owned())
    } else {
        Err("expected a revision (7), or two (3..7)".to_owned())
    }
}

fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once(':').ok_or("expected `Name: value`")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

fn timeout(text: &str) -> Result<Duration, String> {
    let timeout = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let allowed = Duration::from_millis(1)..=Duration::from_secs(30);
    if allowed.contains(&timeout) {
        Ok(timeout)
    } else {
        Err("expected 1ms to 30s".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_and_headers_as_people_write_them() {
        for text in ["Route", "route", "routes", "ROUTES"] {
            assert_eq!(kind(text).unwrap().plural, "routes", "{text}");
        }
        assert_eq!(kind("GRPCRoute").unwrap().plural, "grpcroutes");
        assert_eq!(kind("certificate").unwrap().plural, "certificates");
        assert!(kind("pod").is_err());
        assert_eq!(
            header("X-Env: a:b").unwrap(),
            ("X-Env".to_owned(), "a:b".to_owned())
        );
        assert!(header("X-Env").is_err());
        assert!(
            ["7", "3..7", "7..3"]
                .into_iter()
                .all(|text| revisions(text).as_deref() == Ok(text))
        );
        assert!(
            ["", "x", "3..", "..7", "3...7", "-1"]
                .into_iter()
                .all(|text| revisions(text).is_err())
        );
        assert!(timeout("31s").is_err() && timeout("250ms").is_ok());
    }
}

/// Commands under `consumer`.
#[derive(Debug, Subcommand)]
pub enum ConsumerCommand {
    /// Make a new API key and show it once; creates the consumer if there is none
    Key {
        /// The consumer
        consumer: String,
        /// What the key is called in logs [default: key-1, key-2 ...]
        #[arg(long)]
        name: Option<String>,
    },
    /// Revoke an API key
    Revoke {
        /// The consumer
        consumer: String,
        /// The key's name
        name: String,
    },
}

/// Commands under `endpoint`.
#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Register an endpoint, or renew its registration; a service does the same over HTTP
    Set {
        /// The service
        service: String,
        /// The endpoint's id, unique within the service
        id: String,
        /// Where it listens
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
        /// How long it stays without a renewal
        #[arg(long, value_name = "DURATION", default_value = "30s")]
        ttl: String,
        /// Its share of the requests
        #[arg(long, value_name = "N", default_value_t = 1)]
        weight: u32,
        /// Send no new requests
        #[arg(long)]
        drain: bool,
        /// Wait until all nodes serve the change
        #[arg(long)]
        wait: bool,
    },
    /// Remove a registration
    Delete {
        /// The service
        service: String,
        /// The endpoint's id
        id: String,
        /// Wait until no node sends it new requests
        #[arg(long)]
        wait: bool,
    },
    /// Show all endpoints of a service as the node sees them
    List {
        /// The service
        service: String,
    },
}
