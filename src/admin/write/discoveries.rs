//! Encrypts the secrets of the `Discovery` resources in a write.

use serde_json::Value;

use super::content::at;
use super::sealing::{AdmittedResource, Sealer};
use crate::model::ResourceKey;
use crate::model::spec::{
    DiscoverySpec, FieldError, Parsed, Registry, SealedSecret, Secret, parse_discovery,
};

impl Sealer {
    /// Encrypts the secrets of a `Discovery`. `parsed` is the parsed form of `document`.
    pub(super) fn discovery(
        &self,
        key: &ResourceKey,
        document: &Value,
        parsed: Parsed<DiscoverySpec>,
    ) -> Result<AdmittedResource, Vec<FieldError>> {
        let mut sealed = document.clone();
        let mut had_plain_secret = false;
        let stored = self
            .stored_document(key)
            .and_then(|document| parse_discovery(&document).ok())
            .map(|parsed| parsed.spec);
        for (field, secret) in parsed.spec.registry.secrets() {
            had_plain_secret |= matches!(secret, Secret::Plain(_));
            let changed = stored
                .as_ref()
                .and_then(|stored| changed_destination(&stored.registry, &parsed.spec.registry));
            if let (Secret::Kept { .. }, Some(changed)) = (secret, changed) {
                let message = format!(
                    "cannot keep the stored secret when `{changed}` changes, because the secret \
                     could be sent to a different server; provide the secret as text"
                );
                return Err(vec![at(format!("/{field}"), message)]);
            }
            let secret = self.secret(
                key,
                field,
                secret,
                stored
                    .as_ref()
                    .and_then(|stored| sealed_secret(stored, field)),
            );
            sealed[field] = secret.map_err(|error| vec![error])?.document();
        }
        Ok(AdmittedResource {
            document: sealed,
            warnings: warnings(&parsed.spec, parsed.warnings),
            had_plain_secret,
        })
    }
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

fn sealed_secret<'a>(spec: &'a DiscoverySpec, wanted: &str) -> Option<&'a SealedSecret> {
    spec.registry
        .secrets()
        .find_map(|(field, secret)| match secret {
            Secret::Sealed(sealed) if field == wanted => Some(sealed),
            _ => None,
        })
}

/// Adds a warning if a secret would be sent to another machine without TLS.
fn warnings(spec: &DiscoverySpec, mut warnings: Vec<String>) -> Vec<String> {
    let plain = spec
        .registry
        .servers()
        .into_iter()
        .flat_map(|servers| &servers.addresses)
        .find(|server| {
            let is_own_machine = server.host == "localhost"
                || server
                    .host
                    .parse()
                    .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
            !server.is_tls && !is_own_machine
        });
    if let (Some(server), Some((field, _))) = (plain, spec.registry.secrets().next()) {
        warnings.push(format!(
            "/{field} is sent to {server} unencrypted; use https if the network is not trusted"
        ));
    }
    warnings
}
