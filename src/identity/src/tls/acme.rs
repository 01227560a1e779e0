//! The keys, certificates and signatures that ACME needs.

use std::sync::Arc;

use aws_lc_rs::hmac;
use raftgate_base::key_exchange::KeyExchange;
use raftgate_model::acme::KeyType;
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256,
    PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256, RsaKeySize,
};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

/// The ALPN identifier of TLS-ALPN-01 (RFC 8737 §6.2).
pub const ALPN_ACME: &[u8] = b"acme-tls/1";

/// Generates a private key in PEM format. An RSA key can take seconds.
pub fn new_key(key_type: KeyType) -> Result<Zeroizing<String>, rcgen::Error> {
    let rsa = |size| KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, size);
    let key = match key_type {
        KeyType::P256 => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
        KeyType::P384 => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        KeyType::Rsa2048 => rsa(RsaKeySize::_2048),
        KeyType::Rsa3072 => rsa(RsaKeySize::_3072),
        KeyType::Rsa4096 => rsa(RsaKeySize::_4096),
    };
    Ok(key?.serialize_pem().into())
}

/// Returns the HMAC of `text` with SHA-256, which signs requests to DNS providers.
pub fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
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
    let digest = Sha256::digest(key_authorization);
    let certified = self_signed(host, vec![CustomExtension::new_acme_identifier(&digest)])?;
    let mut config = ServerConfig::builder_with_provider(KeyExchange::Classic.provider().into())
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![ALPN_ACME.to_vec()];
    Some(Arc::new(config))
}

/// Creates a certificate that no client trusts, for an HTTP-01 request that arrives over TLS.
pub fn placeholder(host: &str) -> Option<Arc<CertifiedKey>> {
    self_signed(host, Vec::new()).map(Arc::new)
}

fn self_signed(host: &str, extensions: Vec<CustomExtension>) -> Option<CertifiedKey> {
    let key = KeyPair::generate().ok()?;
    let mut params = CertificateParams::new([host.to_owned()]).ok()?;
    params.custom_extensions = extensions;
    let certificate = params.self_signed(&key).ok()?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let key = super::provider().key_provider.load_private_key(key.into());
    // The checked constructors reject the critical extension of a challenge.
    Some(CertifiedKey::new(
        vec![certificate.der().clone()],
        key.ok()?,
    ))
}
