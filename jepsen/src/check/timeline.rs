//! The value of each route at each revision, according to the writes that definitely happened.
//!
//! For some effects, only an upper bound R on the revision is known: a proxied response at revision
//! R showed the value, or a retry at R reported no change. Such an effect is placed at R, because
//! its value was definitely present from then on and was not seen earlier.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::effect::Effects;
use crate::history::{Key, Value};

/// One value of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    /// The revision from which the value was definitely present.
    pub(crate) revision: u64,
    /// Whether the value was written at exactly `revision`. If false, `revision` is only an upper
    /// bound. If two entries share a revision, the exact entry takes precedence.
    pub(crate) exact: bool,
    /// The index of the write in [`Effects::all`].
    pub(crate) effect: usize,
    pub(crate) value: Value,
}

/// Values of all routes by revision.
#[derive(Debug)]
pub(crate) struct Timeline {
    by_key: HashMap<Key, Vec<Entry>>,
    /// The routes, ordered by the revision at which they first exist.
    created: BTreeSet<(u64, Key)>,
    /// The routes that a write with an unknown revision may have changed.
    unsure: HashSet<Key>,
}

impl Timeline {
    /// Builds the timeline from all effects that definitely happened.
    pub(crate) fn build(effects: &Effects<'_>) -> Timeline {
        let mut by_key: HashMap<Key, Vec<Entry>> = HashMap::new();
        let mut unsure = HashSet::new();
        for (at, effect) in effects.all.iter().enumerate() {
            for &(key, value) in effect.writes {
                if effect.happened() {
                    let revision = effect.revision.unwrap_or(effect.latest);
                    by_key.entry(key).or_default().push(Entry {
                        revision,
                        exact: effect.revision.is_some(),
                        effect: at,
                        value,
                    });
                }
                if effect.possible && effect.revision.is_none() {
                    unsure.insert(key);
                }
            }
        }
        let mut created = BTreeSet::new();
        for (key, entries) in &mut by_key {
            entries.sort_unstable();
            created.insert((entries[0].revision, *key));
        }
        Timeline {
            by_key,
            created,
            unsure,
        }
    }

    /// Returns a route's value at `revision`.
    pub(crate) fn held(&self, key: Key, revision: u64) -> Option<Entry> {
        let entries = self.by_key.get(&key)?;
        let after = entries.partition_point(|entry| entry.revision <= revision);
        after.checked_sub(1).map(|last| entries[last])
    }

    /// Returns the routes that existed at `revision`.
    pub(crate) fn existing(&self, revision: u64) -> impl Iterator<Item = Key> + '_ {
        self.created
            .range(..=(revision, Key::MAX))
            .map(|(_, key)| *key)
    }

    /// Returns true if a write with an unknown revision may have changed this route.
    pub(crate) fn is_unsure(&self, key: Key) -> bool {
        self.unsure.contains(&key)
    }
}
