//! The entries of all workers, within `cache.memory`.
//!
//! A hit takes only the read lock of one shard. Every change first takes the lock of the [`Ledger`].

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use super::copies::{COPIED_BYTES_MIN, Copies};
use super::entry::{Entry, Key};
pub(crate) use super::eviction::Owner;
use super::eviction::{Queues, Slot};
use super::flights::Flights;
use crate::files::disk::Handle;

/// The number of entries for one key.
const VARIANTS_MAX: usize = 16;
/// The memory that the store itself needs for a key.
const KEY_BYTES: usize = 640;
/// The part of the memory that bodies may use while they arrive, apart from the teams' own shares.
const FILL_SHARE: usize = 8;
const SHARDS: usize = 64;

/// The entries for one key, newest first.
pub(crate) type Variants = Arc<[Arc<Entry>]>;

/// The place where workers find the store. It is created on first use.
#[derive(Debug, Default)]
pub(crate) struct SharedStore(Mutex<Option<Arc<Store>>>);

impl SharedStore {
    /// Returns the store. If `bytes` has changed, it is a new and empty one.
    pub(crate) fn get(&self, bytes: u64) -> Arc<Store> {
        let mut store = self.0.lock();
        store.take_if(|it| it.bytes != bytes);
        Arc::clone(store.get_or_insert_with(|| Arc::new(Store::new(bytes))))
    }
}

/// The keys and their entries, by the hash of the key. Of two keys with one hash, only one is stored.
type Shard = HashMap<u64, (Arc<Slot>, Variants), foldhash::fast::RandomState>;

#[derive(Debug)]
pub(crate) struct Store {
    bytes: u64,
    hasher: foldhash::quality::RandomState,
    shards: [RwLock<Shard>; SHARDS],
    ledger: Mutex<Ledger>,
    copies: Arc<Copies>,
    pub(crate) flights: Flights,
}

/// The use of the memory.
#[derive(Debug, Default)]
struct Ledger {
    queues: Queues,
    /// The size of each owner's bodies that are still arriving.
    filling: HashMap<Owner, usize>,
    /// The keys that have more than a URL, by the hash of that URL and their own.
    of_urls: BTreeMap<(u64, u64), Arc<Slot>>,
}

/// Memory for a body that is still arriving. It is returned on drop.
pub(crate) struct Reservation {
    store: Arc<Store>,
    owner: Owner,
    bytes: usize,
}

impl Reservation {
    pub(crate) fn new(store: &Arc<Store>, owner: Owner) -> Reservation {
        Reservation {
            store: Arc::clone(store),
            owner,
            bytes: 0,
        }
    }

    /// Grows to `bytes`, and evicts entries for that. Returns false if the other bodies leave no room.
    /// An owner can use its share of that room even if others have taken all of it.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let Some(added) = bytes.checked_sub(self.bytes).filter(|it| *it > 0) else {
            return true;
        };
        let (store, mut ledger) = (&self.store, self.store.ledger());
        let room = store.object_bytes_max();
        let own = ledger
            .filling
            .get(&self.owner)
            .map_or(0, |it| *it)
            .saturating_add(added);
        let others = ledger.filling.iter().filter(|it| *it.0 != self.owner);
        let (owners, total) = others.fold((1, own), |(count, sum), it| {
            (count + 1, sum.saturating_add(*it.1))
        });
        let fits = total <= room || (own <= room / owners && total <= store.capacity() / 2);
        if fits {
            ledger.filling.insert(self.owner.clone(), own);
            self.bytes = bytes;
            store.make_room(&mut ledger, &self.owner, 0);
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        let filling = &mut self.store.ledger().filling;
        match filling.get_mut(&self.owner) {
            Some(total) if *total > self.bytes => *total -= self.bytes,
            _ => drop(filling.remove(&self.owner)),
        }
    }
}

impl Store {
    fn new(bytes: u64) -> Store {
        Store {
            bytes,
            hasher: Default::default(),
            shards: std::array::from_fn(|_| RwLock::default()),
            ledger: Mutex::default(),
            copies: Arc::default(),
            flights: Flights::default(),
        }
    }

    fn capacity(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(usize::MAX)
    }

    /// Returns the size of the largest body that can be stored.
    pub(crate) fn object_bytes_max(&self) -> usize {
        self.capacity() / FILL_SHARE
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.ledger().queues.bytes as u64
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    fn shard(&self, hash: u64) -> &RwLock<Shard> {
        &self.shards[hash as usize % SHARDS]
    }

    fn write(&self, hash: u64) -> RwLockWriteGuard<'_, Shard> {
        self.shard(hash).write()
    }

    fn url_hash(&self, key: &Key) -> u64 {
        self.hasher.hash_one((&key.route, &key.host, &key.target))
    }

