//! Handshake errors, each with a human-readable message and a metric label from a fixed set.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error as TlsError, InvalidMessage};
use thiserror::Error;

use super::handshake_limit::HANDSHAKES_MAX;

/// The reason why a TLS handshake failed.
#[derive(Debug, Error)]
pub enum HandshakeError {
    /// The handshake timed out.
    #[error("the handshake timed out after {0:?}")]
    Deadline(Duration),
    /// The handshake was evicted to make room for newer ones.
    #[error("the handshake was evicted because {HANDSHAKES_MAX} newer handshakes were pending")]
    Crowded,
    /// The other side does not use TLS.
    #[error(
        "the other side does not use TLS, but this side does; enable TLS on both sides or on \
         neither"
    )]
    ClearText,
    /// This side rejected the other side's certificate.
    #[error("its certificate {0}")]
    Certificate(String),
    /// The other side rejected this side's certificate, TLS version or cipher suites.
    #[error(
        "the peer rejected the handshake ({0:?}): check that this node's certificate has not \
         expired and is signed by a CA that the peer trusts"
    )]
    Alert(AlertDescription),
    /// The other side sent invalid or unsupported TLS data.
    #[error("{0}")]
    Protocol(TlsError),
    /// The connection was closed or failed.
    #[error("the connection was interrupted: {0}")]
    Broken(#[source] io::Error),
}

impl HandshakeError {
    /// Returns the metric label for this error.
    pub fn reason(&self) -> &'static str {
        match self {
            HandshakeError::Deadline(_) => "deadline",
            HandshakeError::Crowded => "crowded",
            HandshakeError::ClearText => "clear_text",
            HandshakeError::Certificate(_) => "certificate",
            HandshakeError::Alert(_) => "alert",
            HandshakeError::Protocol(_) => "protocol",
            HandshakeError::Broken(_) => "broken",
        }
    }

    /// Classifies a tokio-rustls error, which wraps the actual cause in an `io::Error`.
    pub(super) fn of(error: io::Error) -> HandshakeError {
        let Some(cause) = error
            .get_ref()
            .and_then(|cause| cause.downcast_ref::<TlsError>())
        else {
            return HandshakeError::Broken(error);
        };
        match cause {
            TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => {
                HandshakeError::ClearText
            }
            TlsError::NoCertificatesPresented => {
                HandshakeError::Certificate("is missing: none was presented".to_owned())
            }
            TlsError::InvalidCertificate(cause) => HandshakeError::Certificate(describe(cause)),
            TlsError::AlertReceived(alert) => HandshakeError::Alert(*alert),
            cause => HandshakeError::Protocol(cause.clone()),
        }
    }
}

fn describe(cause: &CertificateError) -> String {
    match cause {
        CertificateError::UnknownIssuer => "is not signed by a CA that this side trusts".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("has expired: {cause}")
        }
        cause => format!("is not accepted: {cause}"),
    }
}

/// Returns a hint that helps an admin API client fix a TLS error.
pub fn advice(error: &(dyn std::error::Error + 'static)) -> Option<&'static str> {
    match error.downcast_ref::<TlsError>()? {
        TlsError::InvalidCertificate(CertificateError::UnknownIssuer) => {
            Some("use --ca FILE to specify the CA that signed the nodes' certificates")
        }
        TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => {
            Some("this node does not use TLS, so connect with http://")
        }
        TlsError::AlertReceived(_) => Some(
            "use --cert FILE and --key FILE to authenticate with a certificate signed by the \
             node's admin.tls.client_ca",
        ),
        _ => None,
    }
}

impl From<HandshakeError> for io::Error {
    fn from(error: HandshakeError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}
