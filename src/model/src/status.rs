//! Documents that controllers keep next to the configuration, such as issued certificates.
//!
//! They create no revision, so a rollback or a prune never touches them. Their content is opaque
//! here: each controller owns a prefix of the keys.

use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest::{Digest, SetHash};

/// The start of the keys whose documents describe work in progress. Backups omit them.
pub const TRANSIENT: &str = "transient/";

/// Changes of status documents, which are applied together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusChanges {
    /// The term of the leader that made the changes, or `None` for a client's request. The changes
    /// have no effect after a leader has written with a later term.
    pub term: Option<u64>,
    /// Each key with its new document, or `None` to remove it.
    pub documents: Vec<(String, Option<Bytes>)>,
}

/// A kind of status document, stored as JSON under its prefix and an ID.
pub trait Stored: Serialize + DeserializeOwned {
    /// The start of the keys of these documents.
    const PREFIX: &'static str;

    /// Returns the key of the document with this ID.
    fn key(id: &str) -> String {
        format!("{}{id}", Self::PREFIX)
    }

    /// Returns the document, or `None` if it is absent or this version cannot read it.
    fn read(status: &Status, id: &str) -> Option<Self> {
        serde_json::from_slice(status.get(&Self::key(id))?).ok()
    }

    /// Returns all readable documents with their IDs.
    fn all(status: &Status) -> impl Iterator<Item = (&str, Self)> {
        let documents = status.under(Self::PREFIX);
        documents.filter_map(|(id, document)| Some((id, serde_json::from_slice(document).ok()?)))
    }

    /// Returns the change that stores the document.
    fn put(&self, id: &str) -> (String, Option<Bytes>) {
        let document = serde_json::to_vec(self).unwrap_or_default();
        (Self::key(id), Some(document.into()))
    }

    /// Returns the change that removes the document.
    fn remove(id: &str) -> (String, Option<Bytes>) {
        (Self::key(id), None)
    }
}

/// The status documents by key. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub struct Status {
    version: u64,
    term: u64,
    documents: OrdMap<String, Bytes>,
    hash: SetHash,
}

impl Status {
    /// Returns the number of commands that changed a document.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the term of the last leader that wrote.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the document with this key.
    pub fn get(&self, key: &str) -> Option<&Bytes> {
        self.documents.get(key)
    }

    /// Returns the documents whose keys start with `prefix`, each with the rest of its key.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        self.under_from(prefix, "")
    }

    /// Works like [`Status::under`], but skips the documents whose rest sorts before `first`.
    pub fn under_from<'a>(
        &'a self,
        prefix: &'a str,
        first: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> + use<'a> {
        let range = (Bound::Included([prefix, first].concat()), Bound::Unbounded);
        let documents = self.documents.range::<_, String>(range);
        documents.map_while(move |(key, document)| Some((key.strip_prefix(prefix)?, document)))
    }

    /// Returns the keys whose documents differ in `old`. Takes O(changes) time if one value was
    /// derived from the other.
    pub fn changes_since<'a>(&'a self, old: &'a Status) -> impl Iterator<Item = &'a str> {
        old.documents.diff(&self.documents).map(|item| match item {
            DiffItem::Add(key, _)
            | DiffItem::Update { new: (key, _), .. }
            | DiffItem::Remove(key, _) => key.as_str(),
        })
    }

    /// Applies `changes`, and returns true if a document changed.
    pub(super) fn apply(&mut self, changes: &StatusChanges) -> bool {
        match changes.term {
            Some(term) if term < self.term => return false,
            term => self.term = term.unwrap_or(self.term),
        }
        let before = self.hash;
        for (key, document) in &changes.documents {
            self.set(key, document.clone());
        }
        let is_changed = self.hash != before;
        self.version += u64::from(is_changed);
        is_changed
    }

    pub(crate) fn set(&mut self, key: &str, document: Option<Bytes>) {
        let digest = |document: &Bytes| Digest::of_parts([key.as_bytes(), document]);
        if let Some(old) = self.documents.remove(key) {
            self.hash.remove(digest(&old));
        }
        if let Some(document) = document {
            self.hash.insert(digest(&document));
            self.documents.insert(key.to_owned(), document);
        }
    }

    pub(super) fn restore_header(&mut self, version: u64, term: u64) {
        self.version = version;
        self.term = term;
    }

    /// Returns the part that can seed a new cluster, whose terms start again.
    pub(super) fn backup(&self) -> Status {
        let mut backup = self.clone();
        backup.term = 0;
        for (rest, _) in self.under(TRANSIENT) {
            backup.set(&format!("{TRANSIENT}{rest}"), None);
        }
        backup
    }

    /// Raises the version above any that the cluster which has left this state can have reached.
    pub(super) fn skip_versions(&mut self) {
        self.version = self.version.saturating_add(1 << 32);
    }

    pub(super) fn is_untouched(&self) -> bool {
        self.version == 0 && self.term == 0
    }

    pub(super) fn digest(&self) -> Digest {
        let [version, term] = [self.version, self.term].map(u64::to_le_bytes);
        Digest::of_parts([&version[..], &term, &self.hash.digest().0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandBody, Revision, State, StateBuilder, Timestamp};

    fn write(state: &mut State, term: Option<u64>, key: &str) {
        let documents = vec![(key.to_owned(), Some(Bytes::from_static(b"{}")))];
        state.apply(&Command {
            proposed_at: Timestamp(1),
            actor: "raftgate".to_owned(),
            body: CommandBody::ChangeStatus(StatusChanges { term, documents }),
        });
    }

    fn keys(state: &State) -> Vec<&str> {
        state.status().under("").map(|(key, _)| key).collect()
    }

    #[test]
    fn a_former_leader_cannot_write_and_a_backup_omits_work_in_progress() {
        let mut state = State::default();
        write(&mut state, Some(5), "a");
        write(&mut state, Some(4), "stale");
        write(&mut state, None, "transient/b");
        assert_eq!(keys(&state), ["a", "transient/b"]);
        assert_eq!(state.revision(), Revision::ZERO);

        let mut builder = StateBuilder::new();
        state.records().for_each(|it| builder.add(it).unwrap());
        assert_eq!(keys(&builder.finish().unwrap()), keys(&state));

        let mut restored = state.backup();
        write(&mut restored, Some(1), "c");
        assert_eq!(keys(&restored), ["a", "c"]);
    }
}
