//! Arguments of `block` and `unblock`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use super::client::Output;

/// The arguments that name callers.
const CALLERS: [&str; 3] = ["addresses", "consumers", "file"];

/// The callers of `block` and `unblock`.
#[derive(Debug, Args)]
pub struct CallerArguments {
    /// IP addresses or networks
    #[arg(value_name = "ADDRESS", group = "callers")]
    pub addresses: Vec<String>,
    /// A consumer; may be repeated
    #[arg(long = "consumer", value_name = "NAME", group = "callers")]
    pub consumers: Vec<String>,
    /// A file with one address or network on each line, or - for stdin; # and ; begin a comment
    #[arg(long, short, value_name = "FILE", group = "callers")]
    pub file: Option<PathBuf>,
    /// Wait for all nodes, and fail unless each confirms
    #[arg(long)]
    pub wait: bool,
    /// Do not wait for this node, which you know to serve no requests; may be repeated
    #[arg(long, value_name = "ID", value_delimiter = ',', requires = "wait")]
    pub without_node: Vec<u64>,
}

/// Arguments of `block`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("callers").required(true).multiple(true)))]
pub struct BlockArguments {
    /// The callers
    #[command(flatten)]
    pub callers: CallerArguments,
    /// The time after which the block ends by itself, up to 365d
    #[arg(long = "for", value_name = "DURATION", default_value = "1h")]
    pub duration: String,
    /// Also block a proxy, or a network that is larger than a /8 of IPv4 or a /16 of IPv6
    #[arg(long)]
    pub allow_broad: bool,
    /// Show the blocks with their authors and hits
    #[arg(long, group = "callers", conflicts_with_all = CALLERS)]
    #[arg(conflicts_with_all = ["wait", "duration", "allow_broad"])]
    pub list: bool,
    /// With --list, the maximum number of blocks to show [default: 100]
    #[arg(long, short = 'n', value_name = "N", conflicts_with_all = CALLERS)]
    pub limit: Option<u32>,
    /// With --list, the output format
    #[arg(long, short, value_enum, default_value_t = Output::Table, conflicts_with_all = CALLERS)]
    pub output: Output,
}

/// Arguments of `unblock`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("callers").required(true).multiple(true)))]
pub struct UnblockArguments {
    /// The callers
    #[command(flatten)]
    pub callers: CallerArguments,
}
