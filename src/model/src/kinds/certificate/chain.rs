//! Parses a PEM certificate chain and its private key for use in TLS handshakes.

use std::sync::Arc;

use rustls::SignatureAlgorithm;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SigningKey};
use thiserror::Error;
use x509_parser::extensions::GeneralName;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey;
use zeroize::Zeroize as _;

use crate::pem::{self, PemError};
use crate::spec::other_section;

/// The maximum number of certificates in a chain.
const CHAIN_MAX: usize = 10;
/// The maximum length at which an unexpected PEM label is quoted in an error.
const LABEL_CHARS_MAX: usize = 40;

/// An error in a certificate chain or its private key.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CertificateError {
    /// The chain is not valid PEM.
    #[error("it is not valid PEM: {0}")]
    ChainSyntax(#[source] PemError),
    /// The PEM text contains no certificate.
    #[error("it contains no PEM certificate (BEGIN CERTIFICATE)")]
    ChainEmpty,
    /// The chain contains a section that is not a certificate. This is rejected because the section
    /// would be stored and shown unencrypted.
    #[error(
        "it contains a `{0}` section, but only certificates are allowed here, because everyone \
         with read access can see them; put the key in `privateKey`"
    )]
    ChainForeign(String),
    /// The chain has too many certificates.
    #[error("it contains more than {CHAIN_MAX} certificates")]
    ChainTooLong,
    /// A certificate in the chain is not valid X.509.
    #[error("certificate {number} in the chain is not valid X.509")]
    NotX509 {
        /// The certificate's position in the chain, starting at 1.
        number: usize,
    },
    /// The PEM text contains no private key.
    #[error(
        "it contains no PEM private key; expected an unencrypted PKCS#8 (BEGIN PRIVATE KEY), \
         PKCS#1 (RSA) or SEC1 (EC) key"
    )]
    KeySyntax,
    /// The private key is not valid PEM.
    #[error("it is not valid PEM: {0}")]
    KeyDamaged(#[source] PemError),
    /// The key type is not supported.
    #[error(
        "the key cannot be used: expected RSA (2048, 3072 or 4096 bits), ECDSA (P-256 or P-384), \
         or Ed25519, in the form that OpenSSL creates by default"
    )]
    KeyType,
    /// The key belongs to a different certificate.
    #[error("it does not match the certificate")]
    KeyMismatch,
    /// The key belongs to a certificate that is not the first in the chain.
    #[error("the key belongs to certificate {number} in the chain, but the leaf must come first")]
    LeafNotFirst {
        /// The certificate's position in the chain, starting at 1.
        number: usize,
    },
}

impl CertificateError {
    /// Returns the name of the spec field that caused the error.
    pub fn field(&self) -> &'static str {
        match self {
            CertificateError::ChainSyntax(_)
            | CertificateError::ChainEmpty
            | CertificateError::ChainForeign(_)
            | CertificateError::ChainTooLong
            | CertificateError::NotX509 { .. }
            | CertificateError::LeafNotFirst { .. } => "certificate",
            CertificateError::KeySyntax
            | CertificateError::KeyDamaged(_)
            | CertificateError::KeyType
            | CertificateError::KeyMismatch => "privateKey",
        }
    }
}

/// A parsed certificate chain, with the properties of its leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    certificates: Vec<CertificateDer<'static>>,
    /// The leaf's hostnames. They are in lower case, and each is exact or starts with `*.`.
    pub hosts: Vec<String>,
    /// Whether the leaf may be used for server authentication (extended key usage, RFC 5280
    /// 4.2.1.12).
    pub is_for_servers: bool,
    /// The start of the leaf's validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The end of the leaf's validity period, in seconds since the Unix epoch.
    pub not_after: i64,
}

impl Chain {
    /// Parses a PEM chain whose first certificate is the leaf.
    ///
    /// # Errors
    ///
    /// Fails if the text is not PEM or does not contain a valid chain.
    pub fn read(pem: &str) -> Result<Chain, CertificateError> {
        Chain::of(pem::certificates(pem.as_bytes()).map_err(CertificateError::ChainSyntax)?)
    }

    /// Parses a stored chain and its key.
    ///
    /// An earlier version ignored PEM blocks that did not start at the beginning of a line. This
    /// function falls back to that behaviour, so that certificates stored by that version keep
    /// working.
    pub fn read_stored(pem: &str, key: &[u8]) -> Result<(Chain, CertifiedKey), CertificateError> {
        let with_key = |chain: Chain| chain.with_key(key).map(|key| (chain, key));
        Chain::read(pem).and_then(with_key).or_else(|error| {
            let by_lines = CertificateDer::pem_slice_iter(pem.as_bytes())
                .collect::<Result<Vec<_>, _>>()
                .ok();
            by_lines
                .and_then(|certificates| Chain::of(certificates).and_then(with_key).ok())
                .ok_or(error)
        })
    }

    fn of(certificates: Vec<CertificateDer<'static>>) -> Result<Chain, CertificateError> {
        if certificates.len() > CHAIN_MAX {
            return Err(CertificateError::ChainTooLong);
        }
        let numbered = certificates.iter().zip(1..);
        let parsed =
            numbered.map(|(der, number)| parse(der).ok_or(CertificateError::NotX509 { number }));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let leaf = parsed.first().ok_or(CertificateError::ChainEmpty)?;
        let not_before = leaf.validity().not_before.timestamp();
        let not_after = leaf.validity().not_after.timestamp();
        let usage = leaf.extended_key_usage().ok().flatten();
        let is_for_servers = usage.is_none_or(|usage| usage.value.any || usage.value.server_auth);
        let hosts = hosts(leaf);
        Ok(Chain {
            hosts,
            is_for_servers,
            not_before,
            not_after,
            certificates,
        })
    }

