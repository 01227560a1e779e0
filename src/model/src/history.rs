//! The change history: the author, time, and old and new content of each revision.
//!
//! It is bounded by count and size, independently of Raft log compaction. The
//! team that uses most of it loses its oldest revisions, so the history can have gaps.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::digest::{Digest, PartsHasher};
use super::ids::{Revision, Timestamp};
use super::limits::{HISTORY_BYTES_MAX, HISTORY_REVISIONS_MAX};
use super::resource::{Resource, ResourceKey};

/// The record of the transaction that created one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The revision that the transaction created.
    pub revision: Revision,
    /// The proposer's wall-clock time.
    pub at: Timestamp,
    /// The author of the change.
    pub actor: String,
    /// The changed resources, in the order of the operations.
    pub changes: Vec<Change>,
    /// The digest of all resources at this revision.
    pub digest: Digest,
    /// The change counts, if there were too many changes to keep. `changes` is then empty.
    /// Snapshots store the counts in a separate record type
    /// ([`super::StateRecord::LargeRevision`]).
    #[serde(skip)]
    pub omitted: Option<ChangeCounts>,
}

/// The number of resources that a revision changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChangeCounts {
    /// The number of created resources.
    pub created: u64,
    /// The number of updated resources.
    pub updated: u64,
    /// The number of deleted resources.
    pub deleted: u64,
}

impl ChangeCounts {
    /// Counts one change, given whether the resource existed before and after it.
    pub fn count(&mut self, existed: bool, exists: bool) {
        match (existed, exists) {
            (false, _) => self.created += 1,
            (true, false) => self.deleted += 1,
            (true, true) => self.updated += 1,
        }
    }

    pub(super) fn add(&mut self, other: ChangeCounts) {
        self.created += other.created;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }

    /// Returns the total number of changes.
    pub fn sum(self) -> u64 {
        self.created + self.updated + self.deleted
    }
}

/// A change to one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The changed resource.
    pub key: ResourceKey,
    /// The old version, or `None` if the resource was created.
    pub before: Option<Version>,
    /// The new version, or `None` if the resource was deleted.
    pub after: Option<Version>,
}

impl Change {
    /// Returns true if the resource was created, deleted, recreated or given a different spec. A
    /// change that a later revision undid is not effective.
    pub(crate) fn is_effective(&self) -> bool {
        let content = |version: &Option<Version>| {
            version
                .as_ref()
                .map(|version| (version.created_revision, version.spec.clone()))
        };
        content(&self.before) != content(&self.after)
    }

    /// Returns the change that undoes this one.
    pub fn reversed(self) -> Change {
        Change {
            key: self.key,
            before: self.after,
            after: self.before,
        }
    }
}

/// A resource's content at some revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The revision that created the resource.
    pub created_revision: Revision,
    /// The revision that wrote this content.
    pub revision: Revision,
    /// The time of that revision, by the proposer's wall clock.
    pub updated_at: Timestamp,
    /// The spec as canonical JSON.
    pub spec: Bytes,
}

impl Version {
    pub(crate) fn of(resource: &Resource) -> Version {
        Version {
            created_revision: resource.created_revision,
            revision: resource.revision,
            updated_at: resource.updated_at,
            spec: resource.spec.clone(),
        }
    }
}

/// A spec that replaces the equal specs of some past versions of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewrite {
    /// The resource.
    pub key: ResourceKey,
    /// The revisions that wrote those versions.
    pub revisions: Vec<Revision>,
    /// The new spec as canonical JSON.
    pub spec: Bytes,
}

impl HistoryEntry {
    /// Returns the number of resources that the revision changed.
    pub fn counts(&self) -> ChangeCounts {
        self.omitted.unwrap_or_else(|| {
            let mut counts = ChangeCounts::default();
            self.changes
                .iter()
                .for_each(|change| counts.count(change.before.is_some(), change.after.is_some()));
            counts
        })
    }

    /// Returns the name of the account or token that made the change.
    pub(crate) fn author(&self) -> &str {
        self.actor.split('/').next().unwrap_or_default()
    }

    /// Returns the size that counts against [`HISTORY_BYTES_MAX`].
    pub fn byte_count(&self) -> usize {
        let version = |version: &Option<Version>| version.as_ref().map_or(0, |v| v.spec.len() + 24);
        let changes: usize = self
            .changes
            .iter()
            .map(|c| c.key.name.as_str().len() + version(&c.before) + version(&c.after) + 16)
            .sum();
        changes + self.actor.len() + 64
    }

