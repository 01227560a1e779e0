//! Seals the secrets in a write before it is proposed, or keeps a stored secret if the client sent
//! back its digest.
//!
//! A retained secret is looked up in the state against which the write is validated. If another
//! client changes the secret concurrently, the later write wins, as with any other field. A
//! certificate chain is checked against its private key here, while the plaintext key is available.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use raftgate_identity::secrets::{Keyring, SecretLocation};
use raftgate_model::schema::walk::{FoundSecret, sealed_secrets};
use raftgate_model::spec::{CertificateSpec, FieldError, SealedSecret, Secret, parse_certificate};
use raftgate_model::{Kind, ResourceKey, State};
use raftgate_table::{CertificateError, Chain};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::at;
use crate::consumers::StoredHashes;
use crate::under;

/// The certificate field that is sealed.
const PRIVATE_KEY: &str = "privateKey";

/// The number of stored certificates that are sampled to detect whether other nodes use a different
/// sealing key.
const OTHERS_MAX: usize = 16;

/// Seals the secrets in one write.
#[derive(Debug, Clone, Default)]
pub struct Sealer {
    pub(crate) keyring: Arc<Keyring>,
    /// The time that the write's scripts have taken so far.
    pub(crate) script_micros: Arc<AtomicU64>,
    /// The state in which retained secrets are looked up.
    pub(crate) state: State,
    /// The hashes of all consumers, which are indexed only if a write moves a credential.
    pub(crate) hashes: Arc<OnceLock<StoredHashes>>,
}

/// A validated certificate.
#[derive(Debug)]
pub struct ValidCertificate {
    /// The document, with its private key sealed.
    pub(crate) document: Value,
    /// The parsed certificate chain.
    pub chain: Chain,
    /// Whether the certificate is marked as default.
    pub is_default: bool,
    /// The id of the key that sealed the stored version, if this node lacks that key and uses its
    /// own key instead.
    pub foreign_key: Option<String>,
    /// For a new certificate, the id of a key that sealed other certificates and that this node
    /// lacks.
    pub key_of_others: Option<String>,
}

impl Sealer {
    /// Creates a sealer that uses this node's keys and looks up retained secrets in `state`.
    pub fn new(keyring: Arc<Keyring>, state: State) -> Sealer {
        Sealer {
            keyring,
            state,
            hashes: Arc::default(),
            script_micros: Arc::default(),
        }
    }

