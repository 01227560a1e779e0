//! Arguments of the commands for logins, scripts and the cache.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

/// Commands under `cache`.
#[derive(Debug, Subcommand)]
pub enum CacheCommand {
    /// Remove a route's cached responses on all nodes
    Purge {
        /// The route
        route: String,
        /// Only those for this URL, or this path on all hosts
        #[arg(long, group = "selector")]
        url: Option<String>,
        /// Only those whose URL or path starts with this text
        #[arg(long, group = "selector", value_name = "URL")]
        prefix: Option<String>,
        /// Only those with this tag in Cache-Tag or Surrogate-Key; repeat it for several
        #[arg(long, group = "selector")]
        tag: Vec<String>,
        /// Wait for all nodes, and fail unless each confirms
        #[arg(long)]
        wait: bool,
        /// Do not wait for this node, which you know to serve no requests; may be repeated
        #[arg(long, value_name = "ID", value_delimiter = ',', requires = "wait")]
        without_node: Vec<u64>,
    },
}

/// Arguments of `logout`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("users").required(true)))]
pub struct LogoutArguments {
    /// The policy that has `authentication.oidc`
    pub policy: String,
    /// The user's `sub`, `email` or `preferred_username` claim
    #[arg(long, value_name = "NAME", group = "users")]
    pub subject: Option<String>,
    /// End the sessions of all users
    #[arg(long, group = "users")]
    pub all: bool,
    /// Wait for all nodes, and fail unless each confirms
    #[arg(long)]
    pub wait: bool,
    /// Do not wait for this node, which you know to serve no requests; may be repeated
    #[arg(long, value_name = "ID", value_delimiter = ',', requires = "wait")]
    pub without_node: Vec<u64>,
}

/// Commands under `script`.
#[derive(Debug, Subcommand)]
pub enum ScriptCommand {
    /// Run the examples of the scripts in resource files; needs no cluster
    Test {
        /// A file with policies, a directory, or - for stdin
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
}
