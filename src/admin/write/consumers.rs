//! `Consumer` resources of a write, with their secrets hashed.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::content::at;
use super::sealing::{AdmittedResource, Sealer};
use crate::model::ResourceKey;
use crate::model::spec::{FieldError, HashedSecret, parse_consumer};

/// How slow the hash of a password is: 2 to the power of this many rounds, some 70 ms.
const PASSWORD_COST: u32 = 10;

/// Lists of secrets.
const CREDENTIAL_LISTS: [&str; 2] = ["apiKeys", "passwords"];

/// Characters of a digest that is shown.
const DIGEST_CHARS: usize = 16;

impl Sealer {
    /// Checks a `Consumer` and hashes its keys and passwords. A secret that is already stored stays as it is: a write that changes nothing makes no
    /// revision.
    pub(super) fn consumer(
        &self,
        key: &ResourceKey,
        document: &Value,
    ) -> Result<AdmittedResource, Vec<FieldError>> {
        let parsed = parse_consumer(document)?;
        let stored = self
            .stored_document(key)
            .and_then(|document| parse_consumer(&document).ok())
            .map(|parsed| parsed.spec);
        let present = self.stored_document(key);
        let mut hashed = document.clone();
        // Credentials that are made in the cluster need not stand in the file that has the rest.
        for list in CREDENTIAL_LISTS {
            if let Some(kept) = present
                .as_ref()
                .and_then(|present| present.get(list))
                .filter(|_| document.get(list).is_none())
            {
                hashed[list] = kept.clone();
            }
        }
        let mut errors = Vec::new();
        let mut had_plain_secret = false;
        for (index, entry) in parsed.spec.api_keys.iter().enumerate() {
            let of_name = stored
                .iter()
                .flat_map(|stored| &stored.api_keys)
                .find(|stored| stored.name == entry.name);
            had_plain_secret |= matches!(entry.key, HashedSecret::Plain(_));
            let made = admitted(&entry.key, of_name.map(|stored| &stored.key), |plain, _| {
                Ok(sha256(plain.as_bytes()))
            });
            match made {
                Ok(secret) => hashed["apiKeys"][index]["key"] = secret,
                Err(message) => errors.push(at(format!("/apiKeys/{index}/key"), message)),
            }
        }
        for (index, entry) in parsed.spec.passwords.iter().enumerate() {
            let of_name = stored
                .iter()
                .flat_map(|stored| &stored.passwords)
                .find(|stored| stored.username == entry.username);
            had_plain_secret |= matches!(entry.password, HashedSecret::Plain(_));
            match admitted(
                &entry.password,
                of_name.map(|stored| &stored.password),
                hash_password,
            ) {
                Ok(secret) => {
                    hashed["passwords"][index] =
                        json!({"username": entry.username, "password": secret})
                }
                Err(message) => errors.push(at(format!("/passwords/{index}/password"), message)),
            }
        }
        let mut warnings = parsed.warnings;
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
        match errors.is_empty() {
            true => Ok(AdmittedResource {
                document: hashed,
                warnings,
                had_plain_secret,
            }),
            false => Err(errors),
        }
    }
}

/// The names in a list that `next` lacks.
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

/// A secret as it is stored from now on; `hash` makes it of the plain one and the hash that is stored.
fn admitted(
    secret: &HashedSecret,
    stored: Option<&HashedSecret>,
    hash: impl Fn(&str, Option<&str>) -> Result<String, String>,
) -> Result<Value, String> {
    let made = match secret {
        HashedSecret::Plain(plain) => hash(plain, stored.and_then(HashedSecret::hash))?,
        HashedSecret::Given(hash) => hash.clone(),
        HashedSecret::Kept { digest } => match stored {
            Some(HashedSecret::Hashed {
                hash,
                digest: present,
            }) if present == digest => hash.clone(),
            _ => {
                let message = "it is not the digest of what is stored under this name: send the secret as text; `raftgate rollback` brings a deleted consumer back";
                return Err(message.to_owned());
            }
        },
        HashedSecret::Hashed { .. } => {
            return Err(
                "the stored form of a secret is not taken: send it as text, or {\"secretDigest\"} alone, as a read shows it"
                    .to_owned(),
            );
        }
    };
    let mut digest = sha256(made.as_bytes());
    digest.truncate(DIGEST_CHARS);
    Ok(json!({"hash": made, "secretDigest": digest}))
}

fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn hash_password(plain: &str, stored: Option<&str>) -> Result<String, String> {
    if let Some(stored) = stored.filter(|stored| bcrypt::verify(plain, stored).unwrap_or(false)) {
        return Ok(stored.to_owned());
    }
    bcrypt::hash(plain, PASSWORD_COST)
        .map_err(|error| format!("the password cannot be hashed: {error}"))
}
