//! Records the API keys that a write revokes, and keeps them out of rollbacks.

use raftgate_checks::{Finding, codes};
use raftgate_model::revoked_keys::{RevokedKey, missing_from, revived};
use raftgate_model::spec::canonical;
use raftgate_model::{Change, Kind, Operation, ResourceKey, State, Stored as _, Transaction};
use serde_json::Value;

use super::failure::Shape;
use super::proposal::{preview, write_status};
use super::scoped;
use crate::Shared;
use crate::protocol::call::Call;
use crate::protocol::problem::Problem;

fn stored_consumer(state: &State, key: &ResourceKey) -> Value {
    let stored = state
        .get(key)
        .and_then(|stored| serde_json::from_slice(&stored.spec).ok());
    stored.unwrap_or_default()
}

/// Records the keys that `transaction` removes from consumers.
///
/// The record precedes the write, so that no key is removed without it. The transaction is previewed first, because
/// one that is refused must revoke nothing.
pub(super) async fn record(
    shared: &Shared,
    call: &Call,
    transaction: &Transaction,
    shape: Shape,
) -> Result<(), Problem> {
    let state = call.read(shared).await?;
    if let Some(scope) = &call.principal.scope {
        scoped::check_transaction(scope, &state, transaction)?;
    }
    let (_, after) = preview(shared, call, transaction.clone(), state.clone(), shape).await?;
    let keys = transaction.operations.iter().map(Operation::key);
    let mut documents = Vec::new();
    for key in keys.filter(|key| key.kind == Kind::Consumer) {
        let present = stored_consumer(&state, key);
        let next = stored_consumer(&after, key);
        documents.extend(missing_from(&present, &next).map(|(_, hash)| RevokedKey {}.put(hash)));
    }
    if !documents.is_empty() {
        write_status(shared, call, documents).await?;
    }
    Ok(())
}

/// Removes the revoked keys from the earlier version that a rollback restores. Returns a finding that names them.
pub(crate) fn omit_from(change: &mut Change, state: &State) -> Option<Finding> {
    let key = &change.key;
    let version = change
        .before
        .as_mut()
        .filter(|_| key.kind == Kind::Consumer)?;
    let mut restored: Value = serde_json::from_slice(&version.spec).ok()?;
    let indices = revived(state.status(), &stored_consumer(state, key), &restored);
    let entries = restored
        .get_mut("apiKeys")?
        .as_array_mut()
        .filter(|_| !indices.is_empty())?;
    let omitted = indices
        .iter()
        .rev()
        .map(|index| entries.remove(*index)["name"].to_string());
    let names = Vec::from_iter(omitted).join(", ");
    version.spec = canonical(&restored).ok()?;
    Some(codes::key_stays_revoked(key, names))
}
