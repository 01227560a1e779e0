//! The spec of a `Consumer`: a caller and the credentials that identify it.

use crate::spec::SigningKey;
use std::fmt;

use zeroize::Zeroizing;

/// A caller and its credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerSpec {
    /// Whether the consumer's credentials are accepted.
    pub enabled: bool,
    /// The consumer's groups, which are checked by a policy's `access` section.
    pub groups: Box<[Box<str>]>,
    /// The consumer's API keys.
    pub api_keys: Box<[ApiKey]>,
    /// The consumer's usernames and passwords.
    pub passwords: Box<[Password]>,
    /// The names that identify the consumer's client certificates.
    pub certificates: Box<[CertificateName]>,
    /// The consumer's accounts at token issuers.
    pub subjects: Box<[TokenSubject]>,
    /// The keys with which the consumer signs its own tokens.
    pub signing_keys: Box<[SigningKey]>,
}

/// The identity that a token was issued for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenSubject {
    /// The `iss` claim.
    pub issuer: Box<str>,
    /// The `sub` claim.
    pub subject: Box<str>,
}

/// Returns true if `text` is a valid group name. Groups are sent in a header as a comma-separated
/// list.
pub(crate) fn is_group(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// Returns true if `text` is valid as a group in a token, where it may have inner spaces.
pub fn is_claimed_group(text: &str) -> bool {
    text.split(' ').all(is_group)
}

/// An API key, with a name that identifies it in logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// The key's name, unique within the consumer.
    pub name: Box<str>,
    /// The key, stored as a hexadecimal SHA-256. A fast hash is enough because keys are random and
    /// cannot be guessed.
    pub key: HashedSecret,
}

/// A username and its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Password {
    /// The username, unique within the consumer.
    pub username: Box<str>,
    /// The password, stored as a bcrypt hash.
    pub password: HashedSecret,
}

/// An attribute that identifies a client certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CertificateName {
    /// A URI in the certificate's `subjectAltName`.
    Uri(Box<str>),
    /// A DNS name in the certificate's `subjectAltName`.
    Dns(Box<str>),
    /// The certificate's subject, in RFC 4514 format.
    Subject(Box<str>),
    /// The SHA-256 of the whole certificate in hexadecimal.
    Sha256(Box<str>),
}

/// A secret that only needs to be verified, so only its hash is stored.
#[derive(Clone, PartialEq, Eq)]
pub enum HashedSecret {
    /// The plain-text secret sent by a client. It is never written to the Raft log.
    Plain(Zeroizing<String>),
    /// A hash that the client computed.
    Given(String),
    /// A request to keep the stored secret that has this digest.
    Kept {
        /// The digest that an earlier read returned.
        digest: String,
    },
    /// The stored form.
    Hashed {
        /// The hash that credentials are verified against.
        hash: String,
        /// A fingerprint that lets API clients distinguish secrets.
        digest: String,
    },
}

impl HashedSecret {
    /// Returns the hash to verify against, if the secret is in its stored form.
    pub fn hash(&self) -> Option<&str> {
        match self {
            HashedSecret::Hashed { hash, .. } => Some(hash),
            _ => None,
        }
    }
}

impl fmt::Debug for HashedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HashedSecret::Plain(_) | HashedSecret::Given(_) => f.write_str("Plain(..)"),
            HashedSecret::Kept { digest } | HashedSecret::Hashed { digest, .. } => {
                write!(f, "Secret({digest})")
            }
        }
    }
}
