//! The entries of all workers, within `cache.memory`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use moka::ops::compute::Op;

use super::entry::{Entry, Key};
use super::flights::Flights;

/// The number of entries for one key.
const VARIANTS_MAX: usize = 16;
/// The memory that the store itself needs for a key.
const KEY_BYTES: usize = 512;
/// The part of the memory that is kept for bodies that are still arriving.
const FILL_SHARE: u64 = 8;

/// The entries for one key, newest first.
pub(crate) type Variants = Arc<[Arc<Entry>]>;

/// The place where workers find the store. It is created on first use.
#[derive(Debug, Default)]
pub(crate) struct SharedStore(Mutex<Option<Arc<Store>>>);

impl SharedStore {
    /// Returns the store. If `bytes` has changed, it is a new and empty one.
    pub(crate) fn get(&self, bytes: u64) -> Arc<Store> {
        let mut store = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        store.take_if(|it| it.bytes != bytes);
        Arc::clone(store.get_or_insert_with(|| Arc::new(Store::new(bytes))))
    }
}

#[derive(Debug)]
pub(crate) struct Store {
    bytes: u64,
    entries: moka::sync::Cache<Key, Variants, foldhash::quality::RandomState>,
    pub(crate) flights: Flights,
    /// The size of the bodies that are still arriving.
    filling: AtomicUsize,
}

/// Memory for a body that is still arriving. It is returned on drop.
pub(crate) struct Reservation {
    store: Arc<Store>,
    bytes: usize,
}

impl Reservation {
    pub(crate) fn new(store: &Arc<Store>) -> Reservation {
        Reservation {
            store: Arc::clone(store),
            bytes: 0,
        }
    }

    /// Grows to `bytes`. Returns false if the other bodies leave no room.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let added = bytes.saturating_sub(self.bytes);
        self.bytes += added;
        let total = self.store.filling.fetch_add(added, Ordering::Relaxed) + added;
        total as u64 <= self.store.bytes / FILL_SHARE
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.store.filling.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Store {
    fn new(bytes: u64) -> Store {
        let weigh = |key: &Key, variants: &Variants| {
            let size = KEY_BYTES
                + key.host.len()
                + key.target.len()
                + variants.iter().map(|it| it.size()).sum::<usize>();
            u32::try_from(size).unwrap_or(u32::MAX)
        };
        let builder = moka::sync::Cache::builder()
            .max_capacity(bytes - bytes / FILL_SHARE)
            .weigher(weigh);
        Store {
            bytes,
            entries: builder.build_with_hasher(Default::default()),
            flights: Flights::default(),
            filling: AtomicUsize::new(0),
        }
    }

    /// Returns the size of the largest body that can be stored.
    pub(crate) fn object_bytes_max(&self) -> usize {
        usize::try_from(self.bytes / FILL_SHARE).unwrap_or(usize::MAX)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.entries.weighted_size()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Variants> {
        self.entries.get(key)
    }

    /// Adds an entry, in place of the one for the same requests.
    pub(crate) fn insert(&self, key: Key, entry: &Arc<Entry>) {
        self.change(key, |old| {
            let others = old.iter().filter(|it| !it.is_same_variant(entry));
            [entry]
                .into_iter()
                .chain(others)
                .take(VARIANTS_MAX)
                .cloned()
                .collect()
        });
    }

    pub(crate) fn remove(&self, key: Key, entry: &Arc<Entry>) {
        self.change(key, |old| {
            old.iter()
                .filter(|it| !Arc::ptr_eq(it, entry))
                .cloned()
                .collect()
        });
    }

    pub(crate) fn remove_all(&self, key: &Key) {
        self.entries.invalidate(key);
    }

    fn change(&self, key: Key, changed: impl FnOnce(&[Arc<Entry>]) -> Variants) {
        self.entries.entry(key).and_compute_with(|old| {
            match changed(old.as_ref().map_or(&[], |it| it.value())) {
                none if none.is_empty() => Op::Remove,
                variants => Op::Put(variants),
            }
        });
        // Otherwise hundreds of entries could be added before the first is evicted.
        self.entries.run_pending_tasks();
    }
}
