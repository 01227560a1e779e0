//! The routes of a table, by key.

use std::sync::Arc;

use raftgate_model::ResourceKey;

use super::key::text_hash;
use super::rule::CompiledRoute;
use super::trie::HashTrie;

/// Routes by their unique key. Cloning takes O(1) time, and a change takes O(log n).
#[derive(Debug, Clone, Default)]
pub(crate) struct Routes(HashTrie<Arc<CompiledRoute>>);

impl Routes {
    /// Builds the map from routes with distinct keys.
    pub(crate) fn of(routes: impl Iterator<Item = Arc<CompiledRoute>>) -> Routes {
        let mut hashed: Vec<_> = routes.map(|route| (hash(&route.key), route)).collect();
        hashed.sort_unstable_by_key(|(hash, _)| *hash);
        Routes(HashTrie::from_sorted(hashed))
    }

    pub(crate) fn get(&self, key: &ResourceKey) -> Option<&Arc<CompiledRoute>> {
        self.0.get(hash(key), |route| route.key == *key)
    }

    /// Inserts a route, replacing any route with the same key.
    pub(crate) fn insert(&mut self, route: Arc<CompiledRoute>) {
        let hash = hash(&route.key);
        match self.0.get_mut(hash, |present| present.key == route.key) {
            Some(present) => *present = route,
            None => self.0.insert(hash, route),
        }
    }

    pub(crate) fn remove(&mut self, key: &ResourceKey) -> Option<Arc<CompiledRoute>> {
        self.0.remove(hash(key), |route| route.key == *key)
    }

    /// Returns all routes in arbitrary order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        self.0.values()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Hashes a route's name and kind, because routes of different kinds may share a name.
fn hash(key: &ResourceKey) -> u64 {
    let kind = u64::from(u16::from(key.kind)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    text_hash(key.name.as_str()) ^ kind
}
