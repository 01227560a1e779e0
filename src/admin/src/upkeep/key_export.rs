//! Asks for the export of the encryption key, without which a scheduled backup loses its secrets.
//!
//! `secrets export` needs no running node, so it leaves a mark in the data directory.

use raftgate_api as api;
use raftgate_identity::secrets::exports;
use raftgate_model::Stored as _;
use raftgate_model::limits::UPKEEP_LEVEL;
use raftgate_model::upkeep::KeyExport;

use super::{Documents, checked_state, write};
use crate::Shared;
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};

/// Returns the IDs of the keys that exist outside the data directories.
pub(super) fn exported(shared: &Shared) -> Vec<String> {
    let state = shared.admin.cluster.state();
    let done = KeyExport::all(state.status()).filter(|(_, export)| *export == KeyExport::Done);
    done.map(|(id, _)| id.to_owned())
        .chain(shared.admin.live.keyring().file_ids())
        .collect()
}

/// Returns the ID of the current key, if this node's backups need its export.
fn needed(shared: &Shared) -> Option<String> {
    shared.admin.settings.get().local.backup.as_ref()?;
    let key = shared.admin.live.keyring().sealing_id()?;
    (shared.admin.cluster.state().feature_level() >= UPKEEP_LEVEL
        && !exported(shared).contains(&key))
    .then_some(key)
}

pub(super) fn notice(shared: &Shared) -> Option<String> {
    let key = needed(shared)
        .filter(|key| KeyExport::read(shared.admin.cluster.state().status(), key).is_none())?;
    Some(format!(
        "The secrets in backups need the key {key}. On node {}, run `raftgate secrets export --data-dir {} FILE`, and keep the file on another machine. `raftgate dismiss key-export` ends this notice.",
        shared.admin.cluster.node()?.node_id(),
        shared.data_dir.as_ref()?.display()
    ))
}

/// Returns the documents for the exports that the cluster does not know yet.
pub(super) async fn unrecorded(shared: &Shared) -> Documents {
    let Some(dir) = needed(shared).and(shared.data_dir.clone()) else {
        return Vec::new();
    };
    let marked = tokio::task::spawn_blocking(move || exports::read(&dir))
        .await
        .unwrap_or_default();
    let known = exported(shared);
    marked
        .iter()
        .filter(|id| !known.contains(id))
        .map(|id| KeyExport::Done.put(id))
        .collect()
}

pub(crate) async fn dismiss(Admitted(shared, call): Admitted) -> Reply {
    let state = checked_state(&shared, &call).await?;
    let key = shared
        .admin
        .live
        .keyring()
        .sealing_id()
        .ok_or_else(|| Problem::conflict("the cluster has no encryption key yet".to_owned()))?;
    if KeyExport::read(state.status(), &key).is_none() {
        write(&shared, &call, vec![KeyExport::Dismissed.put(&key)]).await?;
    }
    Ok(ok_at(state.revision(), &api::KeyDismissal { key }))
}
