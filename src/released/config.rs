//! The configuration of a single node. `docs/reference/node.md` has the defaults and limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use raftgate_config as internal;
pub use raftgate_config::{
    AdminConfig, AdminTlsConfig, AdminToken, ClientAuth, ConfigError, EscapedSlashes,
    ListenerTlsConfig, OidcConfig, OnStorageFailure, PeerTlsConfig, TlsVersion,
};
use raftgate_model::redirect::HttpsRedirect;
use raftgate_model::spec::ListenerRole;
use raftgate_model::spec::PerMillion;
use raftgate_observe::{ExportKeys, LogFormat};

/// A node's complete configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// This node's id in its cluster, which must be at least 1.
    pub node_id: Option<u64>,
    /// The directory for persistent data.
    pub data_dir: PathBuf,
    /// The settings for cluster membership and Raft.
    pub cluster: ClusterConfig,
    /// The admin API settings.
    pub admin: AdminConfig,
    /// The proxy's listeners.
    pub listeners: Vec<ListenerConfig>,
    /// Whether to allow unencrypted peer traffic, and an unencrypted or unauthenticated admin API,
    /// on non-loopback addresses.
    pub insecure: bool,
    /// The number of proxy threads, from 1 to 1,024.
    pub workers: usize,
    /// How long a restarted node waits for recovery before serving the committed state from its
    /// disk.
    pub cold_start_wait: Duration,
    /// How long a stopping node keeps accepting requests while `/readyz` returns 503.
    pub shutdown_delay: Duration,
    /// The access log settings.
    pub access_log: AccessLogConfig,
    /// The audit log settings.
    pub audit_log: AuditLogConfig,
    /// The settings for OpenTelemetry traces.
    pub tracing: Option<TracingConfig>,
    /// The keys that seal secrets in resources.
    pub secrets: SecretsConfig,
    /// The node's behaviour after a storage error.
    pub on_storage_failure: OnStorageFailure,
    /// The log filter, in `tracing-subscriber` syntax.
    pub log: String,
}

impl NodeConfig {
    /// Reads and validates the configuration from the file (if any), the environment and the flags.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or at the first key that is unknown, has the wrong type,
    /// is out of range, or is supported only by the program, such as `files` and `acme`.
    pub fn load(path: Option<&Path>, overrides: Overrides) -> Result<NodeConfig, ConfigError> {
        NodeConfig::without_loss(internal::NodeConfig::load(path, overrides.internal())?)
    }

    /// Returns the settings used when no configuration is given: a single-node cluster on
    /// loopback.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`NodeConfig::load`].
    pub fn standalone(overrides: Overrides) -> Result<NodeConfig, ConfigError> {
        NodeConfig::without_loss(internal::NodeConfig::standalone(overrides.internal())?)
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
        let config = internal::NodeConfig::load_or_standalone(path, overrides.internal())?;
        NodeConfig::without_loss(config)
    }

    /// Returns a message for each setting that is valid but probably not intended.
    pub fn warnings(&self) -> Vec<String> {
        self.internal().warnings()
    }

    /// Returns true if there is no configuration, apart from a possible `--data-dir` flag.
    pub fn is_absent(path: Option<&Path>, overrides: &Overrides) -> bool {
        internal::NodeConfig::is_absent(path, &overrides.internal())
    }

    /// Returns true if a file looks like a node configuration, meaning that it has the `.toml`
    /// extension or parses as TOML.
    pub fn is_in(path: &Path) -> bool {
        internal::NodeConfig::is_in(path)
    }

