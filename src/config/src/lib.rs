//! The configuration of a single node.
//!
//! The configuration is read at startup, and again on SIGHUP. [`keys`] declares which keys that
//! reload applies, and the running parts read the result through [`Settings`]. There are
//! three sources, each overriding the previous one: a TOML file, `RAFTGATE_...` environment
//! variables, and flags. [`source`] merges them into one TOML value. [`mod@file`] deserialises that
//! value and rejects unknown keys by name. [`validate`] converts the result into the types in this
//! module and rejects invalid or unsupported settings. [`mod@tracing`] adds the `OTEL_`
//! variables. No other part of the program reads the environment or the file.
//!
//! A variable's name is the key's path in upper case, with two underscores between sections:
//! `RAFTGATE_NODE_ID`, `RAFTGATE_ADMIN__ADDRESS`, `RAFTGATE_LISTENER__0__ADDRESS`. The value is
//! parsed as TOML if it is a number, a boolean, a quoted string, an array or an inline table. Any
//! other value, and a number or boolean for a text key, is treated as plain text. Variables that
//! Kubernetes sets for Services named `raftgate...` are ignored ([`service_links`]).

mod acme;
mod addresses;
mod admin;
mod buffers;
mod docker;
mod file;
mod keys;
mod kubernetes;
mod listener_resources;
mod listener_roles;
mod listener_tls;
mod local;
mod mistakes;
mod service_links;
mod settings;
mod source;
#[cfg(test)]
mod tests;
mod tracing;
mod upkeep;
mod validate;
mod value;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::ListenerRole;
use thiserror::Error;

pub use self::docker::DockerSocket;
pub use self::tracing::TracingConfig;
pub use acme::{AcmeConfig, AwsIdentity, OutboundProxy, ProviderCredentials, Route53Identity};
pub use addresses::{TLS_OF_HTTP3, disagreement};
pub use admin::{AdminConfig, AdminTlsConfig, AdminToken, OidcConfig};
pub use buffers::BufferConfig;
pub use keys::{Applied, Key};
pub use kubernetes::KubernetesConnection;
pub use listener_resources::ListenerResources;
pub use local::{ConsoleLogin, LocalConfig};
pub use settings::Settings;
pub use source::{Overrides, gives_key};
pub use upkeep::{BackupConfig, RenewalConfig};

pub use raftgate_model::path::EscapedSlashes;

/// A node's complete configuration. The file's keys have the same names as the fields, except that
/// `listeners` is written `[[listener]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// This node's id in its cluster, which must be at least 1. A node that joins a running cluster
    /// may omit the id, in which case the cluster assigns one.
    pub node_id: Option<u64>,
    /// The directory for persistent data. Default `data`.
    pub data_dir: PathBuf,
    /// The settings for cluster membership and Raft.
    pub cluster: ClusterConfig,
    /// The admin API settings.
    pub admin: AdminConfig,
    /// The proxy's listeners. Empty only if the node has `listener_resources`.
    pub listeners: Vec<ListenerConfig>,
    /// Whether to allow unencrypted peer traffic, and an unencrypted or unauthenticated admin API,
    /// on non-loopback addresses. Default false.
    pub insecure: bool,
    /// The number of proxy threads, from 1 to 1,024. Default: the number of CPU cores.
    pub workers: usize,
    /// How long a restarted node waits for recovery before serving the committed state from its
    /// disk. Default 1 s.
    pub cold_start_wait: Duration,
    /// How long a stopping node keeps accepting requests while `/readyz` returns 503. The delay is
    /// capped at the shortest `drain_timeout` of any listener. Default 0 s.
    pub shutdown_delay: Duration,
    /// The access log settings.
    pub access_log: AccessLogConfig,
    /// The audit log settings.
    pub audit_log: AuditLogConfig,
    /// The settings for OpenTelemetry traces. Default: no tracing.
    pub tracing: Option<TracingConfig>,
    /// The keys that seal secrets in resources.
    pub secrets: SecretsConfig,
    /// The node's behaviour after a storage error. Default [`OnStorageFailure::Serve`].
    pub on_storage_failure: OnStorageFailure,
    /// The log filter, in `tracing-subscriber` syntax. Default `info,openraft=warn`. Each warning
    /// from the Raft library is logged at most once a minute.
    pub log: String,
    /// Whether the node keeps the shapes of recent requests, to predict a change. Default true.
    pub shapes: bool,
    /// The `acme` section.
    pub acme: AcmeConfig,
    /// The keys that describe this machine's resources, such as its directories, sockets and zone.
    pub local: LocalConfig,
    /// The renewal of this node's certificate, if it is automatic.
    pub renewal: Option<RenewalConfig>,
    /// The `listener_resources` section.
    pub listener_resources: Option<ListenerResources>,
}

