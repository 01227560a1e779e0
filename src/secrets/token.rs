//! Creates the tokens of accounts.

use std::io;

use ring::rand::{SystemRandom, generate};

use crate::model::access::NewToken;

/// Returns a new token with 256 secret bits.
///
/// # Errors
///
/// Fails if the system provides no random numbers.
pub fn new_token() -> io::Result<NewToken> {
    let bytes = || {
        let random = generate(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system provides no random numbers"));
        random.map(ring::rand::Random::expose)
    };
    Ok(NewToken::of(bytes()?, bytes()?))
}