    /// Returns the keys whose values differ in `other`, ignoring listeners.
    pub fn differences(&self, other: &NodeConfig) -> Vec<&'static str> {
        let mut keys = self.internal().differences(&other.internal());
        keys.retain(|key| !key.name.starts_with("listener"));
        // The released order has the keys of `secrets` before these two.
        keys.sort_by_key(|key| match key.name {
            "on_storage_failure" | "log" => 1,
            name if name.starts_with("cluster.") || name.starts_with("admin.") => 2,
            _ => 0,
        });
        keys.iter().map(|key| key.name).collect()
    }

    /// Converts a loaded configuration, unless that would lose a setting.
    fn without_loss(config: internal::NodeConfig) -> Result<NodeConfig, ConfigError> {
        let of_listeners = config
            .listeners
            .iter()
            .enumerate()
            .map(|(index, listener)| {
                let of_http = if listener.role.http3 {
                    "http3"
                } else if listener.role.client_crl.is_some() {
                    "tls.client_crl"
                } else if listener.role.merges_slashes {
                    "merge_slashes"
                } else if listener.role.ignores_sampling {
                    "ignore_client_sampling"
                } else {
                    "routes"
                };
                let key = listener.role.stream.map_or(of_http, |_| "protocol");
                let is_set = listener.role != ListenerRole::default();
                (format!("listener[{index}].{key}"), is_set)
            });
        let local = &config.local;
        let others = [
            ("acme", config.acme != internal::AcmeConfig::default()),
            (
                "files",
                !local.roots.is_empty() || !local.sockets.is_empty(),
            ),
            ("listener_resources", config.listener_resources.is_some()),
            ("kubernetes", !local.kubernetes.is_empty()),
            ("admin.oidc.console", local.console_login.is_some()),
            (
                "access_log.format",
                config.access_log.format != LogFormat::Json,
            ),
            (
                "tracing",
                config
                    .tracing
                    .as_ref()
                    .is_some_and(TracingConfig::would_lose),
            ),
            ("shapes", !config.shapes),
            ("backup", local.backup.is_some()),
            ("cluster.tls.ca_key", config.renewal.is_some()),
            ("requests.memory", local.request_memory.is_some()),
            (
                "buffers",
                local.buffers != internal::BufferConfig::default(),
            ),
            ("docker", local.docker.is_some()),
            ("cache.memory", local.cache_memory.is_some()),
        ];
        let mut all = of_listeners.chain(others.map(|(key, is_set)| (key.to_owned(), is_set)));
        match all.find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(ConfigError::Key {
                key,
                origin: String::new(),
                message: "the library cannot apply it; remove it, or run the program `raftgate`"
                    .to_owned(),
            }),
            None => Ok(NodeConfig::of(&config)),
        }
    }

    pub(super) fn of(config: &internal::NodeConfig) -> NodeConfig {
        copy!(config => NodeConfig {
            node_id, data_dir, admin, insecure, workers, cold_start_wait, shutdown_delay,
            on_storage_failure, log;
            cluster: ClusterConfig::of(&config.cluster),
            access_log: AccessLogConfig::of(&config.access_log),
            audit_log: AuditLogConfig::of(&config.audit_log),
            secrets: SecretsConfig::of(&config.secrets),
            listeners: config.listeners.iter().map(ListenerConfig::of).collect(),
            tracing: config.tracing.as_ref().and_then(TracingConfig::of),
        })
    }

    pub(super) fn internal(&self) -> internal::NodeConfig {
        copy!(self => internal::NodeConfig {
            node_id, data_dir, admin, insecure, workers, cold_start_wait, shutdown_delay,
            on_storage_failure, log;
            cluster: self.cluster.internal(),
            access_log: self.access_log.internal(),
            audit_log: self.audit_log.internal(),
            secrets: self.secrets.internal(),
            listeners: self.listeners.iter().map(ListenerConfig::internal).collect(),
            tracing: self.tracing.as_ref().map(TracingConfig::internal),
            acme: internal::AcmeConfig::default(),
            local: internal::LocalConfig::default(),
            listener_resources: None,
            shapes: true,
            renewal: None,
        })
    }
}

/// A listener on which the proxy accepts requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The unique name that routes use in their `listeners` field.
    pub name: String,
    /// The address to listen on.
    pub address: SocketAddr,
    /// The hosts that this listener handles, unless another listener on the same address has a more
    /// specific hostname (Gateway API's listener isolation).
    pub hostname: Option<String>,
    /// The TLS settings.
    pub tls: Option<ListenerTlsConfig>,
    /// The redirect of all requests to HTTPS, except ACME challenges: `true`, or the port that
    /// clients use for HTTPS.
    pub redirect_to_https: Option<HttpsRedirect>,
    /// Whether HTTP/2 is offered in addition to HTTP/1.1.
    pub http2: bool,
    /// Whether every connection must start with a PROXY protocol header (version 1 or 2), which
    /// supplies the client's address.
    pub proxy_protocol: bool,
    /// Whether to add `Raftgate-Revision` to every response.
    pub debug_headers: bool,
    /// Whether the gateway's error responses omit the names of services, routes and policies.
    pub hide_names: bool,
    /// Whether to honour the `Raftgate-Min-Revision` request header.
    pub min_revision: bool,
    /// The client networks whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The grace period for in-flight requests at shutdown.
    pub drain_timeout: Duration,
    /// The handling of `%2F` and `%5C` in paths.
    pub escaped_slashes: EscapedSlashes,
    /// The maximum size of a request's headers, from 4 KiB to 1 MiB.
    pub header_bytes_max: usize,
    /// The time allowed for a client to send a request's headers.
    pub header_read_timeout: Duration,
    /// How long a connection may be idle between requests.
    pub idle_timeout: Duration,
    /// How long an exchange may go without data in either direction.
    pub stream_idle_timeout: Duration,
    /// The maximum size of a request body, unless the rule sets `limits.maxRequestBody`.
    pub body_bytes_max: Option<u64>,
    /// The minimum rate, in bytes per second, at which a client must send a request body or read a
    /// response while the gateway is waiting only for that client.
    pub body_rate_min: Option<u64>,
    /// How far a client may fall behind `body_rate_min`, measured in time.
    pub body_rate_window: Duration,
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// The maximum number of open connections from one IPv4 address or one IPv6 /64.
    pub connections_per_address_max: Option<usize>,
}

