//! The tokens that a node has verified, within a limit in bytes.
//!
//! A full cache evicts arbitrary entries. Evicting the oldest ones would leave no hit at all if more
//! callers than fit take turns.

use std::collections::HashMap;
use std::sync::Arc;

use raftgate_base::memory;
use raftgate_model::Digest;
use raftgate_model::spec::JwtMethod;
use serde_json::Value;

use super::tokens::Claims;

/// The divisor of the memory limit that gives the size of the cache.
const MEMORY_DIVISOR: u64 = 16;
/// The memory of an entry, other than its token and claims.
const ENTRY_BYTES: usize = 256;
/// The distance between two inspected entries. It is a prime, so that they are spread evenly.
const STRIDE: usize = 7919;

/// A verified token.
#[derive(Debug)]
pub(super) struct Verified {
    pub(super) method: Arc<JwtMethod>,
    /// The digest of the issuer's keys, which are fetched again long before they change.
    pub(super) keys: Digest,
    /// The expiry as Unix time in seconds, including the leeway.
    pub(super) until: u64,
    pub(super) claims: Claims,
}

#[derive(Debug, Default)]
pub(super) struct TokenCache {
    by_token: HashMap<Arc<str>, Verified, foldhash::quality::RandomState>,
    /// Each token with its size, in no order.
    tokens: Vec<(Arc<str>, usize)>,
    /// The position of the entry that was inspected last.
    position: usize,
    bytes: usize,
}

/// Estimates the memory that a value has allocated.
pub(super) fn allocated(value: &Value) -> usize {
    let own = |value| size_of::<Value>() + allocated(value);
    match value {
        Value::String(text) => text.len() + 16,
        Value::Array(items) => items.iter().map(own).sum(),
        // A map allocates room for several members at a time.
        Value::Object(members) => {
            256 + members
                .iter()
                .map(|(name, value)| 48 + name.len() + own(value))
                .sum::<usize>()
        }
        _ => 0,
    }
}

impl TokenCache {
    pub(super) fn get(&self, token: &str) -> Option<&Verified> {
        self.by_token.get(token)
    }

    pub(super) fn insert(&mut self, token: &str, verified: Verified, now: u64) {
        if let Some(old) = self.by_token.get_mut(token) {
            *old = verified;
            return;
        }
        let size = ENTRY_BYTES + token.len() + allocated(&verified.claims.0);
        // Two inspections for each new token keep the expired ones from piling up.
        let mut inspected = 0;
        let bytes_max = memory::share(MEMORY_DIVISOR);
        while !self.tokens.is_empty() && (inspected < 2 || self.bytes + size > bytes_max) {
            inspected += 1;
            self.position = (self.position + STRIDE) % self.tokens.len();
            let has_expired = self
                .get(&self.tokens[self.position].0)
                .is_none_or(|it| it.until <= now);
            if has_expired || inspected > 2 {
                let (token, size) = self.tokens.swap_remove(self.position);
                self.by_token.remove(&token);
                self.bytes -= size;
            }
        }
        let token = Arc::<str>::from(token);
        self.tokens.push((Arc::clone(&token), size));
        self.by_token.insert(token, verified);
        self.bytes += size;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use raftgate_model::spec::parse_policy;

    /// Lets `count` callers take three turns, and returns the share of misses in the last one.
    fn misses(cache: &mut TokenCache, count: usize, now: u64) -> f64 {
        let policy = json!({"authentication": {"jwt": [{"issuer": "https://login.example.com",
            "audiences": ["orders"]}]}});
        let method = parse_policy(&policy)
            .unwrap()
            .spec
            .authentication
            .unwrap()
            .jwt[0]
            .clone();
        let claims = Claims(Arc::new(json!({
            "iss": "https://login.example.com", "sub": "a".repeat(36), "aud": "orders", "exp": 1, "iat": 1,
            "jti": "a".repeat(36), "scope": "openid profile orders:read", "email": "someone@example.com",
        })));
        let mut missed = 0;
        for turn in 0..3 {
            for caller in 0..count {
                let token = format!("{now}.{caller:0800}");
                if cache.get(&token).is_none() {
                    missed += usize::from(turn == 2);
                    let verified = Verified {
                        method: Arc::clone(&method),
                        keys: Digest::of_parts([&b""[..]]),
                        until: now + 60,
                        claims: claims.clone(),
                    };
                    cache.insert(&token, verified, now);
                }
            }
        }
        missed as f64 / count as f64
    }

    #[test]
    #[ignore = "long: .ci/run runs it"]
    fn many_callers_are_remembered_within_the_limit() {
        let mut cache = TokenCache::default();
        assert_eq!(misses(&mut cache, 50_000, 0), 0.0);
        assert_eq!(misses(&mut cache, 20_000, 100), 0.0);
        assert!(cache.tokens.len() < 50_000, "expired tokens stay");
        assert!(misses(&mut cache, 80_000, 200) < 0.7);
        assert!(
            cache.bytes <= memory::share(MEMORY_DIVISOR)
                && cache.tokens.len() == cache.by_token.len()
        );
    }
}
