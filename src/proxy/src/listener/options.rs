//! The settings of a listener.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raftgate_model::client_info::{belongs_to, is_private};
use raftgate_model::path::EscapedSlashes;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::Networks;
use raftgate_table::Live;

use crate::tls::Tls;

/// The settings of one listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerOptions {
    /// The name that routes use to attach to the listener.
    pub name: String,
    /// The hostname that the listener accepts, as in Gateway API's `Listener`. `None` accepts all
    /// hosts.
    pub hostname: Option<String>,
    /// The TLS settings, or `None` for cleartext.
    pub tls: Option<Tls>,
    /// The redirect of all requests to HTTPS.
    pub redirect_to_https: Option<HttpsRedirect>,
    /// Whether HTTP/2 is supported in addition to HTTP/1.1.
    pub http2: bool,
    /// Whether every connection must start with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// The networks that may send that header, or `None` for the private networks and the trusted proxies.
    pub proxy_protocol_from: Option<Networks>,
    /// Whether responses include `Raftgate-Revision`.
    pub debug_headers: bool,
    /// Whether the gateway's error responses omit the names of services, routes and policies.
    pub hide_names: bool,
    /// Whether requests with `Raftgate-Min-Revision` wait for that revision.
    pub min_revision: bool,
    /// The networks (address and prefix length in bits) whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<(IpAddr, u8)>,
    /// How long in-flight requests have to finish during a drain.
    pub drain_timeout: Duration,
    /// The handling of `%2f` and `%5c` in paths.
    pub escaped_slashes: EscapedSlashes,
    /// The maximum size of the request line and headers in bytes. The effective limit is never
    /// below 8 KiB.
    pub header_bytes_max: usize,
    /// The time allowed from the first byte of a request to the end of its headers.
    pub header_read_timeout: Duration,
    /// The maximum size of a request body in bytes.
    pub body_bytes_max: Option<u64>,
    /// The minimum rate in bytes per second at which a client must send request bodies and read
    /// responses, while the gateway is waiting for it.
    pub body_rate_min: Option<u64>,
    /// How far a client may fall behind `body_rate_min`, expressed as a duration.
    pub body_rate_window: Duration,
    /// The maximum number of open connections across all workers. Further clients wait in the
    /// backlog.
    pub connections_max: usize,
    /// The maximum number of connections from one IPv4 address or IPv6 /64, across all workers.
    /// Further connections are closed.
    pub connections_per_address_max: Option<usize>,
    /// How long a connection may wait for its next request. The timeout is capped at one minute
    /// while the listener is at `connections_max`.
    pub idle_timeout: Duration,
    /// How long an exchange may go without transferring a byte in either direction.
    pub stream_idle_timeout: Duration,
}

impl Default for ListenerOptions {
    fn default() -> ListenerOptions {
        ListenerOptions {
            name: "default".into(),
            hostname: None,
            tls: None,
            redirect_to_https: None,
            http2: true,
            proxy_protocol: false,
            proxy_protocol_from: None,
            debug_headers: false,
            hide_names: false,
            min_revision: false,
            trusted_proxies: Vec::new(),
            drain_timeout: Duration::from_secs(30),
            escaped_slashes: EscapedSlashes::Refuse,
            header_bytes_max: 64 * 1024,
            header_read_timeout: Duration::from_secs(10),
            body_bytes_max: None,
            body_rate_min: None,
            body_rate_window: Duration::from_secs(10),
            connections_max: 16_384,
            connections_per_address_max: None,
            idle_timeout: Duration::from_secs(620),
            stream_idle_timeout: Duration::from_secs(300),
        }
    }
}

impl ListenerOptions {
    /// Returns a copy whose TLS settings use the certificates of the live table.
    pub(crate) fn with_certificates_of(&self, live: &Arc<Live>) -> ListenerOptions {
        let tls = self.tls.clone().map(|tls| tls.with_certificates_of(live));
        ListenerOptions {
            tls,
            ..self.clone()
        }
    }

    /// Returns true if `peer` may state a client's address in a PROXY header.
    pub(crate) fn accepts_proxy_header_from(&self, peer: IpAddr) -> bool {
        match &self.proxy_protocol_from {
            Some(senders) => senders.contains(peer),
            None => is_private(peer) || self.trusts(peer),
        }
    }

    /// Returns true if `peer` is a trusted proxy.
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        belongs_to(&self.trusted_proxies, peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_and_trusted_peers_send_proxy_headers_by_default() {
        let default = ListenerOptions {
            trusted_proxies: vec![([198, 51, 100, 0].into(), 24)],
            ..ListenerOptions::default()
        };
        let listed = ListenerOptions {
            proxy_protocol_from: Some(Networks::of(["203.0.113.0/24".parse().unwrap()])),
            ..default.clone()
        };
        for (peer, by_default, by_list) in [
            ("127.0.0.1", true, false),
            ("::ffff:10.1.2.3", true, false),
            ("100.64.0.1", true, false),
            ("fd00::1", true, false),
            ("198.51.100.9", true, false),
            ("100.128.0.1", false, false),
            ("2001:db8::1", false, false),
            ("::ffff:203.0.113.7", false, true),
        ] {
            let address = peer.parse().unwrap();
            assert_eq!(
                default.accepts_proxy_header_from(address),
                by_default,
                "{peer}"
            );
            assert_eq!(listed.accepts_proxy_header_from(address), by_list, "{peer}");
        }
    }
}