impl NodeConfig {
    /// Reads and validates the configuration from the file (if any), the environment and the flags.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or at the first key that is unknown, has the wrong type
    /// or is out of range.
    pub fn load(path: Option<&Path>, overrides: Overrides) -> Result<NodeConfig, ConfigError> {
        source::load(path, source::environment(), overrides)
    }

    /// Parses the future content of the file at `path`, without the environment.
    pub fn parse(text: &str, path: &Path) -> Result<NodeConfig, ConfigError> {
        source::parse(text, path, BTreeMap::new(), Overrides::default())
    }

    /// Works like [`NodeConfig::load`], with an earlier content of the file.
    pub fn load_text(
        text: &str,
        path: &Path,
        overrides: Overrides,
    ) -> Result<NodeConfig, ConfigError> {
        source::parse(text, path, source::environment(), overrides)
    }

    /// Returns a message for each setting that is valid but probably not intended.
    pub fn warnings(&self) -> Vec<String> {
        self.listeners
            .iter()
            .enumerate()
            .filter(|(_, listener)| listener.body_bytes_max == Some(0))
            .map(|(index, _)| {
                format!(
                    "configuration key `listener[{index}].body_bytes_max`: 0 does not mean \
                     unlimited, so every request with a body gets 413; remove the key for no limit"
                )
            })
            .chain(self.admin.weak_tokens())
            .chain(self.audit_warning())
            .collect()
    }

    /// Returns a remark that does not fail a strict check.
    pub fn advice(&self) -> Option<String> {
        let index = self
            .listeners
            .iter()
            .position(|listener| listener.drain_timeout < self.shutdown_delay)?;
        Some(format!(
            "`shutdown_delay` is shortened to `listener[{index}].drain_timeout`; raise that too"
        ))
    }

    /// Returns true if the admin API accepts the certificates of the cluster's CA.
    pub fn shares_cluster_ca(&self) -> bool {
        let both = self.cluster.tls.as_ref().zip(self.admin.tls.as_ref());
        both.is_some_and(|(peer, admin)| admin.client_ca.as_ref() == Some(&peer.ca))
    }

    /// Returns a warning if the audit lines are written nowhere.
    pub fn audit_warning(&self) -> Option<String> {
        let is_dropped = self.audit_log.path.is_none()
            && raftgate_observe::logging::drops_audit_lines(&self.log);
        is_dropped.then(|| {
            "configuration key `log` drops the audit lines: add `,audit=info` to it, or set \
             `audit_log.path`"
                .to_owned()
        })
    }

    /// Returns true if there is no configuration, apart from a possible `--data-dir` flag.
    pub fn is_absent(path: Option<&Path>, overrides: &Overrides) -> bool {
        path.is_none()
            && source::environment().is_empty()
            && Overrides {
                data_dir: None,
                ..overrides.clone()
            } == Overrides::default()
    }

    /// Returns the settings used when no configuration is given: a single-node cluster on
    /// loopback.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`NodeConfig::load`].
    pub fn standalone(overrides: Overrides) -> Result<NodeConfig, ConfigError> {
        source::standalone(overrides)
    }

