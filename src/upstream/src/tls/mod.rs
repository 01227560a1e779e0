//! TLS connections to endpoints.
//!
//! A [`TlsClient`] represents one service with one set of TLS settings and one revision of its
//! client certificate. It is created once, and all workers share it and its resumable sessions
//! ([`TlsClients`]). New settings get a new client, so no old connection or session is used with
//! them. The configuration is built on the first connection, because that is when the system's CA
//! certificates are read ([`SystemAuthorities`]).
//!
//! Early data is never sent, because it can be replayed (RFC 8446 §8). Revocation lists, and names
//! other than `hostname` (`subjectAltNames`), are not supported.

mod authorities;
mod client;
mod problem;
mod registry;
mod server;
#[cfg(test)]
mod tests;
mod verifier;

use authorities::SystemAuthorities;
pub(super) use client::{Secured, TlsClient, TlsError};
pub use problem::TlsProblem;
pub use registry::TlsClients;
pub use server::ServerProtocol;
pub(super) use server::ServerTls;
