//! Runs, checks, recovers or restores a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgate_raft::store::RecoveryError;
use raftgate_server as server;
pub use raftgate_server::{
    Recovery, RestoreError, Restored, ServerError, disable_huge_pages, runtime, stdin_closed,
    terminated,
};
use tokio::runtime::Runtime;

use crate::config::{ConfigError, NodeConfig};

/// A function that reloads the configuration.
pub type Reread = Arc<dyn Fn() -> Result<NodeConfig, ConfigError> + Send + Sync>;

/// Runs a node until `shutdown` completes, then stops it gracefully. On SIGHUP, updates the
/// listeners and tokens from the configuration that `reread` returns.
///
/// # Errors
///
/// Fails if the node cannot start or can never join its cluster. Also fails on a disk failure if
/// the node is configured to exit in that case.
pub async fn run(
    config: NodeConfig,
    reread: Reread,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServerError> {
    run_announced(config, reread, shutdown, |_| {}).await
}

/// Like [`run`], but calls `announce` once the proxy is serving.
///
/// # Errors
///
/// See [`run`].
pub async fn run_announced(
    config: NodeConfig,
    reread: Reread,
    shutdown: impl Future<Output = ()>,
    announce: impl FnOnce(&NodeConfig),
) -> Result<(), ServerError> {
    let reread = Arc::new(move || Ok(reread()?.internal()));
    let announce = |config: &_| announce(&NodeConfig::of(config));
    server::run_node(
        config.internal(),
        server::Launch::default(),
        reread,
        shutdown,
        announce,
    )
    .await
}

/// Like [`runtime`], but an ephemeral node gets one thread of normal priority, because no election
/// depends on it.
///
/// # Errors
///
/// Fails if the threads cannot be created.
pub fn runtime_for(config: &NodeConfig) -> Result<Runtime, ServerError> {
    server::control_threads::runtime_for(&config.internal())
}

/// Loads the certificates and keys specified in `config`, as startup would.
///
/// # Errors
///
/// Returns the error for the first file that cannot be used.
pub async fn check_files(config: &NodeConfig) -> Result<(), ServerError> {
    server::preflight::check_files(&config.internal()).await
}

/// Prevents a node that was started in the wrong working directory from forming a new, empty
/// cluster. `file` is the path of the configuration file.
///
/// # Errors
///
/// Fails if the data directory, resolved relative to `file`, contains a node's data.
pub fn check_data_dir(config: &NodeConfig, file: &Path) -> Result<(), ServerError> {
    server::preflight::check_data_dir(&config.internal(), file)
}

/// Creates a new single-node cluster from the stopped node that `config` describes. `agree`
/// receives a description of the data and must confirm the recovery. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the data directory is in use, damaged or unusable, or if `agree` fails. No data is ever
/// deleted, and calling this function again resumes the recovery.
pub fn recover<E>(
    config: &NodeConfig,
    agree: impl FnOnce(&str) -> Result<bool, E>,
) -> Result<Recovery, E>
where
    E: From<RecoveryError>,
{
    server::recovery::recover(&config.internal(), agree)
}

/// Creates a new cluster from the file `backup`. The node that `config` describes becomes its only
/// member. `key_files` contain the encryption keys for the backup's secrets. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the backup is damaged or from a newer version, the data directory is not empty, or the
/// configuration lacks `node_id` or uses peer port 0.
pub fn restore(
    config: &NodeConfig,
    backup: &Path,
    key_files: &[PathBuf],
) -> Result<Restored, RestoreError> {
    server::recovery::restore(&config.internal(), backup, key_files)
}
