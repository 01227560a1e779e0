//! Finds the recent revisions that have changed a resource on which a request depends.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::ops::Range;
use std::time::Instant;

use raftgate_model::schema::walk::references_in;
use raftgate_model::{Digest, Kind, Name, ResourceKey, Revision, State};

/// The number of changed resources that are kept, both for the latest revisions and for the followed ones.
const CHANGES_MAX: usize = 4_096;
/// The number of resources whose references are kept.
const RESOURCES_MAX: usize = 1_024;
/// The number of a request's dependencies.
pub(super) const USES_MAX: usize = 64;
/// The ID that a large revision changes, and that all requests depend on.
pub(super) const EVERYTHING: u64 = 0;

/// Returns a short ID of a resource, which is the same on all nodes.
pub(super) fn id_of(key: &ResourceKey) -> u64 {
    let digest = Digest::of_parts([key.kind.as_str().as_bytes(), key.name.as_str().as_bytes()]);
    u64::from_le_bytes(digest.0.first_chunk().copied().unwrap_or_default())
}

/// The recent revisions of a node.
#[derive(Debug, Default)]
pub(super) struct Changes {
    revisions: BTreeMap<Revision, Entry>,
    /// The hashes of a resource's spec before and after each of its changes.
    by_resource: BTreeMap<(u64, Revision), [u64; 2]>,
    resources: HashMap<ResourceKey, Known>,
}

#[derive(Debug)]
struct Entry {
    live_at: Instant,
    changed: Vec<u64>,
    is_skipped: bool,
}

#[derive(Debug)]
struct Known {
    revision: Option<Revision>,
    id: u64,
    references: Vec<ResourceKey>,
}

impl Changes {
    /// Adds the revisions after `after`, up to `last`.
    pub(super) fn add(&mut self, state: &State, after: Revision, last: Revision, live_at: Instant) {
        for entry in (after.0 + 1..=last.0)
            .rev()
            .take(CHANGES_MAX)
            .filter_map(|revision| state.history_at(Revision(revision)))
        {
            let changed = if entry.omitted.is_some() || entry.changes.len() > CHANGES_MAX / 4 {
                vec![(EVERYTHING, [0, 1])]
            } else {
                entry
                    .changes
                    .iter()
                    .map(|change| {
                        let specs = [&change.before, &change.after]
                            .map(|version| version.as_ref().map(|version| &version.spec));
                        (
                            id_of(&change.key),
                            specs.map(|spec| self.resources.hasher().hash_one(spec)),
                        )
                    })
                    .collect()
            };
            self.by_resource.extend(
                changed
                    .iter()
                    .map(|(id, specs)| ((*id, entry.revision), *specs)),
            );
            self.revisions.insert(
                entry.revision,
                Entry {
                    live_at,
                    changed: changed.into_iter().map(|(id, _)| id).collect(),
                    is_skipped: false,
                },
            );
        }
    }

    /// Forgets the revisions that are too old or too many.
    ///
    /// The `followed` revisions have room of their own, so that writes to other resources do not end their verdicts.
    pub(super) fn expire(
        &mut self,
        is_old: impl Fn(Instant) -> bool,
        followed: &HashSet<Revision>,
    ) {
        let mut all_changes = 0;
        let mut followed_changes = 0;
        let mut expired = Vec::new();
        for (revision, entry) in self.revisions.iter().rev() {
            all_changes += entry.changed.len();
            let mut has_room = all_changes <= CHANGES_MAX;
            if followed.contains(revision) {
                followed_changes += entry.changed.len();
                has_room |= followed_changes <= CHANGES_MAX;
            }
            if !has_room || is_old(entry.live_at) {
                expired.push(*revision);
                for id in &entry.changed {
                    self.by_resource.remove(&(*id, *revision));
                }
            }
        }
        for revision in expired {
            self.revisions.remove(&revision);
        }
    }

    pub(super) fn live_at(&self, revision: Revision) -> Option<Instant> {
        Some(self.revisions.get(&revision)?.live_at)
    }

    /// Records that some requests of a revision are not counted.
    pub(super) fn skip(&mut self, revision: Revision) {
        self.revisions
            .entry(revision)
            .and_modify(|entry| entry.is_skipped = true);
    }

    pub(super) fn is_skipped(&self, revision: Revision) -> bool {
        self.revisions
            .get(&revision)
            .is_some_and(|entry| entry.is_skipped)
    }

    /// Returns the revisions after `after`, up to `last`, each with those of the `uses` that it has changed.
    pub(super) fn touching(
        &self,
        uses: impl Iterator<Item = u64>,
        after: Revision,
        last: Revision,
    ) -> BTreeMap<Revision, Vec<u64>> {
        let mut found: BTreeMap<Revision, Vec<u64>> = BTreeMap::new();
        for id in uses.chain([EVERYTHING]).filter(|_| after < last) {
            for ((_, revision), _) in self
                .by_resource
                .range((id, Revision(after.0 + 1))..=(id, last))
            {
                found.entry(*revision).or_default().push(id);
            }
        }
        found
    }

    /// Returns true if the `revisions` together leave all `uses` as they were.
    pub(super) fn cancel_out(
        &self,
        uses: impl Iterator<Item = u64>,
        revisions: Range<Revision>,
    ) -> bool {
        uses.chain([EVERYTHING]).all(|id| {
            let mut changes = self
                .by_resource
                .range((id, revisions.start)..(id, revisions.end));
            let last = changes.clone().next_back().map(|(_, [_, after])| after);
            changes.next().map(|(_, [before, _])| before) == last
        })
    }

    /// Returns the IDs of a request's resources, and of those that they use.
    pub(super) fn with_references(
        &mut self,
        state: &State,
        mut pending: Vec<ResourceKey>,
    ) -> Vec<u64> {
        if self.resources.len() > RESOURCES_MAX {
            self.resources.clear();
        }
        let mut ids = Vec::new();
        while let Some(key) = pending.pop().filter(|_| ids.len() < USES_MAX) {
            // A request uses only one of a route's rules, and one of a listener's certificates.
            let stored = state
                .get(&key)
                .filter(|_| matches!(key.kind, Kind::Service | Kind::Policy | Kind::Discovery));
            let revision = stored.map(|stored| stored.revision);
            let read = || {
                let references = stored.into_iter().flat_map(|stored| {
                    references_in(key.kind, &stored.spec).map(|reference| reference.target)
                });
                let registry = key
                    .name
                    .as_str()
                    .split_once(':')
                    .and_then(|(registry, _)| Name::new(registry).ok());
                let registry = registry.map(|name| ResourceKey::new(Kind::Discovery, name));
                Known {
                    revision,
                    id: id_of(&key),
                    references: references.chain(registry).take(USES_MAX).collect(),
                }
            };
            let known = self.resources.entry(key.clone()).or_insert_with(read);
            if known.revision != revision {
                *known = read();
            }
            if !ids.contains(&known.id) {
                ids.push(known.id);
                pending.extend_from_slice(&known.references);
            }
        }
        ids
    }
}
