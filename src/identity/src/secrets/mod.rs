//! Encrypts ("seals") the secrets in resources, so that they are never replicated or stored in
//! plaintext.
//!
//! The node that accepts a write seals the secrets before proposing the write, and every node opens
//! them when compiling its table. The log, snapshots, history and backups contain only the sealed
//! form, and reads show a digest.
//!
//! A key file contains 32 random bytes. HKDF-SHA256 (RFC 5869) derives three values from them: the
//! cipher key (AES-256-GCM, with a random nonce for each secret), the digest key, and the ID that
//! identifies the key in a sealed value. The digest is an HMAC, so guesses cannot be tested without
//! the key. Authentication covers the secret's location (kind, name and field) and its digest, so a
//! secret cannot be opened if it is copied to another resource.
//!
//! If no key file is configured, the members generate a key and share it ([`ClusterKeys`]), but
//! only over mutual TLS or loopback. Keys are deliberately kept out of the replicated state, even
//! in wrapped form, because backups would otherwise contain them.

mod cluster_keys;
mod cookie_key;
pub mod exports;
mod file;
mod key;
mod keyring;
pub mod rotation;
mod token;

pub use cluster_keys::{ClusterKey, ClusterKeys, Import, ImportedKey};
pub use cookie_key::CookieKey;
pub use file::{KeyFileError, create_key_file};
pub use keyring::{Keyring, OpenError, SealError, SecretLocation};
pub use token::new_token;
pub use token::random_bytes;