impl ListenerConfig {
    fn of(listener: &internal::ListenerConfig) -> ListenerConfig {
        copy!(listener => ListenerConfig {
            name, address, hostname, tls, redirect_to_https, http2, proxy_protocol, debug_headers,
            hide_names, min_revision, trusted_proxies, drain_timeout, header_bytes_max,
            header_read_timeout, idle_timeout, stream_idle_timeout, body_bytes_max, body_rate_min,
            body_rate_window, connections_max, connections_per_address_max;
            escaped_slashes: listener.escaped_slashes.unwrap_or(EscapedSlashes::Refuse),
        })
    }

    fn internal(&self) -> internal::ListenerConfig {
        copy!(self => internal::ListenerConfig {
            name, address, hostname, tls, redirect_to_https, http2, proxy_protocol, debug_headers,
            hide_names, min_revision, trusted_proxies, drain_timeout, header_bytes_max,
            header_read_timeout, idle_timeout, stream_idle_timeout, body_bytes_max, body_rate_min,
            body_rate_window, connections_max, connections_per_address_max;
            escaped_slashes: Some(self.escaped_slashes),
            role: ListenerRole::default(),
            proxy_protocol_from: None,
        })
    }
}

/// The `cluster` section: this node's membership and Raft timing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The cluster's name.
    pub name: String,
    /// The address on which this node listens for its peers.
    pub peer_address: SocketAddr,
    /// The `host:port` at which peers reach this node when it joins a running cluster.
    pub advertise: Option<String>,
    /// The `host:port` of every member of a new cluster, including this node.
    pub initial_members: BTreeMap<u64, String>,
    /// The peer addresses of members of the cluster to join, separated by commas.
    pub join: Option<String>,
    /// Whether this node is an ephemeral proxy, which gets a new ID at each start and leaves when
    /// it stops.
    pub ephemeral: bool,
    /// The silence after which this node removes an ephemeral node, if it is the leader.
    pub ephemeral_timeout: Duration,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum time without a leader before an election starts.
    pub election_timeout_min: Duration,
    /// The maximum time without a leader before an election starts.
    pub election_timeout_max: Duration,
    /// The settings for mutual TLS between peers, which must be enabled on all nodes or on none.
    pub tls: Option<PeerTlsConfig>,
}

/// The access log settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLogConfig {
    /// The file to append to, or `-` for stdout.
    pub path: Option<PathBuf>,
}

/// The audit log settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditLogConfig {
    /// The file to append to, or `-` for stdout.
    pub path: Option<PathBuf>,
}

/// The settings for exporting one span per sampled request, using OTLP over gRPC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracingConfig {
    /// The collector's address as `http://HOST:PORT`.
    pub otlp_endpoint: String,
    /// The sampling rate, in parts per million, for requests without a `traceparent`.
    pub sampled_per_million: u32,
    /// The `service.name` of the spans.
    pub service_name: String,
}

/// The sealing key files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SecretsConfig {
    /// The key that seals new secrets.
    pub key_file: Option<PathBuf>,
    /// Previous keys, which are used only to decrypt existing secrets.
    pub previous_key_files: Vec<PathBuf>,
}

/// The settings given as flags of `serve`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The value of `--node-id`.
    pub node_id: Option<u64>,
    /// The value of `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// The value of `--join`.
    pub join: Option<String>,
    /// Whether `--ephemeral` was given.
    pub ephemeral: bool,
    /// The value of `--peer-address`.
    pub peer_address: Option<SocketAddr>,
    /// The value of `--admin-address`.
    pub admin_address: Option<SocketAddr>,
    /// The value of `--address`, which applies to the first listener.
    pub listener_address: Option<SocketAddr>,
}

