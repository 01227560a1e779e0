//! The keys and certificates with which a node proves its identity and encrypts secrets.

pub mod secrets;
pub mod tls;
