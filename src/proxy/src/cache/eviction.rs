//! Chooses the entry that makes room for a new one.
//!
//! The owner that uses the most memory gives way, so each team keeps a fair share, and can use what the
//! others do not. Each owner's entries follow S3-FIFO (Yang et al., 2023): a new entry starts in a short
//! queue, and reaches the main one if it is used there, or returns soon after its eviction. Every entry
//! is admitted.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use raftgate_model::Name;

use super::entry::Key;

/// The part of an owner's memory that its new entries keep.
const PROBATION_SHARE: usize = 10;
/// The number of rounds for which an entry survives in the main queue without a use.
const USES_MAX: u8 = 3;

/// The team that owns a route, or `None` for the routes of admins.
pub(crate) type Owner = Option<Name>;

/// The part of a stored key that readers share with the queues.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) key: Key,
    hash: u64,
    uses: AtomicU8,
}

impl Slot {
    pub(super) fn new(key: Key, hash: u64) -> Arc<Slot> {
        Arc::new(Slot {
            key,
            hash,
            uses: AtomicU8::new(0),
        })
    }

    /// Counts a use. Popular entries cause no write, which workers would contend for.
    pub(super) fn note_use(&self) {
        let uses = self.uses.load(Ordering::Relaxed);
        if uses < USES_MAX {
            self.uses.store(uses + 1, Ordering::Relaxed);
        }
    }

    fn id(self: &Arc<Slot>) -> usize {
        Arc::as_ptr(self).addr()
    }
}

/// The place of a slot.
#[derive(Debug)]
struct Place {
    owner: Owner,
    is_main: bool,
    ticket: u64,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    /// The slots by ticket, oldest first.
    slots: BTreeMap<u64, Arc<Slot>>,
    bytes: usize,
}

/// The order of all slots.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// The short and the main queue of each owner that has entries.
    owners: HashMap<Owner, [Queue; 2]>,
    places: HashMap<usize, Place, foldhash::fast::RandomState>,
    /// The hashes of the keys that have lately left the short queues unused, oldest first.
    ghosts: VecDeque<u64>,
    is_ghost: HashSet<u64, foldhash::fast::RandomState>,
    next_ticket: u64,
    pub(super) bytes: usize,
}

impl Queues {
    /// Adds a slot, or changes its size.
    pub(super) fn put(&mut self, slot: &Arc<Slot>, owner: Owner, bytes: usize) {
        let was_main = self.remove(slot);
        let is_main = was_main || self.is_ghost.contains(&slot.hash);
        self.append(slot, owner, is_main, bytes);
    }

    fn append(&mut self, slot: &Arc<Slot>, owner: Owner, is_main: bool, bytes: usize) {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        let queue = &mut self.owners.entry(owner.clone()).or_default()[usize::from(is_main)];
        queue.slots.insert(ticket, Arc::clone(slot));
        queue.bytes += bytes;
        self.bytes += bytes;
        self.places.insert(
            slot.id(),
            Place {
                owner,
                is_main,
                ticket,
                bytes,
            },
        );
    }

    /// Removes a slot, and returns true if it was in a main queue.
    pub(super) fn remove(&mut self, slot: &Arc<Slot>) -> bool {
        self.take(slot).is_some_and(|place| place.is_main)
    }

    fn take(&mut self, slot: &Arc<Slot>) -> Option<Place> {
        let place = self.places.remove(&slot.id())?;
        let queues = self.owners.get_mut(&place.owner)?;
        let queue = &mut queues[usize::from(place.is_main)];
        queue.slots.remove(&place.ticket);
        queue.bytes -= place.bytes;
        self.bytes -= place.bytes;
        if queues.iter().all(|it| it.slots.is_empty()) {
            self.owners.remove(&place.owner);
        }
        Some(place)
    }

    /// Removes and returns the slot that should go. `incoming` are an owner's bytes that need the room.
    pub(super) fn evict(&mut self, incoming: (&Owner, usize)) -> Option<Arc<Slot>> {
        let total = |owner: &Owner, [short, main]: &[Queue; 2]| {
            short.bytes + main.bytes + if owner == incoming.0 { incoming.1 } else { 0 }
        };
        let (owner, _) = self
            .owners
            .iter()
            .max_by_key(|(owner, queues)| total(owner, queues))?;
        let owner = owner.clone();
        // Readers keep adding uses, so the search has a bound.
        for left in (0..=self.places.len() * usize::from(USES_MAX + 1)).rev() {
            let [short, main] = self.owners.get(&owner)?;
            let is_main =
                !main.slots.is_empty() && short.bytes * PROBATION_SHARE <= short.bytes + main.bytes;
            let slot = Arc::clone(if is_main { main } else { short }.slots.values().next()?);
            let place = self.take(&slot)?;
            match slot
                .uses
                .load(Ordering::Relaxed)
                .checked_sub(1)
                .filter(|_| left > 0)
            {
                Some(uses) => {
                    slot.uses.store(uses, Ordering::Relaxed);
                    self.append(&slot, place.owner, true, place.bytes);
                }
                None => {
                    if !is_main {
                        self.remember(slot.hash);
                    }
                    return Some(slot);
                }
            }
        }
        None
    }

    fn remember(&mut self, hash: u64) {
        if self.is_ghost.insert(hash) {
            self.ghosts.push_back(hash);
        }
        while self.ghosts.len() > self.places.len().max(1) {
            if let Some(oldest) = self.ghosts.pop_front() {
                self.is_ghost.remove(&oldest);
            }
        }
    }
}
