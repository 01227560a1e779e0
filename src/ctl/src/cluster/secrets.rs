//! The `secrets` commands, which create and export keys. Like `recover`, they do not connect to a
//! node.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{bail, ensure};
use raftgate_config::NodeConfig;
use raftgate_identity::secrets::{ClusterKeys, ImportedKey, create_key_file};

use crate::arguments::{NodeArguments, SecretsCommand};
use crate::output::print::out;

/// Runs a command under `secrets`.
///
/// # Errors
///
/// Returns an error if the file already exists or cannot be written, or if there is no key to
/// export.
pub fn run_secrets(command: &SecretsCommand) -> anyhow::Result<ExitCode> {
    match command {
        SecretsCommand::NewKey { file } => {
            let id = create_key_file(file)?;
            out(format!(
                "{}: created a new key, {id}; copy the file to every node and set \
                 secrets.key_file to its path",
                file.display()
            ));
        }
        SecretsCommand::Export { node, file } => export(node, file)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn export(node: &NodeArguments, file: &Path) -> anyhow::Result<()> {
    let is_unnamed = NodeConfig::is_absent(None, &node.overrides())
        && node.data_dir.is_none()
        && !Path::new("data").exists();
    let path = node
        .config
        .clone()
        .or_else(|| crate::cluster::setup::system_node().filter(|_| is_unnamed));
    let config = NodeConfig::load_or_standalone(path.as_deref(), node.overrides())?;
    ensure!(
        config.data_dir.is_dir(),
        "{}: there is no such data directory; select the node with --config or --data-dir",
        config.data_dir.display()
    );
    let keys = ClusterKeys::open(&config.data_dir, Arc::default())?;
    let files = config
        .secrets
        .key_file
        .iter()
        .chain(&config.secrets.previous_key_files);
    let configured = files
        .map(|file| ImportedKey::read(file))
        .collect::<Result<Vec<_>, _>>()?;
    let ids = keys.export_with(&configured, file)?;
    let exported = match &ids[..] {
        [] => bail!(
            "{}: this node has no key yet; the members share one shortly after all of them are up",
            config.data_dir.display()
        ),
        [id] => format!("the key {id}"),
        ids => format!("the keys {}", ids.join(", ")),
    };
    if let Err(error) = raftgate_identity::secrets::exports::record(&config.data_dir, &ids) {
        crate::output::print::warning(&format!(
            "{}: {error}; the node will not learn of this export",
            config.data_dir.display()
        ));
    }
    out(format!(
        "{}: exported {exported}; store the file separately from backups, and pass it to \
         `raftgate restore --key-file`",
        file.display()
    ));
    Ok(())
}
