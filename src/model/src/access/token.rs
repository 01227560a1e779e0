//! The tokens of accounts: `rgt_`, an ID of 16 hexadecimal digits, `_`, and 64 more digits.
//!
//! The client creates a token and sends only its hash, so no node ever stores the secret.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{Digest, Timestamp, units};

/// The time for which a token is valid, unless its creator chooses another.
pub const LIFETIME_DEFAULT: &str = "90d";

const PREFIX: &str = "rgt_";
const ID_DIGITS: usize = 16;
const LIFETIME_MAX: Duration = Duration::from_secs(3650 * 86_400);

/// A token as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The public part of the token.
    pub id: String,
    /// The SHA-256 of the whole token.
    pub sha256: Digest,
    /// The creator's note.
    pub description: Option<String>,
    /// The time of creation, by the clock of the admitting node.
    pub created_at: Timestamp,
    /// The end of the token's validity, if it has one.
    pub expires_at: Option<Timestamp>,
}

impl Token {
    /// Creates a token without a description that is valid for `lifetime` from `now`.
    pub fn new(id: &str, sha256: Digest, now: Timestamp, lifetime: Option<Duration>) -> Token {
        let end = |lifetime: Duration| now.plus_millis(lifetime.as_millis() as u64);
        Token {
            id: id.to_owned(),
            sha256,
            description: None,
            created_at: now,
            expires_at: lifetime.map(end),
        }
    }

    /// Returns true if the token is no longer valid at `now`.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// A token that has just been created.
pub struct NewToken {
    /// The public part of the token.
    pub id: String,
    /// The whole token.
    pub text: String,
}

impl NewToken {
    /// Builds a token from two independent sets of random bytes.
    pub fn of(id: [u8; 32], secret: [u8; 32]) -> NewToken {
        let id = Digest(id).to_string()[..ID_DIGITS].to_owned();
        let text = format!("{PREFIX}{id}_{}", Digest(secret));
        NewToken { id, text }
    }
}

/// Returns the ID of a token, or `None` if `text` does not have the form of an account's token.
pub fn token_id(text: &str) -> Option<&str> {
    let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    (is_token_id(id) && parse_hex(secret).is_some()).then_some(id)
}

/// Returns true if `text` consists of 16 lowercase hexadecimal digits.
pub fn is_token_id(text: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == ID_DIGITS && text.bytes().all(is_digit)
}

/// Returns the SHA-256 of a token, as `printf %s TOKEN | sha256sum` prints it.
pub fn sha256(token: &str) -> Digest {
    Digest(Sha256::digest(token).into())
}

/// Parses the SHA-256 of a token. The error is a message for the user.
pub fn parse_sha256(text: &str) -> Result<Digest, &'static str> {
    let digest = parse_hex(text).ok_or(
        "must be 64 hexadecimal digits, as at the start of the output of `printf %s TOKEN | \
         sha256sum`",
    )?;
    if digest == sha256("") || digest == sha256("\n") {
        return Err("is the hash of an empty token; was a variable not set?");
    }
    Ok(digest)
}

fn parse_hex(text: &str) -> Option<Digest> {
    hex::FromHex::from_hex(text).ok().map(Digest)
}

/// Parses a token's lifetime, such as `30d`. Returns `None` for `never`.
pub fn parse_lifetime(text: &str) -> Result<Option<Duration>, &'static str> {
    if text == "never" {
        return Ok(None);
    }
    let allowed = Duration::from_secs(1)..=LIFETIME_MAX;
    let lifetime = units::duration(text).filter(|lifetime| allowed.contains(lifetime));
    lifetime
        .map(Some)
        .ok_or("must be `never`, or a duration from 1s to 3650d, such as 12h or 30d")
}