    fn digest_of_entry(&self) -> Digest {
        // `digest` already covers the content of the revision, so only the author, the time and the
        // affected resources need to be added.
        let mut parts = PartsHasher::default();
        parts.add(&self.revision.0.to_le_bytes());
        parts.add(&self.at.0.to_le_bytes());
        parts.add(self.actor.as_bytes());
        parts.add(&self.digest.0);
        let revision = |version: &Option<Version>| {
            version
                .as_ref()
                .map_or(0, |version| version.revision.0)
                .to_le_bytes()
        };
        for change in &self.changes {
            parts.add(&u16::from(change.key.kind).to_le_bytes());
            parts.add(change.key.name.as_str().as_bytes());
            parts.add(&revision(&change.before));
            parts.add(&revision(&change.after));
        }
        if let Some(ChangeCounts {
            created,
            updated,
            deleted,
        }) = self.omitted
        {
            [created, updated, deleted]
                .iter()
                .for_each(|count| parts.add(&count.to_le_bytes()));
        }
        parts.digest()
    }
}

/// The retained revisions, oldest first.
#[derive(Debug, Clone, Default)]
pub(super) struct History {
    entries: OrdMap<Revision, Arc<HistoryEntry>>,
    /// The authors' reasons for some of the entries.
    messages: OrdMap<Revision, String>,
    /// The revisions of each author, and their total size.
    authors: OrdMap<String, (OrdSet<Revision>, usize)>,
    byte_count: usize,
    hash: super::digest::SetHash,
}

impl History {
    /// Adds a revision, whatever the limits are.
    pub(super) fn insert(&mut self, entry: HistoryEntry) {
        self.byte_count += entry.byte_count();
        self.hash.insert(entry.digest_of_entry());
        let (revisions, bytes) = self.authors.entry(entry.author().to_owned()).or_default();
        revisions.insert(entry.revision);
        *bytes += entry.byte_count();
        self.entries.insert(entry.revision, Arc::new(entry));
    }

    fn remove(&mut self, revision: Revision) -> Option<Arc<HistoryEntry>> {
        let entry = self.entries.remove(&revision)?;
        self.byte_count -= entry.byte_count();
        self.hash.remove(entry.digest_of_entry());
        if let Some(message) = self.messages.remove(&revision) {
            self.hash.remove(digest_of_message(revision, &message));
        }
        if let Some((revisions, bytes)) = self.authors.get_mut(entry.author()) {
            revisions.remove(&revision);
            *bytes -= entry.byte_count();
            if revisions.is_empty() {
                self.authors.remove(entry.author());
            }
        }
        Some(entry)
    }

    fn is_over_limits(&self) -> bool {
        self.entries.len() > 1
            && (self.entries.len() > HISTORY_REVISIONS_MAX || self.byte_count > HISTORY_BYTES_MAX)
    }

    /// Drops the oldest revisions that exceed the limits.
    pub(super) fn trim_oldest(&mut self) {
        while self.is_over_limits()
            && let Some(&(oldest, _)) = self.entries.get_min()
        {
            self.remove(oldest);
        }
    }

    /// Drops the oldest revisions of the team that uses most of an exceeded limit. The authors that
    /// are no team count as one, with an empty name. Returns each dropped revision with its team.
    pub(super) fn trim_largest_share(
        &mut self,
        is_team: impl Fn(&str) -> bool,
    ) -> Vec<(String, Revision)> {
        let mut dropped = Vec::new();
        while self.is_over_limits()
            && let Some(&(newest, _)) = self.entries.get_max()
        {
            let shares = self.shares(&is_team).into_iter();
            // A team's only revision can shrink to its counts, once. Others keep their newest one.
            let can_shrink = self.get(newest).is_some_and(|it| it.omitted.is_none());
            let shares = shares
                .filter(|(team, (_, oldest))| *oldest < newest || (can_shrink && !team.is_empty()));
            let Some((team, (_, oldest))) =
                shares.max_by_key(|(_, (size, oldest))| (*size, Reverse(*oldest)))
            else {
                break;
            };
            if oldest == newest {
                self.keep_only_counts(newest);
            } else {
                dropped.push((team.to_owned(), oldest));
                self.remove(oldest);
            }
        }
        dropped
    }

