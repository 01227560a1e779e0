//! A certificate as the table stores it.

use std::sync::Arc;

use bytes::Bytes;
use raftgate_model::{Name, Revision};
use rustls::sign::CertifiedKey;

/// A compiled certificate, ready for TLS handshakes.
#[derive(Debug)]
pub struct Certificate {
    /// The resource's name.
    pub name: Name,
    /// The revision that created the resource.
    pub created_revision: Revision,
    /// The revision that last changed the resource.
    pub revision: Revision,
    /// The hostnames in the leaf certificate, in lower case. Each is exact or starts with `*.`. The
    /// list may be empty.
    pub hosts: Vec<String>,
    /// Whether this certificate is used when the client sends no server name, or a name that
    /// matches no certificate.
    pub is_default: bool,
    /// The start of the leaf's validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The end of the leaf's validity period, in seconds since the Unix epoch.
    pub not_after: i64,
    /// The chain and private key, for both server and client handshakes.
    pub key: Arc<CertifiedKey>,
    /// The document that the certificate was compiled from.
    pub(super) spec: Bytes,
    pub(super) chain_end: i64,
}

impl Certificate {
    /// Returns the earliest expiry in the chain, in seconds since the Unix epoch.
    pub fn chain_end(&self) -> i64 {
        self.chain_end
    }

    /// Returns true if the leaf is valid at `now`, in seconds since the Unix epoch.
    pub fn is_valid_at(&self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

/// Compares the source resources and documents, because private keys cannot be compared.
impl PartialEq for Certificate {
    fn eq(&self, other: &Certificate) -> bool {
        let revisions = |it: &Certificate| (it.created_revision, it.revision);
        revisions(self) == revisions(other) && self.name == other.name && self.spec == other.spec
    }
}
