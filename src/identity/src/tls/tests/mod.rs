//! TLS tests.

mod files;
mod handshakes;
mod signer;
