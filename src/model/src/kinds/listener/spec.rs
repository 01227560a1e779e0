//! The spec of a `Listener`, and the settings that it shares with a node's `[[listener]]`.

use std::time::Duration;

use ipnet::IpNet;
use itertools::Itertools as _;

use crate::path::EscapedSlashes;
use crate::redirect::HttpsRedirect;
use crate::spec::TlsVersion;
use crate::{Kind, Name};

/// The default time for which a TCP or TLS connection may be silent.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The default for the maximum number of flows that one address has at a UDP listener.
pub const FLOWS_PER_ADDRESS_MAX: u16 = 1_024;

/// The IANA names of the cipher suites that listeners support. The first three are for TLS 1.3.
pub const CIPHER_SUITES: [&str; 9] = [
    "TLS_AES_256_GCM_SHA384",
    "TLS_AES_128_GCM_SHA256",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// The way in which a listener passes on whole connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamMode {
    /// The gateway reads nothing.
    Tcp,
    /// The gateway reads the server name, and the backend runs the handshake.
    Passthrough,
    /// The gateway runs the handshake.
    Terminate,
    /// The gateway passes on the datagrams of each client.
    Udp,
}

impl StreamMode {
    /// Returns the listener's `protocol`.
    pub fn protocol(self) -> &'static str {
        match self {
            StreamMode::Tcp => "TCP",
            StreamMode::Passthrough | StreamMode::Terminate => "TLS",
            StreamMode::Udp => "UDP",
        }
    }

    /// Returns the kind of the listener's routes.
    pub fn route_kind(self) -> Kind {
        match self {
            StreamMode::Tcp => Kind::TcpRoute,
            StreamMode::Passthrough | StreamMode::Terminate => Kind::TlsRoute,
            StreamMode::Udp => Kind::UdpRoute,
        }
    }
}

/// The origin of a listener's revocation lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CrlSource {
    /// The PEM text in a resource.
    Text(std::sync::Arc<str>),
    /// A file on the node, which is read again when it changes.
    File(std::path::PathBuf),
}

/// The settings that a listener in a node's file has in common with a `Listener` resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListenerRole {
    /// The handling of connections, or `None` for HTTP and HTTPS.
    pub stream: Option<StreamMode>,
    /// Whether only routes that name the listener are served.
    pub is_named: bool,
    /// The port that clients see, if the listener is a resource.
    pub port: Option<u16>,
    /// The only certificates that are served. If empty, all are.
    pub certificates: Vec<Name>,
    /// The CAs of clients, as PEM text.
    pub client_ca: Option<String>,
    /// The lists of revoked client certificates.
    pub client_crl: Option<CrlSource>,
    /// Whether a client with an invalid certificate is admitted, without an identity.
    pub admits_unverified: bool,
    /// Whether the port is also bound for UDP, and serves HTTP/3.
    pub http3: bool,
    /// Whether repeated slashes in a path count as one.
    pub merges_slashes: bool,
    /// Whether only trusted proxies can decide that a request is traced.
    pub ignores_sampling: bool,
}

/// Returns the reason why a listener cannot have HTTP/3, if there is one. `cipher_suites` is `None`
/// unless its protocol is HTTPS.
pub fn http3_obstacle(
    cipher_suites: Option<&[String]>,
    has_proxy_protocol: bool,
) -> Option<&'static str> {
    match cipher_suites {
        None => Some("applies only to HTTPS listeners; remove it"),
        Some(_) if has_proxy_protocol => {
            Some("cannot be combined with the PROXY protocol, which QUIC does not support")
        }
        Some(names @ [_, ..]) if names.iter().all(|it| it.contains("_WITH_")) => {
            Some("needs a cipher suite of TLS 1.3, such as TLS_AES_128_GCM_SHA256")
        }
        Some(_) => None,
    }
}

impl ListenerRole {
    /// Returns the path without repeated slashes, if it has any and the listener merges them.
    #[inline]
    pub fn merged_path(&self, path: &str) -> Option<String> {
        (self.merges_slashes && path.contains("//")).then(|| {
            path.chars()
                .dedup_by(|one, other| [*one, *other] == ['/'; 2])
                .collect()
        })
    }

    /// Returns true if a team needs `Listener/NAME` in its scope to name the listener.
    pub fn is_reserved(&self) -> bool {
        self.is_named
            || self
                .stream
                .is_some_and(|mode| mode.route_kind().claims_listeners())
    }

    /// Returns true if the listener has only a UDP port, whose number a TCP port may have too.
    pub fn is_udp(&self) -> bool {
        self.stream == Some(StreamMode::Udp)
    }
}

/// The TLS settings of a `Listener`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerTls {
    /// The lowest version.
    pub min_version: TlsVersion,
    /// The allowed cipher suites. If empty, all are allowed.
    pub cipher_suites: Vec<String>,
    /// Whether a handshake fails without a client certificate, if there is a client CA.
    pub requires_client: bool,
    /// Whether clients may resume sessions.
    pub session_tickets: bool,
}

/// The parsed spec of a `Listener`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the declaration describes the fields")]
pub struct ListenerSpec {
    pub role: ListenerRole,
    pub bind_port: u16,
    pub hostname: Option<String>,
    /// The settings for `HTTPS` and `TLS`.
    pub tls: Option<ListenerTls>,
    pub redirect_to_https: Option<HttpsRedirect>,
    pub http2: bool,
    pub proxy_protocol: bool,
    pub proxy_protocol_from: Option<Vec<IpNet>>,
    pub debug_headers: bool,
    pub hide_names: Option<bool>,
    pub min_revision: bool,
    pub trusted_proxies: Vec<IpNet>,
    pub drain_timeout: Duration,
    pub escaped_slashes: Option<EscapedSlashes>,
    pub header_bytes_max: u64,
    pub header_read_timeout: Duration,
    pub idle_timeout: Duration,
    pub stream_idle_timeout: Duration,
    pub body_bytes_max: Option<u64>,
    pub body_rate_min: Option<u64>,
    pub body_rate_window: Duration,
    pub connections_max: u32,
    pub connections_per_address_max: Option<u32>,
}
