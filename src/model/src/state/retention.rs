//! Keeps the history within its limits, and finds what it still shows despite its gaps.
//!
//! A team can change only its own resources, so its dropped revisions say nothing about the others'.
//! The latest dropped revision of each team is a status document.

use std::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::access::Scope;
use crate::{Change, HistoryEntry, ResourceKey, Revision, Version};

/// The prefix of the status documents, which the team's name follows. The name is empty for all
/// authors without a scope.
const DROPPED: &str = "history/dropped/";

impl State {
    /// Adds the newest revision, and drops others if that exceeds the limits.
    pub(super) fn extend_history(&mut self, entry: HistoryEntry) {
        self.history.insert(entry);
        if !self.shares_history() {
            return self.history.trim_oldest();
        }
        let earlier = self.status.get(DROPPED).is_none();
        let earlier = earlier.then(|| (String::new(), self.before_oldest()));
        let access = &self.access;
        let dropped = (self.history).trim_largest_share(|author| access.scope_of(author).is_some());
        if dropped.is_empty() {
            return;
        }
        for (team, revision) in earlier.into_iter().chain(dropped) {
            let key = format!("{DROPPED}{team}");
            let present = self.status.get(&key).and_then(|it| number(it));
            let latest = revision.max(present.unwrap_or_default());
            self.status.set(&key, Some(latest.to_string().into()));
        }
    }

    fn before_oldest(&self) -> Revision {
        let oldest = self.history().next();
        oldest.map_or(self.revision, |entry| {
            Revision(entry.revision.0.saturating_sub(1))
        })
    }

    /// Returns the latest revision whose changes are unknown and may matter. They may if their
    /// author has no scope, or one that `is_relevant`.
    pub fn history_start(&self, is_relevant: impl Fn(&Scope) -> bool) -> Revision {
        self.latest_unknown(&self.only_counts().collect::<Vec<_>>(), is_relevant)
    }

    fn only_counts(&self) -> impl Iterator<Item = &HistoryEntry> {
        self.history().filter(|entry| entry.omitted.is_some())
    }

    fn latest_unknown(
        &self,
        only_counts: &[&HistoryEntry],
        is_relevant: impl Fn(&Scope) -> bool,
    ) -> Revision {
        let dropped = self.status.under(DROPPED);
        let dropped = dropped.filter_map(|(team, text)| Some((team, number(text)?)));
        let unknown = dropped.chain(only_counts.iter().map(|it| (it.author(), it.revision)));
        let relevant =
            unknown.filter(|(author, _)| self.access.scope_of(author).is_none_or(&is_relevant));
        let start = self.before_oldest();
        relevant.map(|(_, revision)| revision).fold(start, Ord::max)
    }

    /// Like [`State::difference`], but skips the revisions whose changes are gone.
    pub fn kept_difference(&self, from: Revision, to: Revision) -> Vec<Change> {
        self.history.kept_difference(from, to)
    }

    /// Returns the net changes of `keys` after the revision `from`, ordered by key. Returns `None`
    /// if the history no longer shows what one of them was then.
    pub fn difference_of(
        &self,
        keys: &BTreeSet<ResourceKey>,
        from: Revision,
    ) -> Option<Vec<Change>> {
        let later = self
            .history()
            .rev()
            .take_while(|entry| entry.revision > from);
        let changes = later.flat_map(|entry| &entry.changes);
        // The oldest change of each key comes last, and so stays.
        let oldest: BTreeMap<_, _> = changes
            .filter(|change| keys.contains(&change.key))
            .map(|change| (&change.key, &change.before))
            .collect();
        let deleting: Vec<_> = self
            .only_counts()
            .filter(|it| it.counts().deleted > 0)
            .collect();
        let mut changes = Vec::new();
        for key in keys {
            let after = self.get(key).map(|resource| Version::of(resource));
            let before = oldest.get(key).map_or(&after, |it| it).clone();
            let known_since = match &before {
                Some(version) => version.revision,
                None => self.latest_unknown(&deleting, |scope| scope.owns(key.name.as_str())),
            };
            if known_since > from {
                return None;
            }
            let key = key.clone();
            changes.extend(Some(Change { key, before, after }).filter(Change::is_effective));
        }
        Some(changes)
    }
}

fn number(text: &[u8]) -> Option<Revision> {
    str::from_utf8(text).ok()?.parse().ok().map(Revision)
}
