//! Reads the users and hashes in the Secret of `auth-secret`.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::Kind;
use raftgate_model::managed::validated;
use serde_json::json;

/// The maximum number of rounds of SHA-crypt, which takes about as long as the highest cost of bcrypt.
const ROUNDS_MAX: u32 = 1_000_000;

/// A format of hashes that nodes can verify.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Bcrypt,
    /// MD5-crypt, or Apache's variant apr1.
    Md5,
    /// SHA-crypt, with SHA-256 or SHA-512.
    Sha,
}

impl Format {
    /// Returns the format of a user's hash, or `None` if the user cannot log in.
    pub(crate) fn of(username: &str, hash: &str) -> Option<Format> {
        let is_digest = |text: &str, length| {
            text.len() == length
                && text
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"./".contains(&it))
        };
        let mut parts = Vec::from_iter(hash.split('$'));
        if let ["", "5" | "6", rounds, _, _] = parts[..] {
            rounds
                .strip_prefix("rounds=")?
                .parse()
                .ok()
                .filter(|it| (1000..=ROUNDS_MAX).contains(it))?;
            parts.remove(2);
        }
        let (format, mut entry) = match parts[..] {
            ["", "1" | "apr1", salt, digest] if salt.len() <= 8 && is_digest(digest, 22) => {
                (Format::Md5, json!({"password": "any"}))
            }
            ["", size @ ("5" | "6"), salt, digest]
                if salt.len() <= 16 && is_digest(digest, if size == "5" { 43 } else { 86 }) =>
            {
                (Format::Sha, json!({"password": "any"}))
            }
            _ => (Format::Bcrypt, json!({"hash": hash})),
        };
        entry["username"] = username.into();
        validated(Kind::Consumer, json!({"passwords": [entry]}))
            .is_ok()
            .then_some(format)
    }
}

/// Returns the hash of each user. As in nginx, the first line of a user counts.
pub(crate) fn users(entries: &BTreeMap<String, String>, is_map: bool) -> BTreeMap<&str, &str> {
    if is_map {
        return entries
            .iter()
            .map(|(name, hash)| (name.as_str(), hash.trim()))
            .collect();
    }
    let file = entries
        .get("auth")
        .map_or("", |it| it.trim_start_matches('\u{feff}'));
    let lines = file.lines().rev().filter(|it| !it.starts_with('#'));
    lines
        .filter_map(|line| line.trim().split(':').next_tuple())
        .collect()
}
