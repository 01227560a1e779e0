//! Chooses the key exchanges of TLS, so that a handshake needs one round trip.
//!
//! A rustls server ranks the groups itself, and asks again if the client has sent no key for the best one. A
//! server therefore has several configurations, and the client's first group selects one.

use rustls::NamedGroup;
use rustls::client::{KeyShareSelection, KeyShareSelector};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::server::ClientHello;

/// A set of groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyExchange {
    /// A server's groups for clients that prefer the post-quantum one.
    Hybrid,
    /// A server's groups for clients that prefer X25519 or P-256.
    Classic,
    /// A server's group for clients that prefer P-384.
    P384,
    /// The groups of our own clients, which also need [`FirstShare`].
    Client,
}

impl KeyExchange {
    /// The sets of a server, in the order of their numbers.
    pub const OF_SERVERS: [KeyExchange; 3] = [Self::Hybrid, Self::Classic, Self::P384];

    /// Returns the server's set for a client.
    pub fn for_client(hello: &ClientHello<'_>) -> KeyExchange {
        let mut groups = hello.named_groups().into_iter().flatten();
        let first = groups.find_map(|group| match group {
            NamedGroup::X25519MLKEM768 => Some(KeyExchange::Hybrid),
            NamedGroup::X25519 | NamedGroup::secp256r1 => Some(KeyExchange::Classic),
            NamedGroup::secp384r1 => Some(KeyExchange::P384),
            _ => None,
        });
        first.unwrap_or(KeyExchange::Classic)
    }

    /// Returns the cryptography with these groups.
    pub fn provider(self) -> CryptoProvider {
        let kx_groups = match self {
            KeyExchange::Hybrid => vec![X25519MLKEM768, X25519, SECP256R1],
            KeyExchange::Classic => vec![X25519, SECP256R1],
            KeyExchange::P384 => vec![SECP384R1],
            KeyExchange::Client => vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768],
        };
        CryptoProvider {
            kx_groups,
            ..default_provider()
        }
    }
}

/// Makes a client send one key: for the group that the server chose last, or else for its first. Some servers
/// fail on the larger ClientHello with a post-quantum key.
#[derive(Debug)]
pub struct FirstShare;

impl KeyShareSelector for FirstShare {
    fn select_key_shares(
        &self,
        hint: Option<usize>,
        _: &[&'static dyn SupportedKxGroup],
    ) -> KeyShareSelection {
        KeyShareSelection::new().with(hint.unwrap_or(0))
    }
}
