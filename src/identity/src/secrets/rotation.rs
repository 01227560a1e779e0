//! Finds the stored secrets that need a key, and moves them to another.
//!
//! The secrets of resources are found by the declarations of their fields, so no kind is listed here.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::acme::SealedCopies;
use raftgate_model::schema::Protection;
use raftgate_model::schema::walk::sealed_secrets;
use raftgate_model::spec::canonical;
use raftgate_model::trial::{Running, TrialId};
use raftgate_model::{Kind, Operation, ResourceKey, State, Stored as _};
use serde_json::Value;

use super::{Keyring, OpenError, SealError, SecretLocation};

/// The text before a key's ID in a stored document.
const MARKER: &[u8] = br#""keyId":""#;

/// A stored document with a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// A resource.
    Resource(ResourceKey),
    /// The change of a running trial.
    Trial(TrialId),
    /// The status document with this key, such as an automatic certificate.
    Status(String),
    /// A resource in a large upload that has not been activated yet.
    Upload(ResourceKey),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Resource(key) => key.fmt(f),
            Holder::Trial(id) => write!(f, "trial {id}"),
            Holder::Upload(key) => write!(f, "{key} in an unfinished upload"),
            Holder::Status(key) => write!(f, "the cluster's record {key}"),
        }
    }
}

/// The reason why a secret cannot move to the current key.
#[derive(Debug, thiserror::Error)]
pub enum ResealError {
    /// The secret at this JSON pointer cannot be decrypted.
    #[error("{0}: {1}")]
    Open(String, OpenError),
    /// It cannot be encrypted.
    #[error(transparent)]
    Seal(#[from] SealError),
}

/// Returns, for each key that a document seems to name, whether it is among `keys`. This needs no parsing.
fn mentions(document: &[u8], keys: &[String]) -> impl Iterator<Item = bool> {
    memchr::memmem::find_iter(document, MARKER).map(move |index| {
        keys.iter()
            .any(|id| document[index + MARKER.len()..].starts_with(id.as_bytes()))
    })
}

fn parsed(document: &[u8]) -> Value {
    serde_json::from_slice(document).unwrap_or_default()
}

fn lacking_in_spec(kind: Kind, spec: &[u8], keys: &[String]) -> Vec<String> {
    if mentions(spec, keys).all(|is_known| is_known) {
        return Vec::new();
    }
    let ids = sealed_secrets(kind, &parsed(spec))
        .into_iter()
        .map(|(_, sealed)| sealed.key_id);
    ids.filter(|id| !keys.contains(id)).collect()
}

/// Returns the key that a status document needs, unless one of `keys` opens a copy of its secret.
pub fn lacking_in_status(document: &[u8], keys: &[String]) -> Option<String> {
    mentions(document, keys)
        .max()
        .filter(|has_known| !has_known)?;
    let Value::Object(fields) = parsed(document) else {
        return None;
    };
    let copies = fields
        .into_values()
        .flat_map(serde_json::from_value::<SealedCopies>);
    Some(copies.flatten().next()?.key_id)
}

/// Returns the secrets that the keys with these IDs cannot decrypt, each with the key that it needs.
pub fn unreadable(state: &State, keys: &[String]) -> Vec<(Holder, String)> {
    let mut found = Vec::new();
    let kinds = Kind::ALL
        .into_iter()
        .filter(|kind| kind.info().has_secrets(Protection::Sealed));
    for resource in kinds.flat_map(|kind| state.resources_after(kind, None)) {
        let ids = lacking_in_spec(resource.key.kind, &resource.spec, keys);
        found.extend(
            ids.into_iter()
                .map(|id| (Holder::Resource(resource.key.clone()), id)),
        );
    }
    for (_, trial) in Running::all(state.status()) {
        for operation in state.trial_operations(&trial.record).into_iter().flatten() {
            let ids = operation
                .spec()
                .into_iter()
                .flat_map(|spec| lacking_in_spec(operation.key().kind, spec, keys));
            found.extend(ids.map(|id| (Holder::Trial(trial.record.id), id)));
        }
    }
    for (key, document) in state.status().under("") {
        found.extend(
            lacking_in_status(document, keys).map(|id| (Holder::Status(key.to_owned()), id)),
        );
    }
    found.dedup();
    found
}

/// Returns the holders of secrets that need one of the keys `old`, because they lack the key `new`.
pub fn still_sealed_with(state: &State, old: &BTreeSet<String>, new: &str) -> Vec<Holder> {
    let new = [new.to_owned()];
    let lacking = unreadable(state, &new).into_iter();
    let holders = lacking.filter_map(|(holder, key)| old.contains(&key).then_some(holder));
    let stored = Vec::from_iter(holders.dedup());
    if !stored.is_empty() {
        return stored;
    }
    // No trial has such a secret, so the rest is in uploads that began before the new key existed.
    let needs_old_key = |operation: &&Operation| {
        let specs = operation.spec().into_iter();
        let mut keys = specs.flat_map(|spec| lacking_in_spec(operation.key().kind, spec, &new));
        keys.any(|key| old.contains(&key))
    };
    let staged = state.staged_operations().filter(needs_old_key);
    staged
        .map(|operation| Holder::Upload(operation.key().clone()))
        .collect()
}

/// Returns `spec` with each secret sealed with the current key, and with its former digest. A secret that
/// the resource still has in `state` is taken from there, so an old version needs no old key for it.
///
/// # Errors
///
/// Fails if this node lacks a key.
pub fn resealed(
    keyring: &Keyring,
    state: &State,
    key: &ResourceKey,
    spec: &Bytes,
) -> Result<Bytes, ResealError> {
    if mentions(spec, &[]).next().is_none() {
        return Ok(spec.clone());
    }
    let present = state
        .get(key)
        .map(|resource| sealed_secrets(key.kind, &parsed(&resource.spec)));
    let mut document = parsed(spec);
    for (found, own) in sealed_secrets(key.kind, &document) {
        let same = present.iter().flatten().filter(|(other, sealed)| {
            other.location == found.location && sealed.digest == own.digest
        });
        let sealed = same
            .max_by_key(|(other, _)| other.pointer == found.pointer)
            .map_or(&own, |(_, sealed)| sealed);
        let place = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field: &found.location,
        };
        let plain = keyring
            .open(place, sealed)
            .map_err(|error| ResealError::Open(found.pointer.clone(), error))?;
        if let Some(value) = document.pointer_mut(&found.pointer) {
            *value = keyring
                .seal(place, &String::from_utf8_lossy(&plain), Some(sealed))?
                .document();
        }
    }
    Ok(canonical(&document).map_err(|_| SealError::Cryptography)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use raftgate_model::schema::Type;
    use raftgate_model::{Chunk, Command, CommandBody, Name, Timestamp, Transaction, UploadId};

    /// Returns a document for each declared secret, which `seal` builds from its location.
    fn documents(ty: &Type, path: &str, seal: &dyn Fn(&str) -> Value) -> Vec<Value> {
        match ty {
            Type::Secret(Protection::Sealed) => vec![seal(&path[1..])],
            Type::List(inner, _) => documents(inner, path, seal)
                .into_iter()
                .map(|value| json!([value]))
                .collect(),
            Type::Map(inner, _) => documents(inner, path, seal)
                .into_iter()
                .map(|value| json!({"any": value}))
                .collect(),
            _ => ty
                .fields()
                .flat_map(|field| {
                    let inner = documents(&field.ty, &format!("{path}/{}", field.name), seal);
                    inner.into_iter().map(|value| json!({field.name: value}))
                })
                .collect(),
        }
    }

    fn state_with(key: &ResourceKey, spec: &Bytes) -> State {
        let operations = vec![Operation::Put {
            key: key.clone(),
            spec: spec.clone(),
        }];
        let body = CommandBody::Transaction(Transaction {
            operations,
            ..Transaction::default()
        });
        State::default()
            .preview(&Command {
                proposed_at: Timestamp(1),
                actor: String::new(),
                body,
            })
            .1
    }

    #[test]
    fn an_unfinished_upload_with_the_old_key_delays_a_rotation() {
        let [old, new] = [&[1], &[2]].map(|bytes| Keyring::of_bytes(bytes));
        let key = ResourceKey::new(Kind::Certificate, Name::new("a").unwrap());
        let place = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field: "privateKey",
        };
        let retired = BTreeSet::from_iter(old.sealing_id());
        for (keyring, expected) in [
            (&old, vec![Holder::Upload(key.clone())]),
            (&new, Vec::new()),
        ] {
            let sealed = keyring.seal(place, "secret", None).unwrap().document();
            let spec = canonical(&json!({"privateKey": sealed})).unwrap();
            let chunk = Chunk {
                upload: UploadId([7; 16]),
                sequence: 0,
                operations: vec![Operation::Put {
                    key: key.clone(),
                    spec,
                }],
            };
            let mut state = State::default();
            state.apply(&Command {
                proposed_at: Timestamp(1),
                actor: String::new(),
                body: CommandBody::Stage(chunk),
            });
            assert_eq!(
                still_sealed_with(&state, &retired, &new.sealing_id().unwrap()),
                expected
            );
        }
    }