impl AccessLogConfig {
    pub(super) fn of(value: &internal::AccessLogConfig) -> AccessLogConfig {
        AccessLogConfig {
            path: value.path.clone(),
        }
    }

    fn internal(&self) -> internal::AccessLogConfig {
        internal::AccessLogConfig {
            path: self.path.clone(),
            format: LogFormat::Json,
        }
    }
}

impl TracingConfig {
    const SERVICE_NAME: &str = "raftgate";

    fn of(value: &internal::TracingConfig) -> Option<TracingConfig> {
        let name = value.keys.service_name.as_deref();
        Some(TracingConfig {
            otlp_endpoint: value.otlp_endpoint.clone()?,
            sampled_per_million: value.keys.ratio.unwrap_or(PerMillion::ALL).0,
            service_name: name.unwrap_or(TracingConfig::SERVICE_NAME).to_owned(),
        })
    }

    /// Converts the settings. A default counts as an absent key, so that a variable can replace it.
    fn internal(&self) -> internal::TracingConfig {
        let name = Some(self.service_name.clone());
        internal::TracingConfig {
            otlp_endpoint: Some(self.otlp_endpoint.clone()),
            keys: ExportKeys {
                ratio: Some(PerMillion(self.sampled_per_million))
                    .filter(|ratio| *ratio < PerMillion::ALL),
                service_name: name.filter(|name| name != TracingConfig::SERVICE_NAME),
                ..ExportKeys::default()
            },
        }
    }

    /// Returns true if the section has a key that this type lacks, or lacks one that it needs.
    fn would_lose(value: &internal::TracingConfig) -> bool {
        let later = ExportKeys {
            ratio: None,
            service_name: None,
            ..value.keys.clone()
        };
        value.otlp_endpoint.is_none() || later != ExportKeys::default()
    }
}

/// Defines both conversions for types that have the same fields as the internal ones.
macro_rules! mirror {
    ($($name:ident { $($field:ident),+ })+) => {$(
        impl $name {
            pub(super) fn of(value: &internal::$name) -> $name {
                let internal::$name { $($field),+ } = value.clone();
                $name { $($field),+ }
            }

            fn internal(&self) -> internal::$name {
                copy!(self => internal::$name { $($field),+ })
            }
        }
    )+};
}

mirror! {
    ClusterConfig {
        name, peer_address, advertise, initial_members, join, ephemeral, ephemeral_timeout,
        heartbeat, election_timeout_min, election_timeout_max, tls
    }
    AuditLogConfig { path }
    SecretsConfig { key_file, previous_key_files }
    Overrides {
        node_id, data_dir, join, ephemeral, peer_address, admin_address, listener_address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(more: &str) -> Result<NodeConfig, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let start = "cluster.peer_address = '127.0.0.1:1'\nadmin.address = \
                     '127.0.0.1:2'\n[[listener]]\naddress = '127.0.0.1:3'\n";
        std::fs::write(&file, [start, more].concat()).unwrap();
        let config = internal::NodeConfig::load(Some(file.path()), Default::default())?;
        let released = NodeConfig::without_loss(config.clone())?;
        assert_eq!(released.internal(), config);
        Ok(released)
    }

    #[test]
    fn the_library_refuses_keys_that_it_would_drop() {
        load("escaped_slashes = 'keep'\n[tracing]\notlp_endpoint = 'http://127.0.0.1:4'").unwrap();
        let resources = "[listener_resources]\naddress = '127.0.0.1'\nallowed_ports = [80]";
        for (more, key) in [
            ("routes = 'Named'", "routes"),
            ("protocol = 'TCP'", "protocol"),
            ("[files]\nsockets = ['/run/a.sock']", "files"),
            ("[acme]\nproxy = 'http://127.0.0.1:1'", "acme"),
            (resources, "listener_resources"),
            (
                "[tracing]\notlp_endpoint = 'http://h:1'\ngzip = true",
                "tracing",
            ),
            ("[cache]\nmemory = '8MiB'", "cache.memory"),
        ] {
            let error = load(more).unwrap_err().to_string();
            let expected = format!("{key}`: the library cannot apply it");
            assert!(error.contains(&expected), "{error}");
        }
    }
}
