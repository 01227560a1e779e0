//! The unvalidated TOML structure of the configuration, with one struct per section. Most keys are
//! optional here; [`super::validate`] fills in defaults and reports missing or unsupported values.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;

use super::listener_tls::ListenerTlsFile;
use super::value::{Size, Span};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeFile {
    pub(super) node_id: Option<u64>,
    pub(super) zone: Option<String>,
    #[serde(default = "default_data_dir")]
    pub(super) data_dir: PathBuf,
    #[serde(default)]
    pub(super) cluster: ClusterFile,
    #[serde(default)]
    pub(super) admin: AdminFile,
    #[serde(default)]
    pub(super) listener: Vec<ListenerFile>,
    pub(super) listener_resources: Option<ListenerResourcesFile>,
    #[serde(default)]
    pub(super) insecure: bool,
    pub(super) workers: Option<usize>,
    pub(super) cold_start_wait: Option<Span>,
    pub(super) shutdown_delay: Option<Span>,
    pub(super) shapes: Option<bool>,
    #[serde(default)]
    pub(super) access_log: AccessLogFile,
    #[serde(default)]
    pub(super) audit_log: LogFile,
    pub(super) tracing: Option<super::tracing::TracingFile>,
    #[serde(default)]
    pub(super) secrets: SecretsFile,
    #[serde(default)]
    pub(super) acme: AcmeFile,
    #[serde(default)]
    pub(super) files: FilesFile,
    #[serde(default)]
    pub(super) cache: MemoryFile,
    #[serde(default)]
    pub(super) requests: MemoryFile,
    #[serde(default)]
    pub(super) buffers: super::buffers::BuffersFile,
    pub(super) docker: Option<super::docker::DockerFile>,
    pub(super) backup: Option<super::upkeep::BackupFile>,
    #[serde(default)]
    pub(super) kubernetes: BTreeMap<String, KubernetesFile>,
    pub(super) on_storage_failure: Option<StorageFailureChoice>,
    pub(super) log: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemoryFile {
    pub(super) memory: Option<Size>,
}

fn default_data_dir() -> PathBuf {
    PathBuf::from("data")
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterFile {
    pub(super) name: Option<String>,
    pub(super) peer_address: Option<String>,
    #[serde(default)]
    pub(super) initial_members: BTreeMap<String, String>,
    pub(super) join: Option<String>,
    #[serde(default)]
    pub(super) ephemeral: bool,
    pub(super) ephemeral_timeout: Option<Span>,
    pub(super) advertise: Option<String>,
    pub(super) heartbeat: Option<Span>,
    pub(super) election_timeout_min: Option<Span>,
    pub(super) election_timeout_max: Option<Span>,
    pub(super) tls: Option<PeerTlsFile>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PeerTlsFile {
    pub(super) ca: PathBuf,
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    pub(super) ca_key: Option<PathBuf>,
    pub(super) lifetime: Option<Span>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdminFile {
    pub(super) address: Option<String>,
    #[serde(default)]
    pub(super) tokens: Vec<TokenFile>,
    pub(super) advertise: Option<String>,
    pub(super) tls: Option<AdminTlsFile>,
    pub(super) oidc: Option<OidcFile>,
    pub(super) console: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OidcFile {
    pub(super) issuer: String,
    pub(super) audience: String,
    pub(super) subject_claim: Option<String>,
    pub(super) groups_claim: Option<String>,
    pub(super) ca: Option<PathBuf>,
    pub(super) console: Option<ConsoleLoginFile>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConsoleLoginFile {
    pub(super) client_secret_file: Option<PathBuf>,
    pub(super) scopes: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdminTlsFile {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    pub(super) client_ca: Option<PathBuf>,
    pub(super) clients: Option<ClientsChoice>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenFile {
    pub(super) name: String,
    pub(super) token: Option<String>,
    pub(super) token_sha256: Option<String>,
    pub(super) role: Option<String>,
    #[serde(default)]
    pub(super) services: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListenerFile {
    pub(super) name: Option<String>,
    pub(super) address: Option<String>,
    #[serde(default)]
    pub(super) debug_headers: bool,
    pub(super) hide_names: Option<bool>,
    #[serde(default)]
    pub(super) min_revision: bool,
    #[serde(default)]
    pub(super) trusted_proxies: Vec<String>,
    pub(super) drain_timeout: Option<Span>,
    pub(super) escaped_slashes: Option<EscapedSlashesChoice>,
    pub(super) merge_slashes: Option<bool>,
    pub(super) ignore_client_sampling: Option<bool>,
    pub(super) header_bytes_max: Option<Size>,
    pub(super) header_read_timeout: Option<Span>,
    pub(super) idle_timeout: Option<Span>,
    pub(super) stream_idle_timeout: Option<Span>,
    pub(super) body_bytes_max: Option<Size>,
    pub(super) body_rate_min: Option<Size>,
    pub(super) body_rate_window: Option<Span>,
    pub(super) connections_max: Option<usize>,
    pub(super) connections_per_address_max: Option<usize>,
    pub(super) hostname: Option<String>,
    pub(super) tls: Option<ListenerTlsFile>,
    pub(super) redirect_to_https: Option<toml::Value>,
    pub(super) http2: Option<bool>,
    pub(super) http3: Option<bool>,
    #[serde(default)]
    pub(super) proxy_protocol: bool,
    pub(super) proxy_protocol_from: Option<Vec<String>>,
    pub(super) protocol: Option<String>,
    pub(super) routes: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListenerResourcesFile {
    pub(super) address: String,
    pub(super) allowed_ports: Vec<toml::Value>,
    pub(super) proxy_protocol_from: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LogFile {
    pub(super) path: Option<PathBuf>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AccessLogFile {
    pub(super) path: Option<PathBuf>,
    pub(super) format: Option<raftgate_observe::LogFormat>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SecretsFile {
    pub(super) key_file: Option<PathBuf>,
    #[serde(default)]
    pub(super) previous_key_files: Vec<PathBuf>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct AcmeFile {
    pub(super) proxy: Option<String>,
    pub(super) no_proxy: Vec<String>,
    pub(super) cloudflare: BTreeMap<String, CredentialsFile>,
    pub(super) route53: BTreeMap<String, Route53File>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct FilesFile {
    pub(super) roots: BTreeMap<String, PathBuf>,
    pub(super) sockets: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct KubernetesFile {
    pub(super) in_cluster: bool,
    pub(super) kubeconfig: Option<PathBuf>,
    pub(super) context: Option<String>,
    pub(super) discovery: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CredentialsFile {
    pub(super) file: PathBuf,
    pub(super) url: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Route53File {
    pub(super) file: Option<PathBuf>,
    pub(super) identity: Option<super::AwsIdentity>,
    pub(super) url: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum StorageFailureChoice {
    Serve,
    Exit,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum EscapedSlashesChoice {
    Refuse,
    Keep,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ClientsChoice {
    Admin,
    Accounts,
}
