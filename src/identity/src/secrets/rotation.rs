//! Finds the stored secrets that need a key, and moves them to another.
//!
//! The secrets of resources are found by the declarations of their fields, so no kind is listed here.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use itertools::Itertools as _;
use raftgate_model::acme::SealedCopies;
use raftgate_model::schema::Protection;
use raftgate_model::schema::walk::sealed_secrets;
use raftgate_model::spec::{SealedSecret, canonical};
use raftgate_model::trial::{Running, TrialId};
use raftgate_model::upkeep::Rewrite;
use raftgate_model::{Kind, Operation, ResourceKey, Revision, State, Stored as _};
use serde_json::Value;

use super::keyring::DROPPED;
use super::{Keyring, OpenError, SealError, SecretLocation};

/// The text before a key's ID in a stored document.
const MARKER: &[u8] = br#""keyId":""#;

/// The maximum number of copies of a status document's secret.
const COPIES_MAX: usize = 3;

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

/// Adds `copy` to the copies of its secret, unless there is one with its key. Removes the others if that key
/// `is_sole`, which means that all members use it. Returns true if `copies` has changed.
pub fn update_copies(copies: &mut SealedCopies, copy: SealedSecret, is_sole: bool) -> bool {
    let before = copies.clone();
    if is_sole {
        copies.retain(|other| other.key_id == copy.key_id);
    }
    if copies.iter().all(|other| other.key_id != copy.key_id) {
        copies.insert(0, copy);
        copies.truncate(COPIES_MAX);
    }
    *copies != before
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

/// Returns the holders of secrets that one of the keys `old` can decrypt, except for the history.
pub fn still_sealed_with(state: &State, old: &BTreeSet<String>, new: &str) -> Vec<Holder> {
    let new = [new.to_owned()];
    let lacking = unreadable(state, &new).into_iter();
    let holders = lacking.filter_map(|(holder, key)| old.contains(&key).then_some(holder));
    let mut stored = Vec::from_iter(holders.dedup());
    // A status document can have further copies next to the one with the new key.
    let old_ids = Vec::from_iter(old.iter().cloned());
    for (key, document) in state.status().under("") {
        if mentions(document, &old_ids).any(|is_old| is_old)
            && lacking_in_status(document, &new).is_none_or(|needed| !old.contains(&needed))
        {
            stored.push(Holder::Status(key.to_owned()));
        }
    }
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
    resealed_or(keyring, state, key, spec, |_, error| Err(error))
}

/// Returns the rewrites that move the history's secrets to the current key, until they exceed `bytes_max`.
///
/// A secret is dropped if it is damaged or its key `is_lost`, because a thief may still have that key. It is left
/// alone while the present state needs that key too, because `status` then asks the operator for the key.
///
/// # Errors
///
/// Fails if this node lacks a key that is not lost.
pub fn resealed_history(
    keyring: &Keyring,
    state: &State,
    is_lost: impl Fn(&str) -> bool,
    bytes_max: usize,
) -> Result<Vec<Rewrite>, ResealError> {
    let current = keyring.sealing_id().ok_or(SealError::NoKey)?;
    let settled = [current, DROPPED.to_owned()];
    // Equal specs must stay equal, or the history would show changes that never happened.
    let mut outdated = BTreeMap::<_, BTreeSet<Revision>>::new();
    for change in state.history().flat_map(|entry| &entry.changes) {
        for version in change.before.iter().chain(&change.after) {
            if !mentions(&version.spec, &settled).all(|is_settled| is_settled) {
                let revisions = outdated.entry((&change.key, &version.spec)).or_default();
                revisions.insert(version.revision);
            }
        }
    }
    let missing = unreadable(state, &Vec::from_iter(keyring.key_ids()));
    let awaited = BTreeSet::from_iter(missing.into_iter().map(|(_, key_id)| key_id));
    let substitute = |secret: &SealedSecret, error| match error {
        OpenError::UnknownKey { key_id } if awaited.contains(&key_id) => Ok(secret.clone()),
        OpenError::UnknownKey { ref key_id } if !is_lost(key_id) => Err(error),
        _ => Ok(SealedSecret {
            sealed: DROPPED.to_owned(),
            key_id: DROPPED.to_owned(),
            digest: secret.digest.clone(),
        }),
    };
    let mut rewrites = Vec::new();
    let mut byte_count = 0;
    for ((key, old), revisions) in outdated {
        let spec = resealed_or(keyring, state, key, old, substitute)?;
        if spec != old {
            byte_count += spec.len();
            rewrites.push(Rewrite {
                key: key.clone(),
                revisions: Vec::from_iter(revisions),
                spec,
            });
        }
        if byte_count > bytes_max {
            break;
        }
    }
    Ok(rewrites)
}

/// Works like [`resealed`], but lets `substitute` replace a secret that cannot be decrypted.
fn resealed_or(
    keyring: &Keyring,
    state: &State,
    key: &ResourceKey,
    spec: &Bytes,
    substitute: impl Fn(&SealedSecret, OpenError) -> Result<SealedSecret, OpenError>,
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
        let moved = match keyring.open(place, sealed) {
            Ok(plain) => keyring.seal(place, &String::from_utf8_lossy(&plain), Some(sealed))?,
            Err(error) => substitute(&own, error)
                .map_err(|error| ResealError::Open(found.pointer.clone(), error))?,
        };
        if let Some(value) = document.pointer_mut(&found.pointer) {
            *value = moved.document();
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
    fn the_history_keeps_a_secret_whose_key_may_return() {
        let [old, new] = [&[1], &[2]].map(|bytes| Keyring::of_bytes(bytes));
        let key = ResourceKey::new(Kind::Certificate, Name::new("a").unwrap());
        let place = SecretLocation {
            kind: key.kind,
            name: &key.name,
            field: "privateKey",
        };
        let sealed = old.seal(place, "secret", None).unwrap().document();
        let mut state = state_with(&key, &canonical(&json!({"privateKey": sealed})).unwrap());
        let rewrites = |state: &State, is_lost| resealed_history(&new, state, |_| is_lost, 0);
        assert_eq!(rewrites(&state, true).unwrap(), []);

        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: String::new(),
            body: CommandBody::Transaction(Transaction {
                operations: vec![Operation::Delete { key }],
                ..Transaction::default()
            }),
        });
        assert!(rewrites(&state, false).is_err());
        let dropped = parsed(&rewrites(&state, true).unwrap()[0].spec);
        let digest = &sealed["secretDigest"];
        assert_eq!(
            dropped["privateKey"],
            json!({"sealed": DROPPED, "keyId": DROPPED, "secretDigest": digest})
        );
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
