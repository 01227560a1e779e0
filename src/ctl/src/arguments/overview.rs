//! Arguments of the commands that show the traffic of all nodes.

use clap::Args;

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

/// Flags of `top`.
#[derive(Debug, Args)]
pub struct TopArguments {
    /// The filters
    #[command(flatten)]
    pub filter: RouteFilterArguments,
    /// Consider only the requests of this node
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    /// Put the routes with the most 5xx responses first
    #[arg(long)]
    pub errors: bool,
    /// Maximum number of routes to show
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub limit: u16,
    /// Print once instead of refreshing; implied if the output is not a terminal
    #[arg(long)]
    pub once: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

/// Flags of `tail`.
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
    /// Exit after this many requests
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Print all columns in full, instead of fitting 80 characters
    #[arg(long)]
    pub wide: bool,
    /// Output format; `json` prints one request per line
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}
