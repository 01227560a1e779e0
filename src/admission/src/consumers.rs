//! Validates the `Consumer` resources in a write and hashes their secrets.

use std::collections::{BTreeSet, HashMap};

use raftgate_model::schema::{Protection, walk};
use raftgate_model::spec::{FieldError, HashedSecret, expiries, parse_consumer};
use raftgate_model::{Kind, ResourceKey, State, revoked_keys};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::at;
use crate::issuer_keys::check_signing_keys;
use crate::sealing::Sealer;

/// The bcrypt cost, as the base-2 logarithm of the number of rounds. A hash takes about 70 ms.
const PASSWORD_COST: u32 = 10;

/// The fields of a consumer that contain secrets.
const CREDENTIAL_LISTS: [&str; 3] = ["apiKeys", "passwords", "signingKeys"];

/// The length of a displayed secret digest in characters.
const DIGEST_CHARS: usize = 16;

/// The hashes of all consumers' credentials, by their digests.
#[derive(Debug, Default)]
pub(crate) struct StoredHashes {
    keys: HashMap<String, String>,
    passwords: HashMap<String, String>,
}

impl StoredHashes {
    fn of(state: &State) -> StoredHashes {
        let entry = |secret: HashedSecret| match secret {
            HashedSecret::Hashed { hash, digest } => Some((digest, hash)),
            _ => None,
        };
        let consumers = state.resources_after(Kind::Consumer, None);
        let documents = consumers.filter_map(|stored| serde_json::from_slice(&stored.spec).ok());
        let mut hashes = StoredHashes::default();
        for parsed in documents.filter_map(|document| parse_consumer(&document).ok()) {
            let keys = parsed.spec.api_keys.into_iter();
            hashes.keys.extend(keys.filter_map(|it| entry(it.key)));
            let passwords = parsed.spec.passwords.into_iter();
            let passwords = passwords.filter_map(|it| entry(it.password));
            hashes.passwords.extend(passwords);
        }
        hashes
    }
}

impl Sealer {
    fn all_hashes(&self) -> &StoredHashes {
        self.hashes.get_or_init(|| StoredHashes::of(&self.state))
    }

    /// Validates a `Consumer` and hashes its keys and passwords. An unchanged secret keeps its
    /// stored hash, so that an identical write creates no revision. Returns the stored form
    /// and the warnings.
    pub(crate) fn consumer(
        &self,
        key: &ResourceKey,
        document: &Value,
    ) -> Result<(Value, Vec<String>), Vec<FieldError>> {
        let parsed = parse_consumer(document)?;
        let stored = self
            .stored_document(key)
            .and_then(|document| parse_consumer(&document).ok())
            .map(|parsed| parsed.spec);
        let present = self.stored_document(key);
        check_signing_keys(document, present.as_ref().unwrap_or(&Value::Null))?;
        let mut sealed = walk::secrets(key.kind, document);
        sealed.retain(|secret| secret.protection == Protection::Sealed);
        let mut hashed = self.seal_all(key, document, &sealed)?;
        // If the document omits a credential list, keep the stored list, so that credentials
        // created in the cluster do not have to appear in the configuration file.
        // A Kubernetes object states all of its credentials.
        for list in CREDENTIAL_LISTS
            .into_iter()
            .filter(|list| *list != "signingKeys" || document["managedBy"].is_null())
        {
            if let Some(kept) = present
                .as_ref()
                .and_then(|present| present.get(list))
                .filter(|_| document.get(list).is_none())
            {
                hashed[list] = kept.clone();
            }
        }
        let mut errors = Vec::new();
        for (index, entry) in parsed.spec.api_keys.iter().enumerate() {
            let same_name = stored
                .iter()
                .flat_map(|stored| &stored.api_keys)
                .find(|stored| stored.name == entry.name);
            let new_hash = admitted(
                &entry.key,
                same_name.map(|stored| &stored.key),
                |digest| self.all_hashes().keys.get(digest).cloned(),
                |plain, _| Ok(sha256(plain.as_bytes())),
            );
            match new_hash {
                Ok(secret) => hashed["apiKeys"][index]["key"] = secret,
                Err(message) => errors.push(at(format!("/apiKeys/{index}/key"), message)),
            }
        }
        for (index, entry) in parsed.spec.passwords.iter().enumerate() {
            let same_name = stored
                .iter()
                .flat_map(|stored| &stored.passwords)
                .find(|stored| stored.username == entry.username);
            match admitted(
                &entry.password,
                same_name.map(|stored| &stored.password),
                |digest| self.all_hashes().passwords.get(digest).cloned(),
                hash_password,
            ) {
                Ok(secret) => {
                    let stored = &mut hashed["passwords"][index];
                    stored
                        .as_object_mut()
                        .and_then(|fields| fields.remove("hash"));
                    stored["password"] = secret;
                }
                Err(message) => errors.push(at(format!("/passwords/{index}/password"), message)),
            }
        }
        let former = present.as_ref().unwrap_or(&Value::Null);
        for index in revoked_keys::revived(self.state.status(), former, &hashed) {
            let message = "this key was revoked, and cannot be used again; remove the entry, or give it a new key";
            errors.push(at(format!("/apiKeys/{index}/key"), message));
        }
        let mut warnings = parsed.warnings;
        let revoked = revoked_keys::revoked_in(self.state.status(), &hashed);
        warnings.extend(revoked.map(|index| {
            format!("/apiKeys/{index}/key: this key is rejected, because it was revoked; remove the entry")
        }));
        let known = present.as_ref().map(expiries).unwrap_or_default();
        let past = expiries(&hashed)
            .into_iter()
            .filter(|expiry| expiry.1 <= raftgate_base::clock::now() && !known.contains(expiry));
        warnings.extend(past.map(|(credential, _)| {
            format!("the {credential} is rejected, because its `expiresAt` has passed")
        }));
        let gone = |list: &str, name: &str| {
            present
                .as_ref()
                .map_or(Vec::new(), |present| missing(present, &hashed, list, name))
        };
        warnings.extend(
            gone("apiKeys", "name")
                .into_iter()
                .map(|name| format!("/apiKeys: the key {name:?} is removed")),
        );
        warnings.extend(
            gone("passwords", "username")
                .into_iter()
                .map(|name| format!("/passwords: the user {name:?} is removed")),
        );
        warnings.extend(
            gone("signingKeys", "issuer")
                .into_iter()
                .map(|name| format!("/signingKeys: the key {name:?} is removed")),
        );
        match errors.is_empty() {
            true => Ok((hashed, warnings)),
            false => Err(errors),
        }
    }
}

