//! Arguments of the commands that change one entry of a resource: a consumer's key or a service's
//! endpoint.

use clap::Subcommand;
use raftgate_model::spec::{format_duration, split_url};
use raftgate_model::units;

use super::DrainFlags;
use super::values::stored_duration;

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
        /// Time until the key expires, such as 90d, or its date [default: never]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
    },
    /// Revoke an API key
    Revoke {
        /// Consumer name
        consumer: String,
        /// The key's name
        name: String,
    },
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
        /// Do not wait for this node, which you know to serve no requests; may be repeated
        #[arg(long, value_name = "ID", value_delimiter = ',', requires = "wait")]
        without_node: Vec<u64>,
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
        /// Wait until the endpoint can be stopped, and end its streams
        #[arg(long)]
        drain: bool,
        /// The flags of the drain
        #[command(flatten)]
        closing: DrainFlags,
    },
    /// Take endpoints out of use without an edit, and wait until they can be stopped
    Drain {
        /// Service name
        service: String,
        /// The endpoint [default: all; requests then wait for up to 30s]
        #[arg(value_name = "HOST:PORT", value_parser = endpoint_address)]
        address: Option<String>,
        /// Time after which the endpoints are used again, from 5s to 24h
        #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = mark_duration)]
        duration: String,
        /// The flags of the drain
        #[command(flatten)]
        closing: DrainFlags,
    },
    /// Use drained endpoints again
    Resume {
        /// Service name
        service: String,
        /// The endpoint [default: all]
        #[arg(value_name = "HOST:PORT", value_parser = endpoint_address)]
        address: Option<String>,
    },
    /// Show the endpoints of a service, with what all nodes have open there
    List {
        /// Service name
        service: String,
    },
}

/// Returns an address without its scheme, as a service stores it.
fn endpoint_address(text: &str) -> Result<String, &'static str> {
    let address = split_url(text).map_or(text.to_owned(), |(_, address)| address);
    let has_host = address
        .split_once(':')
        .is_some_and(|(host, _)| !host.is_empty());
    has_host
        .then_some(address)
        .ok_or("expected HOST:PORT, as `raftgate endpoint list` shows it")
}

fn mark_duration(text: &str) -> Result<String, &'static str> {
    let duration =
        units::duration(text).filter(|duration| (5..=24 * 3600).contains(&duration.as_secs()));
    duration
        .map(format_duration)
        .ok_or("expected a duration from 5s to 24h, such as 10m")
}
