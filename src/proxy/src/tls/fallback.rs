//! `clientAuth: InsecureFallback`, which completes the handshake whatever the client's chain is.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// A verifier that checks only that the client has its certificate's key. The chain must be
/// verified after the handshake, before it is used.
#[derive(Debug)]
pub(super) struct AnyChain(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyChain {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = self.0.verify_tls12_signature(message, certificate, signed);
        unless_unreadable(result, certificate)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = self.0.verify_tls13_signature(message, certificate, signed);
        unless_unreadable(result, certificate)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Admits a certificate that cannot be parsed, such as one of X.509 version 1. Its chain can never
/// be verified either.
fn unless_unreadable(
    result: Result<HandshakeSignatureValid, Error>,
    certificate: &CertificateDer<'_>,
) -> Result<HandshakeSignatureValid, Error> {
    match rustls::server::ParsedCertificate::try_from(certificate) {
        Ok(_) => result,
        Err(_) => Ok(HandshakeSignatureValid::assertion()),
    }
}
