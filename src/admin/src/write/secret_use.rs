//! Finds out whether a call has secrets, and prepares their [`Sealer`].

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::Shared;
use crate::admission::Sealer;
use crate::model::Kind;
use crate::model::schema::Protection;
use crate::model::schema::walk::{FoundSecret, secrets};
use crate::protocol::body::offload;
use crate::protocol::call::Call;
use crate::protocol::document::read_json;
use crate::protocol::problem::Problem;

/// The maximum time that a call waits for the first sealing key of a new cluster.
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
    let keyring = shared.admin.live.keyring();
    // A new cluster starts accepting writes shortly before its members have agreed on a key.
    if secrets == SecretUse::Seals {
        let deadline = call.deadline.min(Instant::now() + KEY_TIMEOUT);
        let mut added = keyring.added();
        let _ = timeout_at(deadline, added.wait_for(|()| keyring.can_seal())).await;
    }
    Ok(Sealer::new(keyring, state))
}

/// Classifies a request body of the form `{"operations": [{"kind", "spec"}]}`.
pub(crate) fn secret_use(body: &Value) -> SecretUse {
    let operations = body
        .get("operations")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    let uses = operations.filter_map(|operation| {
        Some(SecretUse::of(
            operation.get("kind")?.as_str()?.parse().ok()?,
            &operation["spec"],
        ))
    });
    uses.max().unwrap_or(SecretUse::Nothing)
}