    /// Parses a chain that is about to be stored. The chain must contain only certificates.
    ///
    /// # Errors
    ///
    /// Fails if [`Chain::read`] fails or the text contains any other PEM section.
    pub fn admit(pem: &str) -> Result<Chain, CertificateError> {
        match (other_section(pem), Chain::read(pem)) {
            // For a certificate in another format, the syntax error explains how to convert it.
            (Some(label), Err(error @ CertificateError::ChainSyntax(_)))
                if label.ends_with(" CERTIFICATE") =>
            {
                Err(error)
            }
            (Some(label), _) => Err(CertificateError::ChainForeign(
                label.chars().take(LABEL_CHARS_MAX).collect(),
            )),
            (None, chain) => chain,
        }
    }

    /// Returns the [earliest expiry](chain_end) in the chain.
    pub fn end(&self) -> i64 {
        chain_end(&self.certificates)
    }

    /// Returns the reason if the TLS library cannot read the leaf, which then matches no key.
    pub fn flaw(&self) -> Option<String> {
        let leaf = self.certificates.first()?;
        let error = rustls::server::ParsedCertificate::try_from(leaf).err()?;
        Some(match parse(leaf)?.version().0 + 1 {
            3 => format!("the first certificate cannot be used for TLS: {error}"),
            version => format!(
                "the first certificate has X.509 version {version}, but version 3 is required; \
                 issue it with a subjectAltName, for example with `openssl x509 -req -extfile`"
            ),
        })
    }

    /// Combines the chain with its private key.
    ///
    /// # Errors
    ///
    /// Fails if `pem` contains no key, the key type is unsupported, or the key does not match the
    /// leaf.
    pub fn with_key(&self, pem: &[u8]) -> Result<CertifiedKey, CertificateError> {
        let mut der = pem::private_key(pem)
            .map_err(CertificateError::KeyDamaged)?
            .ok_or(CertificateError::KeySyntax)?;
        let key = any_supported_type(&der).ok();
        let key = key.filter(|key| is_portable(key.as_ref(), der.secret_der()));
        der.zeroize();
        let key = key.ok_or(CertificateError::KeyType)?;
        let certified = CertifiedKey::new(self.certificates.clone(), key);
        if certified.keys_match().is_ok() {
            return Ok(certified);
        }
        let is_key_of = |certificate: &CertificateDer<'static>| {
            CertifiedKey::new(vec![certificate.clone()], Arc::clone(&certified.key))
                .keys_match()
                .is_ok()
        };
        Err(match self.certificates.iter().position(is_key_of) {
            Some(index) => CertificateError::LeafNotFirst { number: index + 1 },
            None => CertificateError::KeyMismatch,
        })
    }
}

/// Returns the Unix time at which the first certificate expires, or one of its issuers among the others.
/// If an issuer has several versions, the one that lasts longest counts.
pub fn chain_end(certificates: &[CertificateDer<'_>]) -> i64 {
    let all = Vec::from_iter(certificates.iter().filter_map(parse));
    let end = |certificate: &X509Certificate<'_>| certificate.validity().not_after.timestamp();
    let path = std::iter::successors(all.first(), |own| {
        let issuers = all
            .iter()
            .skip(1)
            .filter(|other| other.subject() == own.issuer());
        issuers.max_by_key(|issuer| end(issuer))
    });
    path.take(all.len()).map(end).min().unwrap_or_default()
}

/// Returns true if members of every version can use the key, whose encoding is `der`.
fn is_portable(key: &dyn SigningKey, der: &[u8]) -> bool {
    let public = key.public_key();
    let Some(Ok((_, info))) = public.as_deref().map(SubjectPublicKeyInfo::from_der) else {
        return false;
    };
    let contains = |part: &[u8]| memchr::memmem::find(der, part).is_some();
    let is_pkcs8_v2 = der.windows(4).take(5).any(|it| it == b"\x02\x01\x01\x30");
    match info.parsed() {
        Ok(PublicKey::RSA(_) | PublicKey::EC(_)) if is_pkcs8_v2 => false,
        Ok(PublicKey::RSA(rsa)) => {
            let bits = BigUint::from_bytes_be(rsa.modulus).bits();
            matches!(bits.next_multiple_of(2), 2048 | 3072 | 4096)
                && rsa.try_exponent().is_ok_and(|exponent| exponent >= 65_537)
        }
        // The key must name its curve, and contain its uncompressed point.
        Ok(PublicKey::EC(point)) => {
            let curve = info.algorithm.parameters.as_ref();
            matches!(point.key_size(), 256 | 384)
                && curve.is_some_and(|curve| contains(curve.data))
                && contains(point.data())
        }
        _ => key.algorithm() == SignatureAlgorithm::ED25519,
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der)
        .ok()
        .filter(|(rest, _)| rest.is_empty())
        .map(|(_, certificate)| certificate)
}

/// Returns the distinct hostnames in the leaf's subjectAltName (RFC 6125 §6.4). The common name is
/// ignored, because modern clients also ignore it.
fn hosts(leaf: &X509Certificate<'_>) -> Vec<String> {
    let names = leaf
        .subject_alternative_name()
        .ok()
        .flatten()
        .map(|extension| &extension.value.general_names);
    let hosts = names.into_iter().flatten().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let mut hosts: Vec<String> = hosts.filter(|host| is_host(host)).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Returns true if `host` can match a server name, which requires a plain name with an optional
/// `*.` prefix.
fn is_host(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    !name.is_empty()
        && !name.starts_with('.')
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'*')
}
