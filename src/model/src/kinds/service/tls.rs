//! The `tls` field of a `Service`: how the gateway verifies endpoints and identifies itself to them
//! (Gateway API `BackendTLSPolicy`).

use std::sync::Arc;

use rustls::pki_types::TrustAnchor;

use crate::Name;

/// The TLS settings for connections to a service's endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceTls {
    /// The name that certificates must be valid for, which is also sent via SNI. Defaults to the
    /// host in each endpoint's address. If that host is an IP address, the certificate must list
    /// the address, and no SNI is sent.
    pub hostname: Option<String>,
    /// The CAs that are trusted to sign endpoint certificates.
    pub authorities: Authorities,
    /// The `Certificate` resource to present to endpoints that request a client certificate.
    pub client_certificate: Option<Name>,
    /// The lowest accepted TLS version.
    pub version_min: TlsVersion,
}

/// The CAs that are trusted to sign an endpoint's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Authorities {
    /// The CAs in the node's system trust store.
    #[default]
    System,
    /// Only these CAs. An endpoint may also present one of these certificates as its own.
    Bundle(Arc<[TrustAnchor<'static>]>),
    /// No verification: any certificate is accepted.
    Unverified,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246).
    #[default]
    V1_2,
    /// TLS 1.3 (RFC 8446).
    V1_3,
}