    /// Validates a certificate and seals its private key.
    pub(crate) fn certificate(
        &self,
        key: &ResourceKey,
        document: &Value,
    ) -> Result<ValidCertificate, Vec<FieldError>> {
        let spec = parse_certificate(document)?.spec;
        let chain = Chain::admit(&spec.certificate).map_err(field_errors)?;
        let stored = self.stored(key);
        let sealed = self
            .sealed(key, &spec, &chain, stored.as_ref())
            .map_err(|error| vec![error])?;
        let fields = document
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != PRIVATE_KEY);
        let mut fields: Map<String, Value> = fields
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        fields.insert(PRIVATE_KEY.to_owned(), sealed.document());
        let was_plain = matches!(spec.private_key, Secret::Plain(_));
        let is_foreign = |id: &String| was_plain && !self.keyring.key_ids().any(|own| own == *id);
        let is_new = stored.is_none();
        let foreign_key = stored.map(|(stored, _)| stored.key_id).filter(is_foreign);
        let key_of_others = if is_new && was_plain {
            self.keys_of_others().find(is_foreign)
        } else {
            None
        };
        let document = Value::Object(fields);
        Ok(ValidCertificate {
            document,
            chain,
            is_default: spec.is_default,
            foreign_key,
            key_of_others,
        })
    }

    /// Returns the sealing key ids of a sample of the stored certificates.
    fn keys_of_others(&self) -> impl Iterator<Item = String> {
        let some = self
            .state
            .resources_after(Kind::Certificate, None)
            .take(OTHERS_MAX);
        some.filter_map(|resource| self.stored(&resource.key))
            .map(|(stored, _)| stored.key_id)
    }

    /// Returns a copy of the valid `spec` in which all of its `found` secrets are encrypted.
    pub(crate) fn seal_all(
        &self,
        key: &ResourceKey,
        spec: &Value,
        found: &[FoundSecret],
    ) -> Result<Value, Vec<FieldError>> {
        let stored = self.stored_document(key).unwrap_or_default();
        let stored = sealed_secrets(key.kind, &stored);
        let mut sealed = spec.clone();
        for secret in found {
            let Some(value) = sealed.pointer_mut(&secret.pointer) else {
                continue;
            };
            let location = SecretLocation {
                kind: key.kind,
                name: &key.name,
                field: &secret.location,
            };
            let at_location = stored
                .iter()
                .filter(|(found, _)| found.location == secret.location);
            let stored: Vec<&SealedSecret> = at_location.map(|(_, sealed)| sealed).collect();
            let result = Secret::parse(value).and_then(|secret| {
                self.seal(location, &secret, &stored)
                    .map_err(|error| vec![error])
            });
            *value = result
                .map_err(|errors| under(&secret.pointer, errors))?
                .document();
        }
        Ok(sealed)
    }

    /// Returns the stored form of one secret. An unchanged secret keeps its form from `stored`, so
    /// that an identical write creates no revision.
    fn seal(
        &self,
        location: SecretLocation<'_>,
        secret: &Secret,
        stored: &[&SealedSecret],
    ) -> Result<SealedSecret, FieldError> {
        let with_digest = |digest: &str| stored.iter().copied().find(|it| it.digest == digest);
        match secret {
            Secret::Plain(plain) => {
                let same = stored
                    .iter()
                    .copied()
                    .find(|stored| self.keyring.is_same(location, plain, stored));
                let sealed = self.keyring.seal(location, plain, same);
                sealed.map_err(|error| at("", error.to_string()))
            }
            Secret::Kept { digest } => with_digest(digest).cloned().ok_or_else(|| {
                let message = "does not match the stored digest: read the resource again, or send \
                               the secret as text";
                at("/secretDigest", message)
            }),
            Secret::Sealed(_) => {
                let message = "an encrypted secret is not accepted: send it as text, or send only \
                               {\"secretDigest\"} as returned by a read";
                Err(at("", message))
            }
        }
    }

    /// Returns the stored spec of a resource.
    pub(crate) fn stored_document(&self, key: &ResourceKey) -> Option<Value> {
        serde_json::from_slice(&self.state.get(key)?.spec).ok()
    }

    fn sealed(
        &self,
        key: &ResourceKey,
        spec: &CertificateSpec,
        chain: &Chain,
        stored: Option<&(SealedSecret, String)>,
    ) -> Result<SealedSecret, FieldError> {
        let location = SecretLocation {
            kind: Kind::Certificate,
            name: &key.name,
            field: PRIVATE_KEY,
        };
        if let Some(flaw) = chain.flaw() {
            return Err(at("/certificate".to_owned(), flaw));
        }
        match &spec.private_key {
            Secret::Plain(pem) => {
                let pem = normalize_pem(pem);
                chain.with_key(pem.as_bytes()).map_err(field_error)?;
                let sealed = self
                    .keyring
                    .seal(location, &pem, stored.map(|(sealed, _)| sealed));
                sealed.map_err(|error| at(format!("/{PRIVATE_KEY}"), error.to_string()))
            }
            Secret::Kept { digest } => {
                let path = format!("/{PRIVATE_KEY}/secretDigest");
                let (sealed, certificate) = stored.ok_or_else(|| {
                    let message = format!(
                        "{key} does not exist, so there is no stored key to keep: send the key in \
                         PEM format"
                    );
                    at(path.clone(), message)
                })?;
                if sealed.digest != *digest {
                    let message = "does not match the stored digest: read the resource again, or \
                                   send the key in PEM format";
                    return Err(at(path, message));
                }
                // An unchanged chain has already been checked, so even a node without the sealing
                // key can keep the stored private key.
                if *certificate != spec.certificate {
                    let plain = self.keyring.open(location, sealed);
                    let plain = plain.map_err(|error| {
                        at(path, format!("cannot check the new certificate: {error}"))
                    })?;
                    chain.with_key(&plain).map_err(field_error)?;
                }
                Ok(sealed.clone())
            }
            Secret::Sealed(_) => {
                let message = "a sealed key is not accepted: send it in PEM format, or send only \
                               {\"secretDigest\"} as returned by a read";
                Err(at(format!("/{PRIVATE_KEY}"), message))
            }
        }
    }

    /// Returns the sealed private key and the chain of a stored certificate.
    fn stored(&self, key: &ResourceKey) -> Option<(SealedSecret, String)> {
        let document = self.stored_document(key)?;
        let spec = parse_certificate(&document).ok()?.spec;
        match spec.private_key {
            Secret::Sealed(sealed) => Some((sealed, spec.certificate)),
            Secret::Plain(_) | Secret::Kept { .. } => None,
        }
    }
}

/// Normalizes indentation and line endings, so that the same key always has the same digest.
fn normalize_pem(pem: &str) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(pem.len() + 1));
    for line in pem.lines().map(str::trim).filter(|line| !line.is_empty()) {
        text.push_str(line);
        text.push('\n');
    }
    text
}

fn field_error(error: CertificateError) -> FieldError {
    at(format!("/{}", error.field()), error.to_string())
}

fn field_errors(error: CertificateError) -> Vec<FieldError> {
    vec![field_error(error)]
}
