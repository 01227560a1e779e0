//! Secrets of a write: sealed before anything is proposed, or kept where the client sent back what a read showed.
//!
//! What is kept is looked up by its digest in the State that the write is judged by; where others change the secret meanwhile, the later write
//! wins, as it does with every other field. A chain is checked against its key here, while the key is at hand.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use super::content::at;
use crate::admin::Shared;
use crate::admin::protocol::body::offload;
use crate::admin::protocol::call::Call;
use crate::admin::protocol::document::read_json;
use crate::admin::protocol::problem::{Problem, unreadable};
use crate::model::spec::{
    CertificateSpec, FieldError, SealedSecret, Secret, parse_certificate, parse_discovery,
};
use crate::model::{Kind, ResourceKey, State};
use crate::secrets::{Keyring, SecretLocation};
use crate::table::{CertificateError, Chain};

/// How long a call waits for the first key of a new cluster.
const KEY_PATIENCE: Duration = Duration::from_secs(3);

/// The field of a certificate that is sealed.
const PRIVATE_KEY: &str = "privateKey";

/// Certificates that are looked at to know whether other nodes seal with another key.
const OTHERS_MAX: usize = 16;

/// Seals the secrets of one write.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sealer {
    keyring: Arc<Keyring>,
    /// Holds what may be kept.
    state: State,
}

/// A resource with secrets that may be proposed.
#[derive(Debug)]
pub(super) struct AdmittedResource {
    /// Its document, with secrets encrypted or hashed.
    pub(super) document: Value,
    pub(super) warnings: Vec<String>,
    /// Whether a secret came in plain text.
    pub(super) had_plain_secret: bool,
}

/// What a call does with secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SecretUse {
    /// It brings none.
    Nothing,
    /// They are hashed.
    Hashes,
    /// They are encrypted, which needs a key.
    Seals,
}

impl SecretUse {
    /// Of a write of one resource, whose spec is `body`.
    pub(crate) async fn of_body(kind: Kind, body: &Bytes) -> Result<SecretUse, Problem> {
        if kind != Kind::Discovery {
            return Ok(SecretUse::of(kind, &Value::Null));
        }
        let body = body.clone();
        offload(body.len(), move || {
            Ok(SecretUse::of(kind, &read_json(&body)?))
        })
        .await
    }

    /// `spec` matters for a `Discovery` alone: one without credentials must not wait for a key that the cluster may never have.
    fn of(kind: Kind, spec: &Value) -> SecretUse {
        let has_secret = || {
            parse_discovery(spec)
                .is_ok_and(|parsed| parsed.spec.registry.secrets().next().is_some())
        };
        match kind {
            Kind::Certificate => SecretUse::Seals,
            Kind::Discovery if has_secret() => SecretUse::Seals,
            Kind::Consumer => SecretUse::Hashes,
            Kind::Discovery
            | Kind::Route
            | Kind::GrpcRoute
            | Kind::Service
            | Kind::Policy
            | Kind::Unknown(_) => SecretUse::Nothing,
        }
    }
}

/// A certificate that may be proposed.
#[derive(Debug)]
pub(crate) struct Admitted {
    /// Its document, sealed.
    pub(crate) document: Value,
    /// What its chain says.
    pub(crate) chain: Chain,
    /// Whether it is marked as default.
    pub(crate) is_default: bool,
    /// Whether the key came in plain text.
    pub(crate) was_plain: bool,
    /// The key that sealed what is stored, where this node does not have it and seals with its own.
    pub(crate) foreign_key: Option<String>,
    /// The key that sealed others, where there was none under this name, and this node does not have that key.
    pub(crate) key_of_others: Option<String>,
}

impl Sealer {
    /// A sealer with this node's keys that keeps what stands in `state`.
    pub(crate) fn new(keyring: Arc<Keyring>, state: State) -> Sealer {
        Sealer { keyring, state }
    }

    /// The sealer for a call. Where the call writes resources with secrets, what is kept is judged by a linearizable read.
    pub(crate) async fn of_call(
        shared: &Shared,
        call: &Call,
        secrets: SecretUse,
    ) -> Result<Sealer, Problem> {
        if secrets == SecretUse::Nothing {
            return Ok(Sealer::default());
        }
        let state = shared
            .admin
            .cluster
            .read(call.deadline)
            .await
            .map_err(|error| unreadable(&error))?;
        let keyring = shared.admin.live.keyring();
        // The members of a new cluster agree on a key a moment after it can be written to.
        if secrets == SecretUse::Seals {
            let deadline = call.deadline.min(Instant::now() + KEY_PATIENCE);
            let mut added = keyring.added();
            let _ = timeout_at(deadline, added.wait_for(|()| keyring.can_seal())).await;
        }
        Ok(Sealer::new(keyring, state))
    }