    /// Calls [`NodeConfig::load`], or [`NodeConfig::standalone`] if there is no configuration.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`NodeConfig::load`].
    pub fn load_or_standalone(
        path: Option<&Path>,
        overrides: Overrides,
    ) -> Result<NodeConfig, ConfigError> {
        if NodeConfig::is_absent(path, &overrides) {
            NodeConfig::standalone(overrides)
        } else {
            NodeConfig::load(path, overrides)
        }
    }

    /// Returns true if a file looks like a node configuration, meaning that it has the `.toml`
    /// extension or parses as TOML.
    pub fn is_in(path: &Path) -> bool {
        source::is_configuration(path)
    }
}

/// The `cluster` section: this node's membership and Raft timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The cluster's name. Peers with a different name are refused. Default `raftgate`.
    pub name: String,
    /// The address on which this node listens for its peers.
    pub peer_address: SocketAddr,
    /// The `host:port` at which peers reach this node when it joins a running cluster. Default:
    /// `peer_address`. If that is a wildcard, an ephemeral node uses the IP address from which it
    /// reaches `join`.
    pub advertise: Option<String>,
    /// The `host:port` of every member of a new cluster, including this node. If empty, this node
    /// joins a running cluster.
    pub initial_members: BTreeMap<u64, String>,
    /// The peer addresses of members of the cluster to join, separated by commas. If neither this
    /// key nor `initial_members` is set, an empty node waits to be added. Ignored once a numbered
    /// node belongs to a cluster.
    pub join: Option<String>,
    /// Whether this node is an ephemeral proxy, which gets a new ID at each start and
    /// leaves when it stops. Requires `join`. Default false.
    pub ephemeral: bool,
    /// The silence after which this node removes an ephemeral node, if it is the leader. At least
    /// 5 s. Default 60 s.
    pub ephemeral_timeout: Duration,
    /// The interval between the leader's heartbeats. Default 50 ms.
    pub heartbeat: Duration,
    /// The minimum time without a leader before an election starts. Default 150 ms.
    pub election_timeout_min: Duration,
    /// The maximum time without a leader before an election starts. This is also the duration of
    /// the leader's lease. Default 250 ms.
    pub election_timeout_max: Duration,
    /// The settings for mutual TLS between peers, which must be enabled on all nodes or on none.
    /// Without TLS, `peer_address` must be a loopback address or `insecure` must be set.
    pub tls: Option<PeerTlsConfig>,
}

