//! Turns Secrets into certificates, and ConfigMaps into bundles of CAs.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::objects::Reference;
use super::reader::{Checked, Fault, Reader};
use crate::model::spec::{Chain, Secret, check_bundle};
use crate::model::{Kind, Name, ResourceKey};
use crate::secrets::SecretLocation;
use crate::server::{Id, Object, ObjectKind};

/// The specs of certificates, with the version of their Secret. Checking a key takes milliseconds,
/// and encrypting it again would make a revision.
#[derive(Default)]
pub(super) struct Sealed {
    current: BTreeMap<Id, (String, Result<Value, String>)>,
    /// The entries of the previous pass that this pass has not needed yet.
    previous: BTreeMap<Id, (String, Result<Value, String>)>,
}

impl Sealed {
    pub(super) fn start_pass(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Plans the certificate in the Secret that `from` refers to.
    pub(super) fn certificate(
        &mut self,
        reader: &Reader<'_>,
        from: &Id,
        to: &Reference,
        reason: &'static str,
    ) -> Checked<Name> {
        let secret = reader.resolve(from, to, ObjectKind::Secret, reason, reason)?;
        let key = reader.key(Kind::Certificate, &secret.id, "")?;
        let version = &secret.metadata.resource_version;
        let (_, spec) = self.current.entry(secret.id.clone()).or_insert_with(|| {
            let known = self
                .previous
                .remove(&secret.id)
                .filter(|(known, _)| known == version);
            known.unwrap_or_else(|| (version.clone(), seal(reader, secret, &key)))
        });
        let spec = spec
            .as_ref()
            .map_err(|problem| Fault::new(reason, format!("{}: {problem}", secret.id)))?;
        reader.plan_valid(&key, spec)?;
        Ok(key.name)
    }
}

/// Returns the entries of a Secret that are text.
pub(super) fn entries(secret: &Object) -> BTreeMap<String, String> {
    let data: BTreeMap<String, String> = secret.spec();
    let decode = |(name, text)| Some((name, String::from_utf8(STANDARD.decode(text).ok()?).ok()?));
    data.into_iter().filter_map(decode).collect()
}

/// Returns the spec of the certificate in a Secret.
pub(super) fn seal(
    reader: &Reader<'_>,
    secret: &Object,
    key: &ResourceKey,
) -> Result<Value, String> {
    let mut entries = entries(secret);
    let mut file = |name: &str| {
        entries
            .remove(name)
            .ok_or_else(|| format!("{name} is missing, or is not text"))
    };
    let certificate = file("tls.crt")?;
    let private_key = file("tls.key")?;
    let chain = Chain::admit(&certificate).map_err(|error| format!("tls.crt: {error}"))?;
    chain
        .with_key(private_key.as_bytes())
        .map_err(|error| format!("tls.key: {error}"))?;
    let stored: Option<Value> = reader
        .state
        .get(key)
        .and_then(|it| serde_json::from_slice(&it.spec).ok());
    let stored_key = match stored.as_ref().map(|it| Secret::parse(&it["privateKey"])) {
        Some(Ok(Secret::Sealed(sealed))) => Some(sealed),
        _ => None,
    };
    let location = SecretLocation {
        kind: key.kind,
        name: &key.name,
        field: "privateKey",
    };
    match reader
        .settings
        .keyring
        .seal(location, &private_key, stored_key.as_ref())
    {
        Ok(sealed) => {
            let spec = json!({"certificate": certificate, "privateKey": sealed.document(), "managedBy": reader.owner(secret)});
            super::validated(key.kind, spec).map_err(|error| error.to_string())
        }
        // A leader that lacks the key must not remove a certificate that other nodes serve.
        Err(error) => stored
            .filter(|it| it["certificate"] == certificate)
            .ok_or_else(|| error.to_string()),
    }
}

/// Joins the valid CAs that `from` refers to. Also returns the first fault, whose reason is
/// `if_other_kind` if the target is no ConfigMap.
pub(super) fn authorities(
    reader: &Reader<'_>,
    from: &Id,
    references: &[Reference],
    if_other_kind: &'static str,
) -> (Option<String>, Checked) {
    const INVALID: &str = "InvalidCACertificateRef";
    let bundle = |to: &Reference| {
        let map = reader.resolve(from, to, ObjectKind::ConfigMap, if_other_kind, INVALID)?;
        let text = map
            .spec::<BTreeMap<String, String>>()
            .remove("ca.crt")
            .unwrap_or_default();
        check_bundle(&text)
            .map_err(|problem| Fault::new(INVALID, format!("{}: ca.crt {problem}", map.id)))?;
        Ok(text)
    };
    let bundles: Vec<Checked<String>> = references.iter().map(bundle).collect();
    let valid = bundles
        .iter()
        .flatten()
        .cloned()
        .reduce(|all, next| format!("{all}\n{next}"));
    (valid, bundles.into_iter().try_for_each(|it| it.map(drop)))
}
