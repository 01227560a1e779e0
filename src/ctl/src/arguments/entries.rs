//! Arguments of the commands that change one entry of a resource: a consumer's key or a service's
//! endpoint.

use clap::Subcommand;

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
