//! TLS between nodes, on the admin API, and for the command line as its client.
//!
//! Listeners and backends are not handled here, because their certificates are resources that
//! change with the table. A node needs its own identity before it has a table, so its certificates
//! are files named in the configuration.
//!
//! **Peers.** Both sides present a certificate signed by the cluster's CA ([`PeerTls`]). A
//! signature is not enough, because the same CA may sign certificates of admin API clients. A
//! peer's certificate must also name its node, with the URI `raftgate://CLUSTER/node/N` among its
//! subject alternative names. The connecting side also checks the host name that it dialed and the
//! ID of the node that it expects.
//!
//! **Clients of the admin API** ([`AdminTls`]) may present a certificate signed by `client_ca`. It
//! is optional, because health probes have none and clients may use a token instead.
//!
//! **Renewal.** Files are re-read periodically ([`PeerTls::renew`]). Valid ones are used for new
//! connections, and invalid ones change nothing. Established connections continue.
//!
//! | module | purpose |
//! |---|---|
//! | `handshake_limit` | limits pending handshakes |
//! | `files` | reads the configured files |
//! | `names` | reads names and validity periods from certificates |
//! | `authority` | creates certificates, for `raftgate certs` and for tests |
//!
//! All code explicitly uses ring as its cryptography provider, so nothing depends on a process-wide
//! default. Revocation lists are deliberately omitted, because short validity periods and CA
//! rotation replace them. So is session resumption between peers, whose connections are long-lived.

mod admin;
mod authority;
mod client;
mod failure;
mod files;
mod handshake_limit;
mod names;
mod peer;
mod renewal;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use rustls::crypto::{self, CryptoProvider};

pub use self::handshake_limit::{HandshakeLimit, HandshakePermit};
pub use admin::{AdminFiles, AdminTls};
pub use authority::{Authority, AuthorityError, Issued, Subject};
pub use client::{ClientFiles, client_config};
pub use failure::{HandshakeError, advice};
pub use files::FileError;
pub use names::{CallerName, Validity};
pub use peer::{PeerFiles, PeerTls};

/// Returns the cryptography provider.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(crypto::ring::default_provider())
}
