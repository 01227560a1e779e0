//! The record of revoked API keys.
//!
//! The record consists of status documents, so that a revocation outlasts a rollback, the deletion of its consumer,
//! and the history. Authentication consults it, so a key is refused even if some consumer still has it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Status, Stored};

/// The status document of a revoked key. Its ID is the key's hash.
#[derive(Debug, Serialize, Deserialize)]
pub struct RevokedKey {}

impl Stored for RevokedKey {
    const PREFIX: &'static str = "revoked-key/";
}

/// Returns true if the API key with this hash was revoked.
pub fn is_revoked(status: &Status, hash: &str) -> bool {
    status.get(&RevokedKey::key(hash)).is_some()
}

/// Returns the indices of the revoked keys of a stored consumer.
pub fn revoked_in(status: &Status, consumer: &Value) -> impl Iterator<Item = usize> {
    hashes(consumer).filter_map(|(index, hash)| is_revoked(status, hash).then_some(index))
}

/// Returns the hashes of a stored consumer's API keys, each with its index in `apiKeys`.
fn hashes(consumer: &Value) -> impl Iterator<Item = (usize, &str)> {
    let keys = consumer["apiKeys"].as_array().into_iter().flatten();
    keys.enumerate()
        .filter_map(|(index, entry)| Some((index, entry["key"]["hash"].as_str()?)))
}

/// Returns the indices and the hashes of the keys that the stored consumer `own` has and `other` lacks.
pub fn missing_from<'a>(
    own: &'a Value,
    other: &'a Value,
) -> impl Iterator<Item = (usize, &'a str)> {
    hashes(own).filter(|(_, hash)| hashes(other).all(|(_, known)| known != *hash))
}

/// Returns the ascending indices of the revoked keys that `next` would add to the `present` consumer.
pub fn revived(status: &Status, present: &Value, next: &Value) -> Vec<usize> {
    let added = missing_from(next, present);
    let revoked = added.filter(|(_, hash)| is_revoked(status, hash));
    revoked.map(|(index, _)| index).collect()
}
