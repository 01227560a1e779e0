//! Checks a configuration against the files on this machine, without binding or writing anything.

use std::path::{Path, PathBuf};

use raftgate_admin::Callers;
use raftgate_config::NodeConfig;
use raftgate_observe::Metrics;
use raftgate_raft::store::IdentityFile;

use super::addresses::Group;
use super::certificates::Certificates;
use super::{ServerError, keyring};

/// Loads the certificates and keys specified in `config`, as startup would.
///
/// # Errors
///
/// Returns the error for the first file that cannot be used.
pub(crate) async fn check_files(config: &NodeConfig) -> Result<(), ServerError> {
    Certificates::load(config, &Metrics::new())
        .await?
        .node_id(config)?;
    super::storage::check_unused(config)?;
    keyring(config)?;
    super::exporter::check(config)?;
    Callers::of(&config.admin)?;
    Group::all(&config.listeners)
        .iter()
        .try_for_each(|group| group.options().map(drop))
}

/// Prevents a node that was started in the wrong working directory from forming a new, empty
/// cluster. `file` is the path of the configuration file.
///
/// # Errors
///
/// Fails if the data directory, resolved relative to `file`, contains a node's data.
pub(crate) fn check_data_dir(config: &NodeConfig, file: &Path) -> Result<(), ServerError> {
    let next_to_file = file.parent().unwrap_or(file).join(&config.data_dir);
    if forms_cluster(config) && IdentityFile::exists_in(&next_to_file) {
        return Err(ServerError::DataElsewhere {
            empty: absolute(&config.data_dir),
            existing: absolute(&next_to_file),
        });
    }
    Ok(())
}

pub(super) fn forms_cluster(config: &NodeConfig) -> bool {
    !config.cluster.initial_members.is_empty() && !IdentityFile::exists_in(&config.data_dir)
}

pub(super) fn absolute(path: &Path) -> PathBuf {
    path.canonicalize()
        .or_else(|_| std::path::absolute(path))
        .unwrap_or_else(|_| path.to_owned())
}
