//! The secret that a token issuer shares with the gateway, for `HS256` (RFC 7518 §3.2).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use zeroize::Zeroizing;

use crate::schema::secret::Secret;

/// The minimum length of a key. A shorter one could be guessed offline from a single token.
const KEY_BYTES_MIN: usize = 32;

/// A token issuer's `secret`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedSecret {
    /// The secret. In a compiled table it is plain, unless the node cannot decrypt it.
    pub secret: Secret,
    /// Whether the key is the secret's decoded base64 instead of its text.
    pub is_base64: bool,
}

impl SharedSecret {
    /// Returns the HMAC key, or `None` if the secret is not plain or cannot be decoded.
    pub fn key(&self) -> Option<Zeroizing<Vec<u8>>> {
        match &self.secret {
            Secret::Plain(text) if self.is_base64 => decoded(text),
            Secret::Plain(text) => Some(Zeroizing::new(text.as_bytes().to_vec())),
            Secret::Kept { .. } | Secret::Sealed(_) => None,
        }
    }

    /// Checks that a plain secret is fit to be a key. The error never quotes the secret.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Secret::Plain(text) = &self.secret else {
            return Ok(());
        };
        // Anyone who knows a public key could use it to sign tokens (RFC 8725 §2.1).
        if is_key_file(text.as_bytes()) || decoded(text).is_some_and(|bytes| is_key_file(&bytes)) {
            return Err(
                "is a key file or a certificate, not a shared secret: put public keys in `keys`, \
                 or use `jwksUrl`"
                    .to_owned(),
            );
        }
        let key = self.key();
        let key = key.ok_or("is not base64: correct it, or remove `secretEncoding`")?;
        if key.len() < KEY_BYTES_MIN {
            return Err(format!(
                "has only {} bytes and could be guessed from one token: use {KEY_BYTES_MIN} or \
                 more random bytes, such as the output of `openssl rand -hex 32`",
                key.len()
            ));
        }
        Ok(())
    }
}

/// Decodes base64 in either alphabet, with or without padding and line breaks.
fn decoded(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let digits = text.bytes().filter_map(|byte| match byte {
        b'+' => Some(b'-'),
        b'/' => Some(b'_'),
        b'=' | b' ' | b'\r' | b'\n' => None,
        other => Some(other),
    });
    let digits = Zeroizing::new(digits.collect::<Vec<u8>>());
    URL_SAFE_NO_PAD.decode(&*digits).ok().map(Zeroizing::new)
}

/// Returns true for PEM, JWK, OpenSSH and DER forms of a key or a certificate.
fn is_key_file(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let is_jwk = serde_json::from_str::<Value>(&text)
        .is_ok_and(|json| json.get("kty").or(json.get("keys")).is_some());
    let ssh_types = ["ssh-rsa ", "ssh-ed25519 ", "ecdsa-sha2-"];
    text.contains("-----BEGIN ")
        || is_jwk
        || ssh_types
            .iter()
            .any(|name| text.trim_start().starts_with(name))
        || SubjectPublicKeyInfo::from_der(bytes).is_ok()
        || X509Certificate::from_der(bytes).is_ok()
        || is_pkcs1(bytes)
}

/// Returns true for an `RSAPublicKey` (RFC 8017 A.1.1): a sequence that starts with a long integer.
fn is_pkcs1(bytes: &[u8]) -> bool {
    match bytes {
        [0x30, 0x82, high, low, body @ ..] => {
            body.len() == usize::from(u16::from_be_bytes([*high, *low]))
                && body.starts_with(&[0x02, 0x82])
        }
        _ => false,
    }
}
