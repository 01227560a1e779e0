//! `Consumer`: somebody who calls, and how the gateway knows them.

use std::fmt;

use zeroize::Zeroizing;

/// A caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerSpec {
    /// False: none of its credentials is taken.
    pub enabled: bool,
    /// What `access` goes by.
    pub groups: Box<[Box<str>]>,
    /// Its keys.
    pub api_keys: Box<[ApiKey]>,
    /// Its user names and passwords.
    pub passwords: Box<[Password]>,
    /// Its certificates.
    pub certificates: Box<[CertificateName]>,
    /// Its accounts at issuers of tokens.
    pub subjects: Box<[TokenSubject]>,
}

/// Whom a token is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenSubject {
    /// `iss`
    pub issuer: Box<str>,
    /// `sub`
    pub subject: Box<str>,
}

/// Whether `text` can be a group's name: it goes into a header, in a list with commas.
pub fn is_group(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// A key, by a name that tells it from the others in logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiKey {
    /// Unique within the consumer.
    pub name: Box<str>,
    /// Stored as its SHA-256 in hexadecimal: a key is random, so that nobody finds it by trying.
    pub key: HashedSecret,
}

/// A user name and its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Password {
    /// Unique within the consumer.
    pub username: Box<str>,
    /// Stored as its bcrypt hash.
    pub password: HashedSecret,
}

/// What a client's certificate says of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CertificateName {
    /// A URI of its `subjectAltName`.
    Uri(Box<str>),
    /// A host of its `subjectAltName`.
    Dns(Box<str>),
    /// Its subject, as RFC 4514 writes it.
    Subject(Box<str>),
    /// The SHA-256 of the whole certificate in hexadecimal.
    Sha256(Box<str>),
}

/// A secret that only has to be recognised.
#[derive(Clone, PartialEq, Eq)]
pub enum HashedSecret {
    /// As a client sends it. Never in the log.
    Plain(Zeroizing<String>),
    /// A hash that the client made itself.
    Given(String),
    /// What is stored under this digest stays.
    Kept {
        /// As a read showed it.
        digest: String,
    },
    /// As it is stored.
    Hashed {
        /// What it is compared with.
        hash: String,
        /// Tells secrets apart, for those who read.
        digest: String,
    },
}

impl HashedSecret {
    /// What it is compared with, if it is stored.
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
