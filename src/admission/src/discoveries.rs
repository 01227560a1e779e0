//! Checks where the secrets of a `Discovery` are sent.

use raftgate_model::spec::{FieldError, Registry, RegistryServers, Secret, parse_discovery};
use serde_json::Value;

use crate::at;

/// Refuses to keep a secret of the `stored` spec if `written` would send it to another server.
pub(crate) fn check_kept_secrets(
    written: &Registry,
    stored: Option<Value>,
) -> Result<(), Vec<FieldError>> {
    let changed = stored.and_then(|document| match parse_discovery(&document) {
        Ok(stored) => changed_destination(&stored.spec.registry, written),
        Err(_) => Some("type"),
    });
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
        (Registry::Eureka(old), Registry::Eureka(new)) if old.path != new.path => {
            return Some("addresses");
        }
        _ => {
            let new = written.servers()?;
            let Some(old) = stored.servers() else {
                return Some("addresses");
            };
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
    unencrypted(registry.secrets().next()?.0, registry.servers()?)
}

fn unencrypted(field: &str, servers: &RegistryServers) -> Option<String> {
    let server = servers.addresses.iter().find(|it| !it.is_private())?;
    Some(format!(
        "/{field} is sent to {server} unencrypted; use https if the network is not trusted"
    ))
}
