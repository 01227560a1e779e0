//! TLS tests.

mod files;
mod handshakes;
