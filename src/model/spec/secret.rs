//! The forms of a secret in a document: as sent, as stored and as shown.
//!
//! A secret arrives in plain text and is sealed by the node that admits the write, so that the log,
//! snapshots and history never contain it. Reads return its digest instead. A client can send that
//! digest back to keep the stored secret.

use std::fmt;

use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::model::Kind;

/// The value of a secret field.
#[derive(Clone, PartialEq, Eq)]
pub enum Secret {
    /// The plain-text secret sent by a client. It is never written to the Raft log.
    Plain(Zeroizing<String>),
    /// A request to keep the stored secret that has this digest.
    Kept {
        /// The digest that an earlier read returned.
        digest: String,
    },
    /// The encrypted, stored form.
    Sealed(SealedSecret),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Secret::Plain(_) => f.write_str("Plain(..)"),
            Secret::Kept { digest } => write!(f, "Kept({digest})"),
            Secret::Sealed(sealed) => write!(f, "Sealed({})", sealed.digest),
        }
    }
}

/// An encrypted secret. The `secrets` module defines the format of `sealed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedSecret {
    /// The ciphertext, in base64.
    pub sealed: String,
    /// The id of the key that decrypts the secret.
    pub key_id: String,
    /// A fingerprint that lets API clients distinguish secrets.
    pub digest: String,
}

impl SealedSecret {
    /// Returns the JSON form that is stored in documents.
    pub fn document(&self) -> Value {
        json!({"sealed": self.sealed, "keyId": self.key_id, "secretDigest": self.digest})
    }
}

/// Replaces each secret in a document of `kind` with its digest, or with a `null` digest if the
/// secret has no digest.
pub fn redact(kind: Kind, document: &mut Value) {
    if kind == Kind::Consumer {
        let lists = document
            .as_object_mut()
            .into_iter()
            .flat_map(Map::values_mut)
            .filter_map(Value::as_array_mut);
        return lists.flatten().for_each(|entry| redact_fields(kind, entry));
    }
    redact_fields(kind, document);
}

fn redact_fields(kind: Kind, document: &mut Value) {
    for field in kind.secret_fields() {
        if let Some(secret) = document.get_mut(field) {
            let digest = secret
                .get_mut("secretDigest")
                .map_or(Value::Null, Value::take);
            let shown = if digest.is_string() {
                digest
            } else {
                Value::Null
            };
            *secret = Value::Object(Map::from_iter([("secretDigest".to_owned(), shown)]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_digest_of_a_secret_field_is_shown() {
        for (stored, shown) in [
            (
                json!({"sealed": "AAAA", "keyId": "k", "secretDigest": "d", "later": 1}),
                json!({"secretDigest": "d"}),
            ),
            (json!("-----BEGIN"), json!({"secretDigest": null})),
            (
                json!({"secretDigest": {"inner": "x"}}),
                json!({"secretDigest": null}),
            ),
            (
                json!([{"secretDigest": "d"}]),
                json!({"secretDigest": null}),
            ),
        ] {
            let mut document = json!({"certificate": "c", "privateKey": stored});
            redact(Kind::Certificate, &mut document);
            assert_eq!(document, json!({"certificate": "c", "privateKey": shown}));
        }
        let mut consumer = json!({"groups": ["a"], "apiKeys": [{"name": "a", "key": {"hash": "h", "secretDigest": "d"}}]});
        redact(Kind::Consumer, &mut consumer);
        assert_eq!(
            consumer,
            json!({"groups": ["a"], "apiKeys": [{"name": "a", "key": {"secretDigest": "d"}}]})
        );
        let mut route = json!({"privateKey": 1});
        redact(Kind::Route, &mut route);
        assert_eq!(route, json!({"privateKey": 1}));
    }

    #[test]
    fn a_plain_secret_is_not_printed() {
        let text = format!("{:?}", Secret::Plain(Zeroizing::new("hunter2".to_owned())));
        assert!(!text.contains("hunter2"), "{text}");
    }
}
