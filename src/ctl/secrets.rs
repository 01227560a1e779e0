//! `secrets`: making keys, and taking one out of a cluster. Like `recover` it asks no node.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{bail, ensure};

use super::arguments::{NodeArguments, SecretsCommand};
use super::print::{note, out};
use crate::config::NodeConfig;
use crate::secrets::{ClusterKeys, create_key_file};

/// Runs a command under `secrets`.
///
/// # Errors
///
/// The file exists or cannot be written, or there is no key to be written.
pub fn run_secrets(command: &SecretsCommand) -> anyhow::Result<ExitCode> {
    match command {
        SecretsCommand::NewKey { file } => {
            let id = create_key_file(file)?;
            out(format!(
                "{}: a new key, {id}; copy it to every node and name it there in secrets.key_file",
                file.display()
            ));
        }
        SecretsCommand::Export { node, file } => export(node, file)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn export(node: &NodeArguments, file: &Path) -> anyhow::Result<()> {
    let config = NodeConfig::load_or_standalone(node.config.as_deref(), node.overrides())?;
    ensure!(
        config.data_dir.is_dir(),
        "{}: there is no such data directory: name the node's with --config or --data-dir",
        config.data_dir.display()
    );
    let keys = ClusterKeys::open(&config.data_dir, Arc::default())?;
    let id = keys.export(file)?;
    let key_file = &config.secrets.key_file;
    let Some(id) = id else {
        match key_file {
            Some(key_file) => {
                bail!(
                    "the cluster has made no key, for the configuration names one, {}: copy that",
                    key_file.display()
                )
            }
            None => bail!(
                "{}: the cluster has made no key yet; it does once all members are up",
                config.data_dir.display()
            ),
        }
    };
    out(format!(
        "{}: the key {id}; keep it apart from backups: `raftgate restore --key-file` takes it",
        file.display()
    ));
    if let Some(key_file) = key_file {
        note(format!(
            "what was encrypted since the configuration names a key needs that one too: {}",
            key_file.display()
        ));
    }
    Ok(())
}
