//! The routes and the services of a table, by key.

use std::sync::Arc;

use raftgate_model::{Name, ResourceKey};

use super::key::text_hash;
use super::rule::{CompiledRoute, Service};
use super::trie::HashTrie;

/// The routes of a table.
pub type Routes = ByKey<CompiledRoute>;
/// The services of a table.
pub type Services = ByKey<Service>;

/// A value that contains its own key.
pub trait Keyed {
    /// The key.
    type Key: Eq;

    /// Returns the key.
    fn key(&self) -> &Self::Key;

    /// Returns the hash under which the value is stored.
    fn hash(key: &Self::Key) -> u64;
}

impl Keyed for CompiledRoute {
    type Key = ResourceKey;

    fn key(&self) -> &ResourceKey {
        &self.key
    }

    /// Hashes a route's name and kind, because routes of different kinds may share a name.
    fn hash(key: &ResourceKey) -> u64 {
        let kind = u64::from(u16::from(key.kind)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        text_hash(key.name.as_str()) ^ kind
    }
}

impl Keyed for Service {
    type Key = Name;

    #[inline]
    fn key(&self) -> &Name {
        &self.id.name
    }

    #[inline]
    fn hash(name: &Name) -> u64 {
        text_hash(name.as_str())
    }
}

/// Values by their unique key. Cloning takes O(1) time, and a change takes O(log n).
#[derive(Debug)]
pub struct ByKey<T>(HashTrie<Arc<T>>);

impl<T> Clone for ByKey<T> {
    fn clone(&self) -> Self {
        ByKey(self.0.clone())
    }
}

impl<T> Default for ByKey<T> {
    fn default() -> Self {
        ByKey(HashTrie::default())
    }
}

impl<T: Keyed> ByKey<T> {
    /// Builds the map from values with distinct keys.
    pub(crate) fn of(values: impl Iterator<Item = Arc<T>>) -> Self {
        let mut hashed: Vec<_> = values.map(|value| (T::hash(value.key()), value)).collect();
        hashed.sort_unstable_by_key(|(hash, _)| *hash);
        ByKey(HashTrie::from_sorted(hashed))
    }

    /// Returns the value that has `key`.
    #[inline]
    pub fn get(&self, key: &T::Key) -> Option<&Arc<T>> {
        self.0.get(T::hash(key), |value| value.key() == key)
    }

    /// Inserts a value, replacing any value with the same key.
    pub(crate) fn insert(&mut self, value: Arc<T>) {
        let hash = T::hash(value.key());
        match self.0.get_mut(hash, |present| present.key() == value.key()) {
            Some(present) => *present = value,
            None => self.0.insert(hash, value),
        }
    }

    pub(crate) fn remove(&mut self, key: &T::Key) -> Option<Arc<T>> {
        self.0.remove(T::hash(key), |value| value.key() == key)
    }

    /// Returns all values in arbitrary order.
    pub fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.values()
    }

    /// Returns the values that `other` lacks, or has in another allocation. Takes O(changes) time if one map was
    /// derived from the other.
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<T>> {
        self.0.unshared(&other.0).into_iter().filter(|value| {
            let theirs = other.get(value.key());
            theirs.is_none_or(|theirs| !Arc::ptr_eq(theirs, value))
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
