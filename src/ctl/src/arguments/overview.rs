//! Arguments of the commands that show the traffic of all nodes.

use clap::{Args, ValueEnum};

use super::client::Output;

/// The requests that `top` and `tail` consider.
#[derive(Debug, Args)]
pub struct RouteFilterArguments {
    /// Consider only the requests of this route
    #[arg(long, value_name = "NAME")]
    pub route: Option<String>,
    /// Consider only the requests to this service
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
}

/// The things that `top` ranks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TopKind {
    /// The routes
    Route,
    /// The authenticated consumers
    Consumer,
    /// The clients' addresses
    Address,
}

/// Flags of `top`.
#[derive(Debug, Args)]
pub struct TopArguments {
    /// The things to rank
    #[arg(long, value_enum, default_value_t = TopKind::Route)]
    pub by: TopKind,
    /// The filters
    #[command(flatten)]
    pub filter: RouteFilterArguments,
    /// Consider only the requests of this node
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    /// Put the routes with the most 5xx responses first, or the callers with the most refused and failed requests
    #[arg(long)]
    pub errors: bool,
    /// Maximum number of routes or callers to show
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser =
        clap::value_parser!(u16).range(1..=1000))]
    pub limit: u16,
    /// Print once instead of refreshing; implied if the output is not a terminal
    #[arg(long)]
    pub once: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

/// The arguments that select requests by their sender.
#[derive(Debug, Default, Args)]
pub struct RequesterArguments {
    /// A request's ID (X-Request-Id), or its start; `requests` then shows all details
    pub id: Option<String>,
    /// Show only the requests of this consumer
    #[arg(long, value_name = "NAME")]
    pub consumer: Option<String>,
    /// Show only the requests from this IP address or network
    #[arg(long, value_name = "ADDRESS")]
    pub client: Option<String>,
}

/// Arguments of `tail` and `requests`.
#[derive(Debug, Args)]
pub struct RequestArguments {
    /// The sender
    #[command(flatten)]
    pub requester: RequesterArguments,
    /// The other flags
    #[command(flatten)]
    pub flags: TailArguments,
}

impl From<TailArguments> for RequestArguments {
    fn from(flags: TailArguments) -> RequestArguments {
        RequestArguments {
            requester: RequesterArguments::default(),
            flags,
        }
    }
}

/// Flags of `tail` and `requests`.
#[derive(Debug, Args)]
pub struct TailArguments {
    /// The filters
    #[command(flatten)]
    pub filter: RouteFilterArguments,
    /// Show only the requests for this host
    #[arg(long)]
    pub host: Option<String>,
    /// Show only a status such as 404, or a class such as 5xx
    #[arg(long)]
    pub status: Option<String>,
    /// Show only the requests that took at least this long
    #[arg(long, value_name = "DURATION")]
    pub min_duration: Option<String>,
    /// Show at most this many requests
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Print all columns in full
    #[arg(long)]
    pub wide: bool,
    /// Output format; for `tail`, `json` has one request per line
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}
