//! The arguments of `compare`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use http::{Method, Uri};
use raftgate_model::hostname::host_of;
use raftgate_model::spec::ServerAddress;

use super::Output;

/// The flags of `compare`.
#[derive(Debug, Args)]
pub struct CompareArguments {
    /// Address of the gateway that is in use
    #[arg(long, value_name = "URL", value_parser = address)]
    pub old: ServerAddress,
    /// Address of the gateway that should replace it
    #[arg(long, value_name = "URL", value_parser = address)]
    pub new: ServerAddress,
    /// Access logs, HAR files or lists of URLs, which may be gzipped; `-` reads from stdin
    #[arg(long = "log", value_name = "FILE", num_args = 1..)]
    pub logs: Vec<PathBuf>,
    /// Compare only this host, and use it for requests that name none
    #[arg(long, value_parser = host)]
    pub host: Option<String>,
    /// Add no requests from the routes, and do not use the admin API
    #[arg(long, requires = "logs")]
    pub no_probes: bool,
    /// Requests per second to each gateway
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=10_000))]
    pub rate: u32,
    /// Maximum number of requests from the logs, and also from the routes
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub limit: u32,
    /// Methods to send, always without a body
    #[arg(long, value_delimiter = ',', default_value = "GET,HEAD,OPTIONS", value_parser = method)]
    pub methods: Vec<Method>,
    /// Query parameters to send, in addition to those that a route matches
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub keep_query: Vec<String>,
    /// Skip paths that start with this text, in any spelling; `*` matches any text; may be repeated
    #[arg(long, value_name = "PATH", value_delimiter = ',', value_parser = excluded)]
    pub exclude: Vec<String>,
    /// Also send each request with this header, whose value is never printed; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    pub headers: Vec<String>,
    /// CA certificates of the two gateways (PEM) [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    pub gateway_ca: Option<PathBuf>,
    /// File of intended differences, which do not fail the comparison
    #[arg(long, value_name = "FILE")]
    pub accepted: Option<PathBuf>,
    /// Add the present differences to that file, except those that are OPENED
    #[arg(long, requires = "accepted", conflicts_with = "dry_run")]
    pub accept: bool,
    /// List the requests, and send none
    #[arg(long, conflicts_with = "output")]
    pub dry_run: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

fn address(text: &str) -> Result<ServerAddress, &'static str> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = format!("{scheme}{text}").parse::<Uri>().ok();
    url.filter(|url| url.path() == "/" && !text.contains(['@', '?']))
        .and_then(|url| ServerAddress::of_url(&url))
        .ok_or("expected a URL without a path, such as http://127.0.0.1:8000")
}

fn host(text: &str) -> Result<String, &'static str> {
    host_of(text)
        .filter(|host| !host.is_empty() && *host == text)
        .map(str::to_ascii_lowercase)
        .ok_or("expected a host without a port, such as shop.example.com")
}

fn method(text: &str) -> Result<Method, &'static str> {
    let method = text.trim().to_ascii_uppercase().parse().ok();
    method
        .filter(|method| method != Method::CONNECT)
        .ok_or("expected a method other than CONNECT")
}

fn excluded(text: &str) -> Result<String, &'static str> {
    text.starts_with(['/', '*'])
        .then(|| text.to_owned())
        .ok_or("must start with / or *, such as /logout")
}
