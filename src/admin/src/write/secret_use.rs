//! Finds out whether a call has secrets, and prepares their [`Sealer`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftgate_admission::Sealer;
use raftgate_model::Kind;
use raftgate_model::schema::Protection;
use raftgate_model::schema::walk::{FoundSecret, secrets};
use raftgate_raft::Node;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::Shared;
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::document::read_json;
use crate::protocol::problem::Problem;

/// The time that a call waits for the first sealing key, even if none is expected.
const KEY_TIMEOUT: Duration = Duration::from_secs(3);

/// The processing that the secrets in a call need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SecretUse {
    /// The call contains no secrets.
    Nothing,
    /// The secrets are hashed.
    Hashes,
    /// The secrets are encrypted, which requires a sealing key.
    Seals,
}

impl SecretUse {
    /// Classifies a write of a single resource whose spec is `body`.
    pub(crate) async fn of_body(kind: Kind, body: &Bytes) -> Result<SecretUse, Problem> {
        if !kind.info().has_secrets(Protection::Sealed) {
            return Ok(SecretUse::of(kind, &Value::Null));
        }
        let body = body.clone();
        offload(body.len(), move || {
            Ok(SecretUse::of(kind, &read_json(&body)?))
        })
        .await
    }

    /// Classifies a resource. A spec without a secret to encrypt must not wait for a sealing key,
    /// because the cluster may never have one.
    fn of(kind: Kind, spec: &Value) -> SecretUse {
        let is_sealed = |secret: &FoundSecret| secret.protection == Protection::Sealed;
        if secrets(kind, spec).iter().any(is_sealed) {
            SecretUse::Seals
        } else if kind.info().has_secrets(Protection::Hashed) {
            // Even a spec without secrets needs the state, because it keeps the stored hashes.
            SecretUse::Hashes
        } else {
            SecretUse::Nothing
        }
    }
}

/// Creates the sealer for a call. If the call contains secrets, performs a linearizable read so
/// that retained secrets can be looked up.
pub(crate) async fn sealer_for(
    shared: &Shared,
    call: &Call,
    secrets: SecretUse,
) -> Result<Sealer, Problem> {
    if secrets == SecretUse::Nothing {
        return Ok(Sealer::default());
    }
    let state = call.read(shared).await?;
    if secrets == SecretUse::Seals {
        first_key(shared, call).await;
    }
    Ok(Sealer::new(shared.admin.live.keyring(), state))
}

/// Waits for a sealing key, because a new node accepts writes shortly before it has one.
pub(crate) fn first_key(shared: &Shared, call: &Call) -> BoxFuture<'static, ()> {
    let keyring = shared.admin.live.keyring();
    let cluster = Arc::clone(&shared.admin.cluster);
    let deadline = call.deadline;
    Box::pin(async move {
        let mut added = keyring.added();
        let mut wait_until = async |end: Instant| {
            let _ = timeout_at(end, added.wait_for(|()| keyring.can_seal())).await;
        };
        wait_until(deadline.min(Instant::now() + KEY_TIMEOUT)).await;
        if cluster.node().is_some_and(Node::can_share_keys) {
            wait_until(deadline).await;
        }
    })
}

/// Classifies a request body of the form `{"operations": [{"kind", "spec"}]}`.
pub(crate) fn secret_use(body: &Value) -> SecretUse {
    let operations = body
        .get("operations")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    operations
        .filter_map(of_item)
        .max()
        .unwrap_or(SecretUse::Nothing)
}

/// Classifies an object with `kind` and `spec`, unless its kind is invalid.
pub(crate) fn of_item(item: &Value) -> Option<SecretUse> {
    let kind = item.get("kind")?.as_str()?.parse().ok()?;
    Some(SecretUse::of(kind, &item["spec"]))
}
