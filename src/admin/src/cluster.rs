//! The state of this node's proxy, as `server` describes it to the admin API.

use std::net::{IpAddr, SocketAddr};

use raftgate_model::path::EscapedSlashes;
use raftgate_model::redirect::HttpsRedirect;

/// The serving state of this node's proxy, set by `server`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// The node is not yet serving a committed table.
    #[default]
    Starting,
    /// The node is serving a committed table.
    Serving,
    /// The node is shutting down. In-flight requests will complete, but new requests should go to
    /// another node.
    Draining,
}

/// The listener settings that affect request matching.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// The listener's name.
    pub name: String,
    /// The configured address. If several listeners have the same address, its requests are divided
    /// among them.
    pub address: SocketAddr,
    /// The hostname pattern that the listener accepts, or `None` for all hosts.
    pub hostname: Option<String>,
    /// Whether the listener uses TLS.
    pub tls: bool,
    /// The redirect of all requests to HTTPS.
    pub redirect_to_https: Option<HttpsRedirect>,
    /// The networks whose forwarding headers are trusted.
    pub trusted_proxies: Vec<(IpAddr, u8)>,
    /// How `%2f` in a path is handled.
    pub escaped_slashes: EscapedSlashes,
}