    /// Returns the entries for a key, and counts that as a use.
    pub(crate) fn get(&self, key: &Key) -> Option<Variants> {
        let hash = self.hasher.hash_one(key);
        let shard = self.shard(hash).read();
        let (slot, variants) = shard.get(&hash).filter(|it| it.0.key == *key)?;
        slot.note_use();
        Some(Arc::clone(variants))
    }

    /// Adds an entry, in place of the one for the same requests.
    pub(crate) fn insert(&self, key: Key, entry: &Arc<Entry>) {
        self.change(key, &entry.owner, |old| {
            let others = old.iter().filter(|it| !it.is_same_variant(entry));
            // The variants of one key must not evict everything else.
            let mut left = self.object_bytes_max();
            let fitting = others.take_while(|it| {
                left.checked_sub(it.size())
                    .inspect(|it| left = *it)
                    .is_some()
            });
            [entry]
                .into_iter()
                .chain(fitting)
                .take(VARIANTS_MAX)
                .cloned()
                .collect()
        });
    }

    pub(crate) fn remove(&self, key: Key, entry: &Arc<Entry>) {
        self.change(key, &entry.owner, |old| {
            old.iter()
                .filter(|it| !Arc::ptr_eq(it, entry))
                .cloned()
                .collect()
        });
    }

    /// Removes the entries for the URL of `key`, including those of all callers.
    pub(crate) fn remove_url(&self, key: &Key) {
        let mut ledger = self.ledger();
        let hash = self.url_hash(key);
        let others = Vec::from_iter(
            ledger
                .of_urls
                .range((hash, 0)..=(hash, u64::MAX))
                .map(|it| Arc::clone(it.1)),
        );
        let plain = Key {
            caller: None,
            parts: None,
            ..key.clone()
        };
        for key in others.iter().map(|it| &it.key).chain([&plain]) {
            self.unlink(&mut ledger, key);
        }
    }

    fn unlink(&self, ledger: &mut Ledger, key: &Key) {
        let hash = self.hasher.hash_one(key);
        // The bodies are freed after the lock, so that they delay no reader.
        let removed = self.write(hash).remove(&hash);
        let Some((slot, _)) = removed else {
            return;
        };
        ledger.queues.remove(&slot);
        ledger.of_urls.remove(&(self.url_hash(&slot.key), hash));
    }

    /// Returns a file with the body of a large entry, if there is room for one.
    pub(crate) fn file_of(&self, entry: &Entry) -> Option<Arc<Handle>> {
        if entry.copy.get().is_none() && entry.body.len() >= COPIED_BYTES_MIN {
            // Another worker may have been quicker.
            let _ = entry
                .copy
                .set(self.copies.add(&entry.body, self.capacity())?);
            self.make_room(&mut self.ledger(), &entry.owner, 0);
        }
        entry.copy.get().map(|copy| Arc::clone(&copy.file))
    }

    /// Evicts entries until `bytes` more of `owner` fit.
    fn make_room(&self, ledger: &mut Ledger, owner: &Owner, bytes: usize) {
        let incoming = bytes + ledger.filling.get(owner).map_or(0, |it| *it);
        let needed = bytes + self.copies.bytes() + ledger.filling.values().sum::<usize>();
        while ledger.queues.bytes + needed > self.capacity()
            && let Some(slot) = ledger.queues.evict((owner, incoming))
        {
            self.unlink(ledger, &slot.key);
        }
    }

    fn change(&self, key: Key, owner: &Owner, changed: impl FnOnce(&[Arc<Entry>]) -> Variants) {
        let mut ledger = self.ledger();
        let hash = self.hasher.hash_one(&key);
        let find = || self.write(hash).get(&hash).cloned();
        if find().is_some_and(|it| it.0.key != key) {
            self.unlink(&mut ledger, &key);
        }
        let size = |variants: &[Arc<Entry>]| {
            KEY_BYTES
                + key.host.len()
                + key.target.len()
                + variants.iter().map(|it| it.size()).sum::<usize>()
        };
        let old = find();
        let variants = changed(old.as_ref().map_or(&[], |it| &it.1));
        if variants.is_empty() {
            return self.unlink(&mut ledger, &key);
        }
        let bytes = size(&variants);
        let old_bytes = old.as_ref().map_or(0, |it| size(&it.1));
        self.make_room(&mut ledger, owner, bytes.saturating_sub(old_bytes));
        if old.is_some() && find().is_none() {
            // The key has itself been evicted, so all of its new size needs room.
            self.make_room(&mut ledger, owner, bytes);
        }
        let slot = old.map_or_else(|| Slot::new(key, hash), |it| it.0);
        ledger.queues.put(&slot, owner.clone(), bytes);
        if slot.key.caller.is_some() || slot.key.parts.is_some() {
            ledger
                .of_urls
                .insert((self.url_hash(&slot.key), hash), Arc::clone(&slot));
        }
        self.write(hash).insert(hash, (slot, variants));
    }
}

#[cfg(test)]
mod tests;
