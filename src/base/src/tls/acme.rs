//! The keys and certificates that ACME needs. Keys use ECDSA on P-256, which every CA and
//! client supports.

use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, DistinguishedName, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

/// The ALPN identifier of TLS-ALPN-01 (RFC 8737 §6.2).
pub const ALPN_ACME: &[u8] = b"acme-tls/1";

/// Generates a private key in PEM format.
pub fn new_key() -> Result<Zeroizing<String>, rcgen::Error> {
    Ok(KeyPair::generate()?.serialize_pem().into())
}

/// Returns a DER signing request for `hosts`. It has no common name, which is limited to 64 bytes.
pub fn signing_request(key: &str, hosts: &[String]) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&KeyPair::from_pem(key)?)?;
    Ok(request.der().to_vec())
}

/// Builds the settings for a handshake that responds to a TLS-ALPN-01 challenge. They never request
/// a client certificate, because the CA has none.
pub fn challenge_config(host: &str, key_authorization: &str) -> Option<Arc<ServerConfig>> {
    let key = KeyPair::generate().ok()?;
    let mut params = CertificateParams::new([host.to_owned()]).ok()?;
    let digest = Sha256::digest(key_authorization);
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(&digest)];
    let certificate = params.self_signed(&key).ok()?;
    let provider = super::provider();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let key = provider.key_provider.load_private_key(key.into()).ok()?;
    // The checked constructors reject the certificate's critical extension.
    let certified = CertifiedKey::new(vec![certificate.der().clone()], key);
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![ALPN_ACME.to_vec()];
    Some(Arc::new(config))
}
