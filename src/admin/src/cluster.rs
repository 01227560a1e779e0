//! The state of this node's proxy, as `server` describes it to the admin API.

use std::net::IpAddr;

use raftgate_model::path::EscapedSlashes;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_table::OpenListener;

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

/// An HTTP or HTTPS listener, with the settings that affect request matching.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// The name, the address, the hostname and the routes that it accepts. If several listeners have
    /// the same address, its requests are divided among them.
    pub open: OpenListener,
    /// Whether the listener uses TLS.
    pub tls: bool,
    /// The redirect of all requests to HTTPS.
    pub redirect_to_https: Option<HttpsRedirect>,
    /// The networks whose forwarding headers are trusted.
    pub trusted_proxies: Vec<(IpAddr, u8)>,
    /// The networks that are listed as senders of PROXY headers.
    pub proxy_protocol_from: Vec<ipnet::IpNet>,
    /// How `%2f` in a path is handled.
    pub escaped_slashes: EscapedSlashes,
}

#[cfg(test)]
impl Listener {
    /// Creates a listener on the loopback address, without TLS, that accepts all routes.
    pub(crate) fn plain(name: &str, port: u16, hostname: Option<&str>) -> Listener {
        let address = ([127, 0, 0, 1], port).into();
        let hostname = hostname.map(str::to_owned);
        Listener {
            open: OpenListener::new(name, address, hostname, Default::default()),
            tls: false,
            redirect_to_https: None,
            trusted_proxies: Vec::new(),
            proxy_protocol_from: Vec::new(),
            escaped_slashes: EscapedSlashes::Refuse,
        }
    }
}
