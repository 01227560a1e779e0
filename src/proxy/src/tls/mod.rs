//! TLS on listeners: the settings, which are validated at startup, and the handshake of each
//! connection.
//!
//! ```text
//! socket -> [PROXY header] -> ClientHello -> name (SNI) -> listener and live certificate
//!                                                               |
//!         HTTP/1.1 or HTTP/2 connection (ALPN)  <-  handshake with that listener's settings
//! ```
//!
//! [`Tls`] holds a listener's settings, which are loaded and checked before any address is bound.
//! `handshake` runs on the worker's thread, like the rest of the connection. It looks the
//! certificate up in the live table each time, so a new certificate applies to the next client,
//! while open connections keep theirs. `client` describes a client certificate as a header value.
//!
//! [`Secured`] is the result that the HTTP layer needs. A request is accepted only by the listener
//! that SNI selected (`exchange`, *admit*), because HTTP/2 clients reuse a connection for every
//! host in its certificate (RFC 9113 §9.1.1), and a host may belong to a listener with other routes
//! and client certificate requirements.
//!
//! Deliberately unsupported: early data (0-RTT), which can be replayed, and OCSP stapling, which is
//! no longer in demand.

mod client;
mod handshake;
mod hello;
mod settings;
#[cfg(test)]
mod tests;
mod verifier;

use http::HeaderValue;
use raftgate_table::policy::ClientCertificate;
use rustls::pki_types::CertificateDer;

use super::connection::Protocol;

pub(super) use handshake::serve;
pub use settings::{Tls, TlsError};

/// The result of a TLS handshake.
#[derive(Debug, Clone)]
pub(super) struct Secured {
    /// The name that the client has asked for over TCP, or an empty string.
    pub(super) server_name: Box<str>,
    /// The protocol negotiated via ALPN, or HTTP/1.1 if ALPN was not used.
    pub(super) protocol: Protocol,
    /// The name of the listener that the client's SNI selected, or `None` if no listener on the
    /// address accepts that name.
    pub(super) listener: Option<String>,
    /// The verified client certificate, if the client presented one.
    pub(super) client: Option<Box<SecuredClient>>,
}

/// The details of a verified client certificate.
#[derive(Debug, Clone)]
pub(super) struct SecuredClient {
    /// The certificate as an `X-Forwarded-Client-Cert` element.
    pub(super) element: HeaderValue,
    /// The certificate's properties that policies can match.
    pub(super) certificate: ClientCertificate,
    /// The chain, for verifying it again if the listener's CAs or revocation lists change.
    pub(super) chain: Box<[CertificateDer<'static>]>,
}

impl SecuredClient {
    pub(super) fn of(chain: &[CertificateDer<'static>]) -> Option<Box<SecuredClient>> {
        let leaf = chain.first()?;
        Some(Box::new(SecuredClient {
            element: client::element(leaf),
            certificate: client::certificate_of(leaf),
            chain: chain.into(),
        }))
    }
}
