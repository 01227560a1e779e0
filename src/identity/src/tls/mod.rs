//! TLS for connections between nodes, for the admin API, and for the CLI that calls it.
//!
//! Listeners and backends are not handled here, because their certificates are resources that
//! change with the table. A node needs its own identity before it has a table, so its certificates
//! are loaded from files named in the configuration.
//!
//! **Peers.** Both sides present a certificate signed by the cluster's CA ([`PeerTls`]). A
//! signature is not enough, because the same CA may also sign admin API client certificates. A
//! peer's certificate must therefore identify its node by including the URI
//! `raftgate://CLUSTER/node/N` among its subject alternative names. The connecting side also checks
//! the certificate against the hostname that it dialed and the node ID that it expects.
//!
//! **Admin API clients** ([`AdminTls`]) may present a certificate signed by `client_ca`. The
//! certificate is optional, because health probes have none and clients may use a token instead.
//!
//! **Renewal.** Files are re-read periodically ([`PeerTls::renew`]). Valid files are used for new
//! connections, and invalid files are ignored. A connection closes if the new CAs no longer
//! trust its certificate.
//!
//! | module | purpose |
//! |---|---|
//! | `handshake_limit` | limits pending handshakes |
//! | `files` | reads the configured files |
//! | `names` | reads names and validity periods from certificates |
//! | `acme` | creates keys, signing requests and challenge certificates |
//! | `authority` | creates certificates, for `raftgate certs` and for tests |
//! | `signer` | renews a node's own certificate, and replaces its CA |
//! | `ticket`, `enrolment` | the text of an invitation, and the dialogue that redeems it |
//!
//! All code explicitly uses aws-lc-rs as its cryptography provider, so nothing depends on a
//! process-wide default. Revocation lists are deliberately omitted, because short validity periods
//! and CA rotation serve the same purpose. Session resumption between peers is also omitted,
//! because their connections are long-lived.

pub mod acme;
mod admin;
mod authority;
mod client;
pub mod enrolment;
mod failure;
mod files;
mod handshake_limit;
mod names;
mod peer;
mod peer_verifier;
#[cfg(any(test, feature = "testing"))]
pub mod pki;
mod renewal;
mod signer;
#[cfg(test)]
mod tests;
mod ticket;

use std::sync::Arc;

use raftgate_base::key_exchange::KeyExchange;
use rustls::CommonState;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;

pub use self::handshake_limit::{HandshakeLimit, HandshakePermit};
pub use admin::{AdminFiles, AdminTls};
pub use authority::{Authority, AuthorityError, Issued, NodeKey, Subject};
pub use client::{ClientFiles, client_config};
pub use failure::{HandshakeError, advice};
pub use files::FileError;
pub use names::{ANY_EPHEMERAL, node_of};
pub use names::{CallerName, Validity};
pub use peer::{Accepted, PeerFiles, PeerTls};
pub use signer::{LastRenewal, Signer, SigningKey, to_pem};
pub use ticket::{InvitationCode, InvitationCodeError};

/// Returns the cryptography of clients, keys and certificates.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(KeyExchange::Client.provider())
}

/// Returns a test of whether a verifier refuses the certificate of a connection that has just begun.
///
/// The test keeps the time of the handshake, so that a wrong clock cannot cut a member off.
fn distrust(session: &CommonState) -> impl Fn(&dyn ClientCertVerifier) -> bool + use<> {
    let chain = session.peer_certificates().unwrap_or_default().to_vec();
    let time = UnixTime::now();
    move |verifier| {
        chain
            .split_first()
            .is_some_and(|(leaf, rest)| verifier.verify_client_cert(leaf, rest, time).is_err())
    }
}
