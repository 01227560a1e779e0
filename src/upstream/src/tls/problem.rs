//! Classifies TLS failures according to the error types of RFC 9209.

use std::error::Error as StdError;
use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use thiserror::Error as ThisError;

use super::verifier::is_of_authority;

/// The reason why a TLS connection to an endpoint failed. The text contains no address or
/// certificate data, so it is safe to show to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ThisError)]
pub enum TlsProblem {
    /// The endpoint's certificate was rejected (`tls_certificate_error`).
    #[error("the endpoint's certificate {0}")]
    Certificate(&'static str),
    /// The endpoint rejected the gateway with this alert (`tls_alert_received`).
    #[error("the endpoint sent TLS alert {code} ({0:?}){hint}", code = u8::from(*.0), hint = hint(*.0))]
    Alert(AlertDescription),
    /// The endpoint does not speak TLS as the service requires (`tls_protocol_error`).
    #[error("{0}")]
    Protocol(&'static str),
    /// The certificate cannot be verified, because neither the service nor the host has CA
    /// certificates.
    #[error("the node's host has no CA certificates: set tls.caCertificates")]
    NoAuthorities,
}

/// Returns an explanation of a common alert, to append to the message.
fn hint(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => ": it requires a client certificate",
        AlertDescription::NoApplicationProtocol => ": it does not support the configured protocol",
        AlertDescription::ProtocolVersion => ": it does not support the configured TLS versions",
        AlertDescription::UnrecognisedName => ": it does not recognize the hostname (tls.hostname)",
        _ => "",
    }
}

impl TlsProblem {
    /// ALPN did not select HTTP/2.
    pub(crate) const NO_HTTP2: TlsProblem = TlsProblem::Protocol(
        "the endpoint did not negotiate HTTP/2 (ALPN h2), which the configured protocol requires",
    );
    /// The endpoint's host is not a valid server name.
    pub(super) const NO_NAME: TlsProblem =
        TlsProblem::Protocol("the endpoint's host is not a valid TLS server name");

    /// Returns the TLS problem that caused a connection error, if there is one.
    pub fn behind(error: &(dyn StdError + 'static)) -> Option<TlsProblem> {
        let mut next = Some(error);
        while let Some(error) = next {
            if let Some(found) = error.downcast_ref::<Error>() {
                return Some(TlsProblem::of(found));
            }
            // `io::Error::source` skips the wrapped error, so use `get_ref`.
            next = match error
                .downcast_ref::<io::Error>()
                .and_then(io::Error::get_ref)
            {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        None
    }

    fn of(error: &Error) -> TlsProblem {
        match error {
            Error::InvalidCertificate(error) => {
                TlsProblem::Certificate(describe_certificate_error(error))
            }
            Error::NoCertificatesPresented => TlsProblem::Certificate("is missing"),
            Error::AlertReceived(alert) => TlsProblem::Alert(*alert),
            Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => TlsProblem::Protocol("the endpoint does not use TLS"),
            Error::PeerIncompatible(_) => TlsProblem::Protocol(
                "the endpoint and the gateway have no TLS version, cipher suite or extension in \
                 common",
            ),
            _ => TlsProblem::Protocol("the endpoint violated the TLS protocol"),
        }
    }
}

fn describe_certificate_error(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet"
        }
        CertificateError::UnknownIssuer => "is not signed by a trusted CA (tls.caCertificates)",
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "does not match the expected name (tls.hostname)"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not valid for server authentication"
        }
        CertificateError::Revoked => "is revoked",
        error if is_of_authority(error) => "is an untrusted CA certificate (tls.caCertificates)",
        _ => "cannot be verified",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_found_and_named() {
        let within =
            |error: Error| io::Error::other(io::Error::new(io::ErrorKind::InvalidData, error));
        let table = [
            (
                Error::InvalidCertificate(CertificateError::Expired),
                "the endpoint's certificate has expired",
            ),
            (
                Error::InvalidCertificate(CertificateError::BadSignature),
                "the endpoint's certificate cannot be verified",
            ),
            (
                Error::NoCertificatesPresented,
                "the endpoint's certificate is missing",
            ),
            (
                Error::AlertReceived(AlertDescription::CertificateRequired),
                "the endpoint sent TLS alert 116 (CertificateRequired): it requires a client \
                 certificate",
            ),
            (
                Error::InvalidMessage(InvalidMessage::InvalidContentType),
                "the endpoint does not use TLS",
            ),
            (
                Error::DecryptError,
                "the endpoint violated the TLS protocol",
            ),
        ];
        for (error, expected) in table {
            let problem = TlsProblem::behind(&within(error)).expect("a problem");
            assert_eq!(problem.to_string(), expected);
        }
        assert_eq!(
            TlsProblem::behind(&io::Error::from(io::ErrorKind::UnexpectedEof)),
            None
        );
    }
}
