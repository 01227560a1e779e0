//! Dismisses the notice that asks for the export of the encryption key.

use raftgate_api as api;
use raftgate_model::Stored as _;
use raftgate_model::upkeep::KeyExport;

use super::{checked_state, write};
use crate::protocol::call::Admitted;
use crate::protocol::problem::Problem;
use crate::protocol::render::{Reply, ok_at};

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
