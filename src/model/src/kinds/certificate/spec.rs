//! The spec of a `Certificate`: a chain and its private key. The chain is decoded by the code that
//! serves it.

use crate::Name;
use crate::spec::Secret;

/// The text that appears in every private-key PEM label.
const PRIVATE_KEY: &str = "PRIVATE KEY";

/// The parsed spec of a `Certificate`, which has at least one of its two sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateResource {
    /// The chain and key in the document.
    pub own: Option<CertificateSpec>,
    /// The certificate that the cluster orders.
    pub acme: Option<AcmeRequest>,
    /// Whether to use the certificate for server names that no certificate matches.
    pub is_default: bool,
}

/// The `acme` field of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeRequest {
    /// The name of the `ACMEIssuer`.
    pub issuer: Name,
    /// The hosts, sorted and without duplicates. Never empty.
    pub hosts: Vec<String>,
}

/// A chain and its private key, as a `Certificate` contains them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSpec {
    /// The PEM chain, starting with the leaf. At most 64 KiB.
    pub certificate: String,
    /// The leaf's private key in PEM (PKCS#8, PKCS#1 or SEC1). At most 16 KiB.
    pub private_key: Secret,
    /// Whether to use this certificate for clients that send no server name, or a name that no
    /// certificate matches. Default false.
    pub is_default: bool,
}

/// Returns the label of the first non-certificate PEM section (RFC 7468), even if the section is
/// malformed, or `PRIVATE KEY` if those words occur anywhere.
///
/// This matters because everything in a certificate field is stored and shown unencrypted.
pub(crate) fn other_section(pem: &str) -> Option<&str> {
    let mut labels = pem
        .split("-----BEGIN ")
        .skip(1)
        .filter_map(|section| section.split(['-', '\r', '\n']).next());
    let is_key = || pem.to_ascii_uppercase().contains(PRIVATE_KEY);
    labels
        .find(|label| *label != "CERTIFICATE")
        .or_else(|| is_key().then_some(PRIVATE_KEY))
}
