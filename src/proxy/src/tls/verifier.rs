//! The checks of a client's certificate that rustls' own verifier lacks: revocation, and `InsecureFallback`.

use std::sync::Arc;

use raftgate_model::spec::RevocationLists;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// A verifier that also refuses revoked certificates.
#[derive(Debug, Clone)]
pub(super) struct ClientVerifier {
    pub(super) chains: Arc<dyn ClientCertVerifier>,
    pub(super) revoked: Option<Arc<RevocationLists>>,
    /// Whether it checks only that the client has its certificate's key. The chain must then be verified after the
    /// handshake, before it is used.
    pub(super) admits_any: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.admits_any && self.chains.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.admits_any {
            return Ok(ClientCertVerified::assertion());
        }
        let verified = self.chains.verify_client_cert(leaf, intermediates, now)?;
        if let Some(lists) = &self.revoked {
            lists.check(leaf, intermediates)?;
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = self
            .chains
            .verify_tls12_signature(message, certificate, signed);
        if self.admits_any {
            unless_unreadable(result, certificate)
        } else {
            result
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let result = self
            .chains
            .verify_tls13_signature(message, certificate, signed);
        if self.admits_any {
            unless_unreadable(result, certificate)
        } else {
            result
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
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