/// Returns the names in `list` that are in `present` but not in `next`.
fn missing(present: &Value, next: &Value, list: &str, name: &str) -> Vec<String> {
    let names = |document: &Value| {
        let entries = document
            .get(list)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        entries
            .filter_map(|entry| Some(entry.get(name)?.as_str()?.to_owned()))
            .collect::<BTreeSet<String>>()
    };
    names(present).difference(&names(next)).cloned().collect()
}

/// Returns the form in which a secret is stored. `hash` computes the hash from the plaintext and
/// the currently stored hash. `find` returns the hash for a digest that is stored under another
/// name, so that a consumer or its key can be renamed.
fn admitted(
    secret: &HashedSecret,
    stored: Option<&HashedSecret>,
    find: impl Fn(&str) -> Option<String>,
    hash: impl Fn(&str, Option<&str>) -> Result<String, String>,
) -> Result<Value, String> {
    let new_hash = match secret {
        HashedSecret::Plain(plain) => hash(plain, stored.and_then(HashedSecret::hash))?,
        HashedSecret::Given(hash) => hash.clone(),
        HashedSecret::Kept { digest } => match stored {
            Some(HashedSecret::Hashed {
                hash,
                digest: present,
            }) if present == digest => hash.clone(),
            _ => find(digest).ok_or(
                "does not match the digest of a stored secret: remove the entry if it was \
                 revoked, send the secret as text, or restore a deleted consumer with `raftgate rollback`",
            )?,
        },
        HashedSecret::Hashed { .. } => {
            return Err(
                "the stored form of a secret is not accepted: send it as text, or send only \
                 {\"secretDigest\"} as returned by a read"
                    .to_owned(),
            );
        }
    };
    let mut digest = sha256(new_hash.as_bytes());
    digest.truncate(DIGEST_CHARS);
    Ok(json!({"hash": new_hash, "secretDigest": digest}))
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn hash_password(plain: &str, stored: Option<&str>) -> Result<String, String> {
    if let Some(stored) = stored.filter(|stored| bcrypt::verify(plain, stored).unwrap_or(false)) {
        return Ok(stored.to_owned());
    }
    // On a slow machine, an unoptimised hash can use up the time of a test's write.
    let cost = if raftgate_base::testing::is_active() {
        PASSWORD_COST - 4
    } else {
        PASSWORD_COST
    };
    bcrypt::hash(plain, cost).map_err(|error| format!("cannot hash the password: {error}"))
}
