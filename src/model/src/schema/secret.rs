//! The forms of a secret in a document: as sent, as stored and as shown.
//!
//! A secret arrives in plain text and is sealed by the node that admits the write, so that the log,
//! snapshots and history never contain it. Reads return its digest instead. A client can send that
//! digest back to keep the stored secret.

use std::fmt;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::cursor::{Cursor, parse};
use super::report::{FieldError, Report};
use super::{Field, Type};

/// The maximum size of a plain-text secret. An 8,192-bit RSA key uses 6.5 KiB.
const SECRET_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of a sealed secret, with room for the nonce, the tag and base64 encoding.
const SEALED_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX;

/// The maximum length of a digest or a key id.
const LABEL_BYTES_MAX: usize = 128;

/// The type of a sealed secret, and of its digest alone.
static SEALED: LazyLock<Type> = LazyLock::new(|| {
    Type::object([
        Field::required("secretDigest", Type::text(LABEL_BYTES_MAX), "The digest."),
        Field::new("sealed", Type::text(SEALED_BYTES_MAX), "The ciphertext."),
        Field::new("keyId", Type::text(LABEL_BYTES_MAX), "The key's id."),
    ])
});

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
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

impl Secret {
    /// Parses the value of a sealed field, as found by [`secrets`](super::walk::secrets).
    pub fn parse(value: &Value) -> Result<Secret, Vec<FieldError>> {
        parse(&SEALED, &value.into(), secret).map(|parsed| parsed.spec)
    }
}

/// Parses a secret in any of its three forms. Error messages never quote the secret.
pub(crate) fn secret(cursor: &Cursor<'_>, report: &mut Report) -> Option<Secret> {
    if cursor.is_string() {
        let text = cursor.string_within(1..=SECRET_BYTES_MAX, report)?;
        return Some(Secret::Plain(Zeroizing::new(text.to_owned())));
    }
    cursor.refuse_indirection(report)?;
    let object = cursor.as_type(&SEALED).object(report)?;
    let digest = object.string("secretDigest", report).map(str::to_owned);
    if object.get("sealed").is_none() && object.get("keyId").is_none() {
        return digest.map(|digest| Secret::Kept { digest });
    }
    let sealed = object.string("sealed", report);
    let key_id = object.string("keyId", report);
    Some(Secret::Sealed(SealedSecret {
        sealed: sealed?.to_owned(),
        key_id: key_id?.to_owned(),
        digest: digest?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_secret_is_not_printed() {
        let text = format!("{:?}", Secret::Plain(Zeroizing::new("hunter2".to_owned())));
        assert!(!text.contains("hunter2"), "{text}");
    }
}
