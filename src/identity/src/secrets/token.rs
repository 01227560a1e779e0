//! Creates the tokens of accounts.

use std::io;

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use raftgate_model::access::NewToken;

/// Returns a new token with 256 secret bits.
///
/// # Errors
///
/// Fails if the system provides no random numbers.
pub fn new_token() -> io::Result<NewToken> {
    Ok(NewToken::of(random_bytes()?, random_bytes()?))
}

/// Returns bytes that are random enough for a secret.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| io::Error::other("the system provides no random numbers"))?;
    Ok(bytes)
}
