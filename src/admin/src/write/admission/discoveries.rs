//! Checks where the secrets of a `Discovery` are sent.

use serde_json::Value;

use crate::model::spec::{FieldError, Registry, Secret, parse_discovery};
use crate::write::content::at;

/// Refuses to keep a secret of the `stored` spec if `written` would send it to another server.
pub(crate) fn check_kept_secrets(
    written: &Registry,
    stored: Option<Value>,
) -> Result<(), Vec<FieldError>> {
    let stored = stored.and_then(|document| parse_discovery(&document).ok());
    let changed = stored.and_then(|stored| changed_destination(&stored.spec.registry, written));
    let kept = written
        .secrets()
        .find(|(_, secret)| matches!(secret, Secret::Kept { .. }));
    let Some(((field, _), changed)) = kept.zip(changed) else {
        return Ok(());
    };
    Err(vec![at(format!("/{field}"), not_kept(changed))])
}

/// Returns the reason why a stored secret cannot be kept if the field `changed` changes.
pub(crate) fn not_kept(changed: &str) -> String {
    format!(
        "cannot keep the stored secret when `{changed}` changes, because the secret could be sent \
         to a different server; provide the secret as text"
    )
}

/// Returns the first changed field that affects which server receives the secret.
fn changed_destination(stored: &Registry, written: &Registry) -> Option<&'static str> {
    if stored.type_name() != written.type_name() {
        return Some("type");
    }
    let changes = match (stored, written) {
        (Registry::Dns(old), Registry::Dns(new)) => [
            ("servers", old.servers != new.servers),
            ("tls", old.tls != new.tls),
        ],
        _ => {
            let (old, new) = stored.servers().zip(written.servers())?;
            [
                ("addresses", old.addresses != new.addresses),
                ("tls", old.tls != new.tls),
            ]
        }
    };
    changes
        .into_iter()
        .find_map(|(field, is_changed)| is_changed.then_some(field))
}

/// Returns a warning if a secret would be sent to another machine without TLS.
pub(crate) fn warning(registry: &Registry) -> Option<String> {
    let server = registry
        .servers()
        .into_iter()
        .flat_map(|servers| &servers.addresses)
        .find(|server| !server.is_private())?;
    let (field, _) = registry.secrets().next()?;
    Some(format!(
        "/{field} is sent to {server} unencrypted; use https if the network is not trusted"
    ))
}