/// The `cluster.tls` section: this node's identity among its peers. The PEM files are checked for
/// changes every few seconds, and changes apply to new connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerTlsConfig {
    /// The CA certificates that sign the nodes' certificates. There may be several during a CA
    /// rotation.
    pub ca: PathBuf,
    /// This node's certificate, followed by its chain. The subject alternative names must include
    /// the host at which peers reach this node, and the URI `raftgate://CLUSTER/node/N`, where
    /// `CLUSTER` is `cluster.name` and `N` is `node_id`. A node that joins without `node_id` takes
    /// its id from that URI.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// A listener on which the proxy accepts requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The unique name that routes use in their `listeners` field. Default `default`.
    pub name: String,
    /// The address to listen on. Listeners that share an address must have different `hostname`
    /// values and agree on all connection-level settings: the presence of `tls`, `http2`,
    /// `proxy_protocol`, `trusted_proxies`, `connections_max`, `connections_per_address_max`,
    /// `header_bytes_max`, `body_rate_*` and all timeouts.
    pub address: SocketAddr,
    /// The hosts that this listener handles, unless another listener on the same address has a more
    /// specific hostname (Gateway API's listener isolation). Default: all hosts.
    pub hostname: Option<String>,
    /// The TLS settings. A TLS listener accepts only TLS connections and uses the `Certificate`
    /// resources. `tls = true` enables TLS with the default settings, and a `[listener.tls]`
    /// section overrides those defaults. Default `false` (cleartext).
    pub tls: Option<ListenerTlsConfig>,
    /// The redirect of all requests to HTTPS, except ACME challenges: `true`, or the port that
    /// clients use for HTTPS. Default `false`.
    pub redirect_to_https: Option<HttpsRedirect>,
    /// Whether HTTP/2 is offered in addition to HTTP/1.1. It is selected via ALPN on TLS
    /// connections and via prior knowledge on cleartext connections (RFC 9113 §3.3). Default true.
    pub http2: bool,
    /// Whether every connection must start with a PROXY protocol header (version 1 or 2), which
    /// supplies the client's address. Default false.
    pub proxy_protocol: bool,
    /// The networks that may send that header. Default: loopback, the private networks and `trusted_proxies`.
    pub proxy_protocol_from: Option<Vec<IpNet>>,
    /// Whether to add `Raftgate-Revision` to every response. Default false.
    pub debug_headers: bool,
    /// Whether the gateway's error responses omit the names of services, routes and policies.
    /// Default true, except on a loopback address.
    pub hide_names: bool,
    /// Whether to honour the `Raftgate-Min-Revision` request header. Default false.
    pub min_revision: bool,
    /// The client networks whose `X-Forwarded-*` headers are trusted. Default: none.
    pub trusted_proxies: Vec<IpNet>,
    /// The grace period for in-flight requests at shutdown. Default 30 s.
    pub drain_timeout: Duration,
    /// The handling of `%2F` and `%5C` in paths. Default: only a `%2F` that is safe is forwarded.
    pub escaped_slashes: Option<EscapedSlashes>,
    /// The maximum size of a request's headers, from 4 KiB to 1 MiB. Default 64 KiB.
    pub header_bytes_max: usize,
    /// The time allowed for a client to send a request's headers. Default 10 s.
    pub header_read_timeout: Duration,
    /// How long a connection may be idle between requests. Default 620 s.
    ///
    /// A load balancer in front of the gateway must close idle connections first. Otherwise, it may
    /// send a request on a connection that the gateway is closing. AWS load balancers keep idle
    /// connections for 60 s by default, and Google's always keep them for 600 s. When
    /// `connections_max` is reached, connections that have been idle for 60 s are closed to make
    /// room.
    pub idle_timeout: Duration,
    /// How long an exchange may go without data in either direction. Default 300 s.
    pub stream_idle_timeout: Duration,
    /// The maximum size of a request body, unless the rule sets `limits.maxRequestBody`. Default:
    /// no limit, because bodies are streamed.
    pub body_bytes_max: Option<u64>,
    /// The minimum rate, in bytes per second, at which a client must send a request body or read a
    /// response while the gateway is waiting only for that client. Slower clients are disconnected.
    /// gRPC calls and tunnels are exempt because they may be idle. For comparison, Kestrel uses 240
    /// bytes per second (`"240B"`) and Apache uses 500. Default: no minimum, as in nginx, HAProxy
    /// and Envoy.
    pub body_rate_min: Option<u64>,
    /// How far a client may fall behind `body_rate_min`, measured in time. Default 10 s.
    pub body_rate_window: Duration,
    /// The maximum number of open connections. Default 16,384.
    pub connections_max: usize,
    /// The maximum number of open connections from one IPv4 address or one IPv6 /64. Default: no
    /// separate limit.
    pub connections_per_address_max: Option<usize>,
    /// The protocol, and the routes that the listener accepts.
    pub role: ListenerRole,
}

impl ListenerConfig {
    /// Returns true if the listener serves HTTP over TLS.
    pub fn is_https(&self) -> bool {
        self.tls.is_some() && self.role.stream.is_none()
    }
}