    /// Checks and seals a certificate.
    pub(crate) fn certificate(
        &self,
        key: &ResourceKey,
        document: &Value,
    ) -> Result<Admitted, Vec<FieldError>> {
        let spec = parse_certificate(document)?.spec;
        let chain = Chain::admit(&spec.certificate).map_err(at_fault)?;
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
        Ok(Admitted {
            document,
            chain,
            is_default: spec.is_default,
            was_plain,
            foreign_key,
            key_of_others,
        })
    }

    /// What sealed some of the certificates that are stored.
    fn keys_of_others(&self) -> impl Iterator<Item = String> {
        let some = self
            .state
            .resources_after(Kind::Certificate, None)
            .take(OTHERS_MAX);
        some.filter_map(|resource| self.stored(&resource.key))
            .map(|(stored, _)| stored.key_id)
    }

    /// A secret that is checked against nothing else, as it is stored from now on.
    pub(super) fn secret(
        &self,
        key: &ResourceKey,
        field: &str,
        secret: &Secret,
        stored: Option<&SealedSecret>,
    ) -> Result<SealedSecret, FieldError> {
        let place = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field,
        };
        match secret {
            Secret::Plain(plain) => {
                self.keyring.seal(place, plain, stored).map_err(|error| at(format!("/{field}"), error.to_string()))
            }
            Secret::Kept { digest } => stored.filter(|stored| stored.digest == *digest).cloned().ok_or_else(|| {
                let message = "it is not the digest of what is stored: read the resource again, or send the secret as text";
                at(format!("/{field}/secretDigest"), message)
            }),
            Secret::Sealed(_) => {
                let message =
                    "an encrypted secret is not taken: send it as text, or {\"secretDigest\"} alone, as a read shows it";
                Err(at(format!("/{field}"), message))
            }
        }
    }

    /// The spec that is stored under this key.
    pub(super) fn stored_document(&self, key: &ResourceKey) -> Option<Value> {
        serde_json::from_slice(&self.state.get(key)?.spec).ok()
    }

    fn sealed(
        &self,
        key: &ResourceKey,
        spec: &CertificateSpec,
        chain: &Chain,
        stored: Option<&(SealedSecret, String)>,
    ) -> Result<SealedSecret, FieldError> {
        let place = SecretLocation {
            kind: Kind::Certificate,
            name: &key.name,
            field: PRIVATE_KEY,
        };
        match &spec.private_key {
            Secret::Plain(pem) => {
                let pem = one_spelling(pem);
                chain.with_key(pem.as_bytes()).map_err(fault)?;
                let sealed = self
                    .keyring
                    .seal(place, &pem, stored.map(|(sealed, _)| sealed));
                sealed.map_err(|error| at(format!("/{PRIVATE_KEY}"), error.to_string()))
            }
            Secret::Kept { digest } => {
                let path = format!("/{PRIVATE_KEY}/secretDigest");
                let (sealed, certificate) = stored.ok_or_else(|| {
                    let message = format!("{key} does not exist, and a digest only keeps what is stored: send the key in PEM");
                    at(path.clone(), message)
                })?;
                if sealed.digest != *digest {
                    let message = "it is not the digest of what is stored: read the resource again, or send the key in PEM";
                    return Err(at(path, message));
                }
                // A chain that stays has been checked, and a node without keys can keep it.
                if *certificate != spec.certificate {
                    let plain = self.keyring.open(place, sealed);
                    let plain = plain.map_err(|error| {
                        at(
                            path,
                            format!("the new certificate cannot be checked: {error}"),
                        )
                    })?;
                    chain.with_key(&plain).map_err(fault)?;
                }
                Ok(sealed.clone())
            }
            Secret::Sealed(_) => {
                let message = "a sealed key is not taken: send it in PEM, or {\"secretDigest\"} alone, as a read shows it";
                Err(at(format!("/{PRIVATE_KEY}"), message))
            }
        }
    }

    /// The key that is stored, and its chain.
    fn stored(&self, key: &ResourceKey) -> Option<(SealedSecret, String)> {
        let document = self.stored_document(key)?;
        let spec = parse_certificate(&document).ok()?.spec;
        match spec.private_key {
            Secret::Sealed(sealed) => Some((sealed, spec.certificate)),
            Secret::Plain(_) | Secret::Kept { .. } => None,
        }
    }
}

/// What a request body of `{"operations": [{"kind", "spec"}]}` does with secrets.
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

/// The same key has one digest however a file of it is indented, and however its lines end.
fn one_spelling(pem: &str) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(pem.len() + 1));
    for line in pem.lines().map(str::trim).filter(|line| !line.is_empty()) {
        text.push_str(line);
        text.push('\n');
    }
    text
}

fn fault(error: CertificateError) -> FieldError {
    at(format!("/{}", error.field()), error.to_string())
}

fn at_fault(error: CertificateError) -> Vec<FieldError> {
    vec![fault(error)]
}