    #[test]
    fn every_declared_secret_moves_to_a_new_key_and_keeps_its_digest() {
        let [old, both, new] = [&[1][..], &[2, 1], &[2]].map(Keyring::of_bytes);
        let name = &Name::new("any").unwrap();
        let mut count = 0;
        for kind in Kind::ALL {
            let key = ResourceKey::new(kind, name.clone());
            let seal = |field: &str| {
                old.seal(SecretLocation { kind, name, field }, "secret", None)
                    .unwrap()
                    .document()
            };
            for document in documents(kind.info().spec(), "", &seal) {
                let spec = canonical(&document).unwrap();
                let before = state_with(&key, &spec);
                assert_eq!(
                    unreadable(&before, &new.file_ids()),
                    [(Holder::Resource(key.clone()), old.sealing_id().unwrap())],
                    "{document}"
                );
                assert!(resealed(&new, &before, &key, &spec).is_err());

                let moved = resealed(&both, &before, &key, &spec).unwrap();
                let after = state_with(&key, &moved);
                assert_eq!(unreadable(&after, &new.file_ids()), []);
                assert_eq!(resealed(&new, &after, &key, &spec).unwrap(), moved);
                let (found, sealed) = sealed_secrets(kind, &parsed(&moved)).remove(0);
                assert_eq!(sealed.digest, sealed_secrets(kind, &document)[0].1.digest);
                assert!(new.is_same(
                    SecretLocation {
                        kind,
                        name,
                        field: &found.location
                    },
                    "secret",
                    &sealed
                ));
                count += 1;
            }
        }
        assert!(count >= 8, "{count}");
    }
}
