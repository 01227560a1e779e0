//! Verifies the certificates of endpoints.

use std::sync::Arc;

use raftgate_model::hostname::wildcard_of;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Version};

/// The verifier of an endpoint's certificate. It always checks that the endpoint has the private
/// key.
#[derive(Debug)]
pub(super) struct Verifier {
    provider: Arc<CryptoProvider>,
    /// `None` accepts any certificate (`insecureSkipVerify`).
    trusted: Option<Trusted>,
    /// The names that are checked in place of the server name, if there are any.
    alt_names: Vec<String>,
}

/// The trusted certificates, which may be CAs or an endpoint's own certificate.
///
/// `openssl req -x509` creates a CA certificate, which webpki rejects as a server certificate. As
/// in Envoy, a server's certificate may also be trusted without its CA.
#[derive(Debug)]
struct Trusted {
    authorities: Arc<RootCertStore>,
    chains: Arc<WebPkiServerVerifier>,
}

impl Verifier {
    /// Creates a verifier that accepts any certificate.
    pub(super) fn of_none(provider: &Arc<CryptoProvider>) -> Verifier {
        Verifier {
            provider: Arc::clone(provider),
            trusted: None,
            alt_names: Vec::new(),
        }
    }

    /// Creates a verifier that trusts `authorities`, which must not be empty.
    pub(super) fn of(
        authorities: Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Verifier, Error> {
        let builder = WebPkiServerVerifier::builder_with_provider(
            Arc::clone(&authorities),
            Arc::clone(provider),
        );
        let chains = builder
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        Ok(Verifier {
            provider: Arc::clone(provider),
            trusted: Some(Trusted {
                authorities,
                chains,
            }),
            alt_names: Vec::new(),
        })
    }

    /// Requires one of these hostnames or URIs, instead of the server name.
    pub(super) fn requiring(self, alt_names: Vec<String>) -> Verifier {
        Verifier { alt_names, ..self }
    }

    /// Returns the key of an X.509 version 1 certificate, if any certificate is accepted. webpki cannot
    /// parse that version, which older releases of OpenSSL create by default.
    fn key_of_version_1<'c>(
        &self,
        certificate: &'c CertificateDer<'_>,
    ) -> Option<SubjectPublicKeyInfoDer<'c>> {
        let (_, parsed) = self
            .trusted
            .is_none()
            .then(|| X509Certificate::from_der(certificate).ok())??;
        (parsed.version() == X509Version::V1).then(|| parsed.tbs_certificate.subject_pki.raw.into())
    }

    fn has_alt_name(&self, certificate: &CertificateDer<'_>) -> Option<bool> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let names = &parsed.subject_alternative_name().ok()??.value.general_names;
        let has = |wanted: &String| {
            names.iter().any(|name| match name {
                GeneralName::URI(uri) => uri == wanted,
                GeneralName::DNSName(host) => {
                    host.eq_ignore_ascii_case(wanted)
                        || wildcard_of(wanted).is_some_and(|it| host.eq_ignore_ascii_case(&it))
                }
                _ => false,
            })
        };
        Some(self.alt_names.iter().any(has))
    }
}

impl Trusted {
    /// Returns true if `certificate` itself is one of the trusted certificates.
    fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut alone = RootCertStore::empty();
        alone.add(certificate.clone().into_owned()).is_ok()
            && self.authorities.roots.contains(&alone.roots[0])
    }
}

/// Returns true if a certificate was rejected because it is a CA certificate.
pub(super) fn is_of_authority(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(OtherError(cause)) if cause.downcast_ref() ==
        Some(&webpki::Error::CaUsedAsEndEntity))
}

/// Returns true if a certificate was rejected because it has no trusted issuer.
fn is_without_issuer(error: &CertificateError) -> bool {
    *error == CertificateError::UnknownIssuer || is_of_authority(error)
}

/// Checks a certificate's validity period, purpose and name, but not its issuer.
fn check_own(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let validity = parsed.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let purposes = parsed
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    if purposes.is_some_and(|purposes| !purposes.value.server_auth && !purposes.value.any) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let verified = match trusted.chains.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        ) {
            Err(Error::InvalidCertificate(error))
                if is_without_issuer(&error) && trusted.contains(end_entity) =>
            {
                check_own(end_entity, server_name, now).map(|()| ServerCertVerified::assertion())
            }
            verified => verified,
        };
        match verified {
            _ if self.alt_names.is_empty() => verified,
            // The name is checked last, so this error means that the chain is valid.
            Ok(_)
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => match self.has_alt_name(end_entity) {
                Some(true) => Ok(ServerCertVerified::assertion()),
                _ => Err(CertificateError::NotValidForName.into()),
            },
            Err(_) => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let Some(key) = self.key_of_version_1(certificate) else {
            return verify_tls12_signature(message, certificate, signed, algorithms);
        };
        let key = webpki::RawPublicKeyEntity::try_from(&key)
            .map_err(|_| CertificateError::BadEncoding)?;
        let of_scheme = algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut candidates = of_scheme.flat_map(|(_, all)| *all);
        match candidates.any(|it| {
            key.verify_signature(*it, message, signed.signature())
                .is_ok()
        }) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match self.key_of_version_1(certificate) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signed, algorithms),
            None => verify_tls13_signature(message, certificate, signed, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