/// A listener's TLS settings. The certificate is not configured here, because it is chosen from the
/// route table based on the server name (SNI) that the client sends. If listeners share an address,
/// that name also determines which listener's settings apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerTlsConfig {
    /// The minimum TLS version, `"1.2"` or `"1.3"`. Default `"1.2"`.
    pub min_version: TlsVersion,
    /// The allowed cipher suites, by IANA name, such as `TLS_AES_128_GCM_SHA256`. The default
    /// (empty) allows all supported suites, which are all secure. The client's order of preference
    /// is used.
    pub cipher_suites: Vec<String>,
    /// A PEM file of CA certificates. If set, clients are asked for a certificate issued by one of
    /// these CAs, and the client certificate is forwarded in `X-Forwarded-Client-Cert`. The file is
    /// read at startup and on SIGHUP. Default: no client certificates.
    pub client_ca: Option<PathBuf>,
    /// Whether a client certificate is mandatory (`"require"`) or optional (`"request"`). In either
    /// case, any certificate that the client presents must be valid. Requires `client_ca`. Default
    /// `"require"`.
    pub client_auth: ClientAuth,
    /// Whether clients may resume sessions (RFC 8446 §2.2, RFC 5077). Each process generates its
    /// own ticket key and rotates it every six hours. Default true.
    pub session_tickets: bool,
}

impl Default for ListenerTlsConfig {
    fn default() -> ListenerTlsConfig {
        ListenerTlsConfig {
            min_version: TlsVersion::Tls12,
            cipher_suites: Vec::new(),
            client_ca: None,
            client_auth: ClientAuth::Require,
            session_tickets: true,
        }
    }
}

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246).
    Tls12,
    /// TLS 1.3 (RFC 8446).
    Tls13,
}

/// Whether a listener requires client certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// The handshake fails without a client certificate.
    Require,
    /// The handshake continues without a client certificate.
    Request,
}

/// The access log settings. The log contains one line per request and is off by default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLogConfig {
    /// The file to append to, or `-` for stdout. `None` disables the access log.
    pub path: Option<PathBuf>,
    /// The format of the lines. Default `json`.
    pub format: raftgate_observe::LogFormat,
}

/// The audit log settings. The log contains one JSON object per write, refusal and backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditLogConfig {
    /// The file to append to, or `-` for stdout. `None` sends the entries to the program's log.
    pub path: Option<PathBuf>,
}

/// The sealing key files. Each contains 32 random bytes in base64 or hexadecimal, as created by
/// `raftgate secrets new-key FILE`. All nodes in a cluster must have the same keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SecretsConfig {
    /// The key that seals new secrets. Without it, a node neither accepts nor serves resources with
    /// secrets. Default: none.
    pub key_file: Option<PathBuf>,
    /// Previous keys, which are used only to decrypt existing secrets. Default: none.
    pub previous_key_files: Vec<PathBuf>,
}

/// A node's behaviour after a storage failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnStorageFailure {
    /// Raft stops, and the proxy keeps serving its last route table.
    #[default]
    Serve,
    /// The process drains and exits with status 1.
    Exit,
}

/// The reason why a configuration was rejected.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("configuration file {path}: {source}")]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("configuration file {path}: {source}")]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The syntax error and its position.
        source: toml::de::Error,
    },
    /// The file is a Traefik configuration.
    #[error(
        "configuration file {0}: this is a Traefik configuration, which raftgate cannot convert; \
         see docs/start/moving-in.md"
    )]
    Traefik(PathBuf),
    /// A key is unknown, missing, or has an invalid value.
    #[error("configuration key `{key}`{origin}: {message}")]
    Key {
        /// The key's path, such as `listener[0].address`.
        key: String,
        /// The suffix ` (from RAFTGATE_...)` if the value came from the environment, otherwise
        /// empty.
        origin: String,
        /// A description of the problem.
        message: String,
    },
}

impl ConfigError {
    fn key(key: impl Into<String>, message: impl Into<String>) -> ConfigError {
        ConfigError::Key {
            key: key.into(),
            origin: String::new(),
            message: message.into(),
        }
    }
}