    /// Returns each team's use of the exceeded limit, and its oldest revision.
    fn shares(&self, is_team: impl Fn(&str) -> bool) -> BTreeMap<&str, (usize, Revision)> {
        let is_by_size = self.byte_count > HISTORY_BYTES_MAX;
        let mut shares = BTreeMap::new();
        for (author, (revisions, bytes)) in &self.authors {
            let team = if is_team(author) { author.as_str() } else { "" };
            let (size, oldest) = shares.entry(team).or_insert((0, Revision(u64::MAX)));
            *size += if is_by_size { *bytes } else { revisions.len() };
            *oldest = revisions.get_min().map_or(*oldest, |own| *own.min(oldest));
        }
        shares
    }

    fn keep_only_counts(&mut self, revision: Revision) {
        if let Some(entry) = self.remove(revision) {
            self.insert(HistoryEntry {
                omitted: Some(entry.counts()),
                changes: Vec::new(),
                actor: entry.actor.clone(),
                ..*entry
            });
        }
    }

    /// Replaces the specs of past versions. No digest changes, because each entry keeps the recorded one.
    pub(super) fn rewrite(&mut self, rewrites: &[Rewrite]) {
        let mut specs = BTreeMap::new();
        for rewrite in rewrites {
            for &revision in &rewrite.revisions {
                specs.insert((&rewrite.key, revision), &rewrite.spec);
            }
        }
        let is_affected = |change: &Change| {
            let mut versions = change.before.iter().chain(&change.after);
            versions.any(|version| specs.contains_key(&(&change.key, version.revision)))
        };
        let affected = self
            .iter()
            .filter(|entry| entry.changes.iter().any(is_affected));
        for mut entry in Vec::from_iter(affected.cloned()) {
            for Change { key, before, after } in &mut entry.changes {
                for version in before.iter_mut().chain(after) {
                    if let Some(&spec) = specs.get(&(&*key, version.revision)) {
                        version.spec = spec.clone();
                    }
                }
            }
            let revision = entry.revision;
            let message = self.messages.get(&revision).cloned();
            self.remove(revision);
            self.insert(entry);
            if let Some(message) = message {
                self.set_message(revision, &message);
            }
        }
    }

    /// Records the reason for a revision that has none yet.
    pub(super) fn set_message(&mut self, revision: Revision, message: &str) {
        self.hash.insert(digest_of_message(revision, message));
        self.messages.insert(revision, message.to_owned());
    }

    pub(super) fn messages(&self) -> &OrdMap<Revision, String> {
        &self.messages
    }

    pub(super) fn get(&self, revision: Revision) -> Option<&HistoryEntry> {
        self.entries.get(&revision).map(AsRef::as_ref)
    }

    /// Returns the entries before `end`, or all entries if `end` is `None`.
    pub(super) fn before(
        &self,
        end: Option<Revision>,
    ) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.entries
            .range(..end.unwrap_or(Revision(u64::MAX)))
            .map(|(_, entry)| entry.as_ref())
    }

    /// Returns the net change to each resource between the revisions `from` and `to`, or `None` if
    /// the history does not retain the changes for every revision in between.
    pub(super) fn difference(&self, from: Revision, to: Revision) -> Option<Vec<Change>> {
        let complete = self
            .between(from, to)
            .filter(|it| it.omitted.is_none())
            .count();
        (to.0.checked_sub(from.0) == Some(complete as u64)).then(|| self.kept_difference(from, to))
    }

    /// Like [`History::difference`], but skips the revisions whose changes are gone.
    pub(super) fn kept_difference(&self, from: Revision, to: Revision) -> Vec<Change> {
        let mut changes = BTreeMap::<&ResourceKey, Change>::new();
        for change in self.between(from, to).flat_map(|entry| &entry.changes) {
            changes
                .entry(&change.key)
                .and_modify(|first| first.after.clone_from(&change.after))
                .or_insert_with(|| change.clone());
        }
        changes.into_values().filter(Change::is_effective).collect()
    }

    fn between(&self, from: Revision, to: Revision) -> impl Iterator<Item = &HistoryEntry> {
        let later = self.entries.range(from.next()..).map(|(_, it)| it.as_ref());
        later.take_while(move |entry| entry.revision <= to)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &HistoryEntry> {
        self.entries.values().map(AsRef::as_ref)
    }

    pub(super) fn hash(&self) -> Digest {
        self.hash.digest()
    }
}

fn digest_of_message(revision: Revision, message: &str) -> Digest {
    Digest::of_parts([revision.0.to_le_bytes().as_slice(), message.as_bytes()])
}
