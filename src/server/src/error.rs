//! Errors that prevent a node from starting or make it stop.

use std::io;
use std::path::PathBuf;

use raftgate_base::sandbox::write_advice;
use raftgate_identity::secrets::KeyFileError;
use raftgate_identity::tls::FileError;
use raftgate_model::NodeId;
use raftgate_observe::TracesError;
use raftgate_proxy as proxy;
use raftgate_raft as raft;
use raftgate_raft::store::OpenError;
use thiserror::Error;

/// The reason that a node failed to start or stopped on its own.
#[derive(Debug, Error)]
pub enum ServerError {
    /// An address cannot be bound.
    #[error("configuration key `{key}`: cannot listen on {address}: {source}")]
    Bind {
        /// The configuration key of the address.
        key: String,
        /// The address.
        address: std::net::SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// A certificate or key file cannot be used.
    #[error("configuration key `{section}.{}`: {source}", .source.key)]
    Certificates {
        /// The configuration section that names the file.
        section: &'static str,
        /// The file and its problem.
        source: FileError,
    },
    /// The peer certificate belongs to another node.
    #[error(
        "configuration key `node_id`: is set to {configured}, but the certificate in \
         `cluster.tls.cert` is for node {certified}, so one of them is wrong"
    )]
    OtherNode {
        /// The node id in the configuration.
        configured: NodeId,
        /// The node id in the certificate.
        certified: NodeId,
    },
    /// A numbered node has the certificate of ephemeral nodes.
    #[error(
        "configuration key `cluster.tls.cert`: the certificate is for ephemeral nodes; start this \
         node with --ephemeral, or give it its own certificate (raftgate certs node)"
    )]
    ProxyCertificate,
    /// An ephemeral node has the certificate of a numbered node.
    #[error(
        "configuration key `cluster.tls.cert`: the certificate is for node {0}, but an ephemeral \
         node needs the one from `raftgate certs proxy`"
    )]
    NumberedCertificate(NodeId),
    /// An ephemeral node has the data directory of a numbered node.
    #[error(
        "configuration key `data_dir`: {0} contains the data of a numbered node; give this \
         ephemeral node another directory"
    )]
    NumberedData(PathBuf),
    /// A listener's TLS settings are invalid.
    #[error("configuration key `{key}`: {source}")]
    Tls {
        /// The configuration key.
        key: String,
        /// The problem with the setting.
        source: proxy::TlsError,
    },
    /// The node would form a new cluster, but its data appears to be in another directory.
    #[error(
        "configuration key `data_dir`: {empty} contains no data, so a new cluster would be \
         formed, but {existing} next to the configuration file contains a node's data. Relative \
         paths are resolved against the working directory, so specify the intended directory as \
         an absolute path"
    )]
    DataElsewhere {
        /// The data directory resolved relative to the working directory.
        empty: PathBuf,
        /// The data directory resolved relative to the configuration file.
        existing: PathBuf,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The Raft node failed to start.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
    /// The proxy failed to start.
    #[error(transparent)]
    Proxy(#[from] proxy::StartError),
    /// A sealing key cannot be read.
    #[error("configuration section `secrets`: {0}")]
    Secrets(#[from] KeyFileError),
    /// The access log file cannot be opened for writing.
    #[error("configuration key `access_log.path`: {0}{advice}", advice = write_advice(.0))]
    AccessLog(#[source] io::Error),
    /// The audit log file cannot be opened for writing.
    #[error("configuration key `audit_log.path`: {0}{advice}", advice = write_advice(.0))]
    AuditLog(#[source] io::Error),
    /// The settings of the OpenID provider are invalid.
    #[error(transparent)]
    Oidc(#[from] raftgate_admin::OidcError),
    /// The trace exporter cannot be created.
    #[error("{0}")]
    Traces(#[source] TracesError),
    /// The operating system failed to create a thread, a signal handler or a small file.
    #[error("{what}: {source}")]
    System {
        /// A description of the resource or operation.
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// This node can neither form nor join its cluster.
    #[error("no cluster: {0}")]
    NoCluster(String),
    /// The disk failed, and `on_storage_failure` is `"exit"`.
    #[error("storage failed: {0}")]
    StorageFailed(String),
}

pub(super) fn system(what: &'static str) -> impl FnOnce(io::Error) -> ServerError {
    move |source| ServerError::System { what, source }
}
