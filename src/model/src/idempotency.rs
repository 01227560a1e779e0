//! The idempotency memory, which keeps a retried write from being applied twice, even across leader
//! changes.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::command::IdempotencyKey;
use super::digest::{Digest, SetHash};
use super::ids::Timestamp;
use super::limits::{IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_KEYS_MAX, IDEMPOTENCY_RETENTION};
use super::outcome::Outcome;

/// A remembered request and its outcome. Refusals are remembered too, so a retry always gets the
/// same response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// The client's key and the hash of its request.
    pub key: IdempotencyKey,
    /// The outcome of the first attempt.
    pub outcome: Outcome,
    /// The value of the state's clock when the request was recorded.
    pub at: Timestamp,
    /// The insertion order, which breaks ties between equal timestamps.
    pub sequence: u64,
}

impl Remembered {
    fn byte_count(&self) -> usize {
        let outcome = match &self.outcome {
            Outcome::Applied { results, .. } => results
                .iter()
                .map(|item| item.key.name.as_str().len() + 32)
                .sum(),
            Outcome::Refused { .. } => 512,
        };
        self.key.scoped_key.len() + outcome + 96
    }

    fn digest(&self) -> Digest {
        Digest::of_parts([
            self.key.scoped_key.as_bytes(),
            self.key.request_sha256.as_slice(),
            self.at.0.to_le_bytes().as_slice(),
            self.outcome.revision().0.to_le_bytes().as_slice(),
            [u8::from(matches!(self.outcome, Outcome::Applied { .. }))].as_slice(),
        ])
    }
}

/// The result of looking up an idempotency key.
pub(super) enum Lookup {
    /// The key is unknown.
    New,
    /// The key was used for the same request, which had this outcome.
    Same(Outcome),
    /// The key was used for a different request.
    Other,
}

/// The remembered requests, indexed by key and by expiry order.
#[derive(Debug, Clone, Default)]
pub(super) struct IdempotencyMemory {
    by_key: OrdMap<Arc<str>, Arc<Remembered>>,
    by_age: OrdMap<(Timestamp, u64), Arc<str>>,
    byte_count: usize,
    next_sequence: u64,
    hash: SetHash,
}

impl IdempotencyMemory {
    pub(super) fn look_up(&self, key: &IdempotencyKey) -> Lookup {
        match self.by_key.get(key.scoped_key.as_str()) {
            None => Lookup::New,
            Some(known) if known.key.request_sha256 == key.request_sha256 => {
                Lookup::Same(known.outcome.clone())
            }
            Some(_) => Lookup::Other,
        }
    }

    /// Removes the entries that are older than the retention period.
    pub(super) fn expire(&mut self, clock: Timestamp) {
        let retention = IDEMPOTENCY_RETENTION.as_millis() as u64;
        while let Some(((at, sequence), key)) = self.by_age.get_min().cloned() {
            if at.plus_millis(retention) >= clock {
                break;
            }
            self.by_age.remove(&(at, sequence));
            if let Some(known) = self.by_key.remove(&key) {
                self.byte_count -= known.byte_count();
                self.hash.remove(known.digest());
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns true if there is room to record another request. This is checked before the request
    /// is applied.
    pub(super) fn has_room(&self) -> bool {
        self.by_key.len() < IDEMPOTENCY_KEYS_MAX && self.byte_count < IDEMPOTENCY_BYTES_MAX
    }

    /// Returns true if a team may add a request. All teams may use three quarters of the memory, and
    /// one team half of that.
    pub(super) fn has_room_for_team(&self, team: &str) -> bool {
        let eighths = |count: usize, bytes: usize| {
            (count * 8 / IDEMPOTENCY_KEYS_MAX).max(bytes * 8 / IDEMPOTENCY_BYTES_MAX)
        };
        match eighths(self.by_key.len(), self.byte_count) {
            ..3 => true,
            6.. => false,
            _ => {
                let is_own =
                    |it: &&Remembered| it.key.scoped_key.split(['/', '\0']).next() == Some(team);
                let own = self.iter().filter(is_own).map(Remembered::byte_count);
                let (count, bytes) =
                    own.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
                eighths(count, bytes) < 3
            }
        }
    }

    pub(super) fn remember(&mut self, key: IdempotencyKey, outcome: Outcome, at: Timestamp) {
        let sequence = self.next_sequence;
        self.restore(Remembered {
            key,
            outcome,
            at,
            sequence,
        });
    }

    /// Inserts an entry with its existing sequence number, for example from a snapshot.
    pub(super) fn restore(&mut self, remembered: Remembered) {
        let key: Arc<str> = Arc::from(remembered.key.scoped_key.as_str());
        self.next_sequence = self
            .next_sequence
            .max(remembered.sequence.saturating_add(1));
        self.byte_count += remembered.byte_count();
        self.hash.insert(remembered.digest());
        self.by_age
            .insert((remembered.at, remembered.sequence), Arc::clone(&key));
        self.by_key.insert(key, Arc::new(remembered));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Remembered> {
        self.by_key.values().map(AsRef::as_ref)
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    pub(super) fn set_next_sequence(&mut self, next_sequence: u64) {
        self.next_sequence = next_sequence;
    }

    pub(super) fn hash(&self) -> Digest {
        self.hash.digest()
    }
}
