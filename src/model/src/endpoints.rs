//! Dynamic endpoints, which are registered or discovered. They are replicated, but are not part of
//! the configuration.
//!
//! Changing them does not create a revision or a history entry. Each [`EndpointSource`] has its own
//! set, whose version increases by one with each command that changes the set.
//! [`Endpoints::version`] covers all sources. A writer that replaces a set passes the version it
//! started from, and a leader also passes its term, so that stale changes have no effect.

use bytes::Bytes;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};

use super::digest::{Digest, SetHash};
use super::ids::Revision;
use super::resource::Name;

/// The maximum number of endpoints per source.
pub const ENDPOINTS_PER_SOURCE_MAX: usize = 10_000;
/// The maximum number of endpoints across all sources.
pub const ENDPOINTS_MAX: usize = 100_000;
const ENDPOINTS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The maximum length of an endpoint's id, in bytes.
pub const ENDPOINT_ID_BYTES_MAX: usize = 255;
const DOCUMENT_BYTES_MAX: usize = 4 * 1024;

/// The origin of a set of dynamic endpoints.
///
/// Append new variants and never reorder them, because a variant's position is its number on disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EndpointSource {
    /// Instances that register with a service. A service that is deleted and recreated is a new
    /// source.
    Registration {
        /// The name of the service.
        service: Name,
        /// The revision that created the service.
        created_revision: Revision,
    },
    /// Instances listed by a service registry.
    Discovery {
        /// The `Discovery` resource.
        discovery: Name,
        /// The revision that created the `Discovery` resource.
        created_revision: Revision,
        /// The service's name in the registry.
        service: String,
    },
}

impl EndpointSource {
    /// Returns the pseudo-source that stores the names of all services in a registry. Its service
    /// name is empty, so it cannot collide with a real service.
    pub fn names(discovery: Name, created_revision: Revision) -> EndpointSource {
        EndpointSource::Discovery {
            discovery,
            created_revision,
            service: String::new(),
        }
    }
}

/// The key of an endpoint: its source and its id within that source.
pub type EndpointKey = (EndpointSource, String);

/// A batch of changes to dynamic endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointChanges {
    /// The term of the leader that made the changes. The changes are ignored once changes from a
    /// later term have been applied. `None` skips this check.
    pub term: Option<u64>,
    /// The changes. Each is applied or ignored independently.
    pub changes: Vec<EndpointChange>,
}

/// Changes to the endpoints of one source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointChange {
    /// The source whose endpoints change.
    pub source: EndpointSource,
    /// The source version that the changes are based on. The changes are ignored if the source is
    /// at any other version. `None` skips this check.
    pub base: Option<u64>,
    /// New or changed documents (canonical JSON), by id.
    pub put: Vec<(String, Bytes)>,
    /// The ids of the endpoints to remove.
    pub remove: Vec<String>,
}

/// All dynamic endpoints. Cloning costs O(1).
#[derive(Debug, Clone, Default)]
pub struct Endpoints {
    documents: OrdMap<EndpointKey, Bytes>,
    /// The endpoint count and version of each non-empty source.
    sources: OrdMap<EndpointSource, (u64, u64)>,
    version: u64,
    term: u64,
    byte_count: usize,
    /// The hash of the documents.
    hash: SetHash,
    /// The hash of the sources' versions.
    source_hash: SetHash,
    /// The source versions read from the snapshot header during a restore.
    restoring: OrdMap<EndpointSource, u64>,
}

impl Endpoints {
    /// Returns the overall version, which increases with each command that changes an endpoint.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns true if dynamic endpoints have never been used, in which case they are omitted from
    /// digests and snapshots.
    pub(super) fn is_untouched(&self) -> bool {
        self.version == 0 && self.term == 0
    }

    /// Returns a digest of all endpoints, their versions and the term.
    pub fn digest(&self) -> Digest {
        Digest::of_parts([
            self.version.to_le_bytes().as_slice(),
            self.term.to_le_bytes().as_slice(),
            self.hash.digest().0.as_slice(),
            self.source_hash.digest().0.as_slice(),
        ])
    }

    /// Returns the version of a source, or zero if it has no endpoints.
    pub fn source_version(&self, source: &EndpointSource) -> u64 {
        self.sources.get(source).map_or(0, |(_, version)| *version)
    }

    /// Returns the number of endpoints in a source.
    pub fn count_of(&self, source: &EndpointSource) -> usize {
        self.sources
            .get(source)
            .map_or(0, |(count, _)| *count as usize)
    }

    /// Returns the sources that have endpoints.
    pub fn sources(&self) -> impl Iterator<Item = &EndpointSource> {
        self.sources.keys()
    }

    /// Returns the number of endpoints across all sources.
    pub fn count(&self) -> usize {
        self.documents.len()
    }

    /// Returns the document of an endpoint.
    pub fn get(&self, key: &EndpointKey) -> Option<&Bytes> {
        self.documents.get(key)
    }

    /// Returns the id and document of each endpoint in a source, ordered by id.
    pub fn of<'a>(
        &'a self,
        source: &'a EndpointSource,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        let first = (source.clone(), String::new());
        let of_source = self
            .documents
            .range(first..)
            .take_while(move |((owner, _), _)| owner == source);
        of_source.map(|((_, id), document)| (id.as_str(), document))
    }

    /// Returns the key and document of every endpoint.
    pub fn iter(&self) -> impl Iterator<Item = (&EndpointKey, &Bytes)> {
        self.documents.iter()
    }

    /// Returns the endpoints that differ from `old`, each with its new document or `None` if it was
    /// removed. Costs O(changes) if one value was derived from the other.
    pub fn changes_since<'a>(
        &'a self,
        old: &'a Endpoints,
    ) -> impl Iterator<Item = (&'a EndpointKey, Option<&'a Bytes>)> {
        old.documents.diff(&self.documents).map(|item| match item {
            DiffItem::Add(key, document)
            | DiffItem::Update {
                new: (key, document),
                ..
            } => (key, Some(document)),
            DiffItem::Remove(key, _) => (key, None),
        })
    }

    /// Returns a copy with `changes` applied.
    pub fn with(&self, changes: &EndpointChanges) -> Endpoints {
        let mut endpoints = self.clone();
        endpoints.apply(changes);
        endpoints
    }

    /// Applies `changes` and returns true if any endpoint changed.
    pub(super) fn apply(&mut self, changes: &EndpointChanges) -> bool {
        if let Some(term) = changes.term {
            if term < self.term {
                return false;
            }
            self.term = term;
        }
        self.restoring.clear();
        let mut is_changed = false;
        for change in &changes.changes {
            let version = self.source_version(&change.source);
            if change.base.is_some_and(|base| base != version) {
                continue;
            }
            let mut is_source_changed = false;
            for id in &change.remove {
                is_source_changed |= self.set(&(change.source.clone(), id.clone()), None);
            }
            for (id, document) in &change.put {
                is_source_changed |= self.set(&(change.source.clone(), id.clone()), Some(document));
            }
            if is_source_changed {
                self.set_source(
                    &change.source,
                    self.count_of(&change.source) as u64,
                    version + 1,
                );
                is_changed = true;
            }
        }
        self.version += u64::from(is_changed);
        is_changed
    }

    /// Inserts or removes a document and returns true if that changed anything. A document that
    /// exceeds a limit is ignored.
    fn set(&mut self, key: &EndpointKey, document: Option<&Bytes>) -> bool {
        let present = self.documents.get(key).cloned();
        if present.as_ref() == document {
            return false;
        }
        if let Some(document) = document {
            let bytes = key.1.len() + document.len();
            let is_full = present.is_none()
                && (self.documents.len() >= ENDPOINTS_MAX
                    || self.count_of(&key.0) >= ENDPOINTS_PER_SOURCE_MAX);
            let is_large =
                key.1.len() > ENDPOINT_ID_BYTES_MAX || document.len() > DOCUMENT_BYTES_MAX;
            if is_full || is_large || self.byte_count + bytes > ENDPOINTS_BYTES_MAX {
                return false;
            }
        }
        let (mut count, version) = self.sources.get(&key.0).copied().unwrap_or_default();
        if let Some(present) = present {
            self.hash.remove(digest_of(key, &present));
            self.byte_count -= key.1.len() + present.len();
            count -= 1;
        }
        match document {
            Some(document) => {
                self.hash.insert(digest_of(key, document));
                self.byte_count += key.1.len() + document.len();
                count += 1;
                self.documents.insert(key.clone(), document.clone());
            }
            None => drop(self.documents.remove(key)),
        }
        self.set_source(&key.0, count, version);
        true
    }

    /// Records the endpoint count and version of a source, or removes the source if it is empty.
    fn set_source(&mut self, source: &EndpointSource, count: u64, version: u64) {
        let digest = |version: u64| {
            Digest::of_parts([source_bytes(source).as_slice(), &version.to_le_bytes()])
        };
        if let Some((_, present)) = self.sources.remove(source) {
            self.source_hash.remove(digest(present));
        }
        if count > 0 {
            self.source_hash.insert(digest(version));
            self.sources.insert(source.clone(), (count, version));
        }
    }

    /// Returns the snapshot header: the overall version, the term and the version of each source.
    pub(super) fn header(&self) -> (u64, u64, Vec<(EndpointSource, u64)>) {
        let versions = self
            .sources
            .iter()
            .map(|(source, (_, version))| (source.clone(), *version));
        (self.version, self.term, versions.collect())
    }

    pub(super) fn restore_header(
        &mut self,
        version: u64,
        term: u64,
        versions: Vec<(EndpointSource, u64)>,
    ) {
        self.version = version;
        self.term = term;
        self.restoring = versions.into_iter().collect();
    }

    /// Restores one endpoint from a snapshot. The header must be restored first.
    pub(super) fn restore(&mut self, key: &EndpointKey, document: &Bytes) {
        self.set(key, Some(document));
        let version = self.restoring.get(&key.0).copied().unwrap_or_default();
        self.set_source(&key.0, self.count_of(&key.0) as u64, version);
    }
}

fn source_bytes(source: &EndpointSource) -> Vec<u8> {
    match source {
        EndpointSource::Registration {
            service,
            created_revision,
        } => [
            b"registration\0".as_slice(),
            service.as_str().as_bytes(),
            b"\0",
            &created_revision.0.to_le_bytes(),
        ]
        .concat(),
        EndpointSource::Discovery {
            discovery,
            created_revision,
            service,
        } => {
            let name = discovery.as_str().as_bytes();
            [
                b"discovery\0".as_slice(),
                name,
                b"\0",
                &created_revision.0.to_le_bytes(),
                service.as_bytes(),
            ]
            .concat()
        }
    }
}

fn digest_of((source, id): &EndpointKey, document: &Bytes) -> Digest {
    Digest::of_parts([source_bytes(source).as_slice(), id.as_bytes(), document])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(created: u64) -> EndpointSource {
        EndpointSource::Registration {
            service: Name::new("s").unwrap(),
            created_revision: Revision(created),
        }
    }

    fn change(base: Option<u64>, put: &[(&str, &'static str)], remove: &[&str]) -> EndpointChange {
        let put = put
            .iter()
            .map(|(id, text)| ((*id).to_owned(), Bytes::from_static(text.as_bytes())))
            .collect();
        EndpointChange {
            source: source(1),
            base,
            put,
            remove: remove.iter().map(|id| (*id).to_owned()).collect(),
        }
    }

    #[test]
    fn stale_changes_are_ignored() {
        let mut endpoints = Endpoints::default();
        let mut apply = |term, change| {
            endpoints.apply(&EndpointChanges {
                term,
                changes: vec![change],
            })
        };
        assert!(apply(None, change(None, &[("a", "1"), ("b", "1")], &[])));
        assert!(
            !apply(None, change(None, &[("a", "1")], &["c"])),
            "nothing is new"
        );
        assert!(apply(Some(5), change(Some(1), &[("a", "2")], &["b"])));
        assert!(
            !apply(Some(5), change(Some(1), &[("c", "1")], &[])),
            "the source version is stale"
        );
        assert!(
            !apply(Some(4), change(None, &[("c", "1")], &[])),
            "the term is stale"
        );
        assert!(apply(None, change(None, &[("c", "1")], &[])));
        let source = source(1);
        let found: Vec<_> = endpoints
            .of(&source)
            .map(|(id, document)| (id, document.as_ref()))
            .collect();
        assert_eq!(found, [("a", b"2".as_slice()), ("c", b"1")]);
        assert_eq!(
            (
                endpoints.version(),
                endpoints.source_version(&source),
                endpoints.count_of(&source)
            ),
            (3, 3, 2)
        );
    }

    #[test]
    fn limits_apply_and_a_restored_copy_is_identical() {
        let mut endpoints = Endpoints::default();
        let put = (0..ENDPOINTS_PER_SOURCE_MAX + 5)
            .map(|number| (format!("{number:05}"), Bytes::from_static(b"{}")))
            .collect();
        let many = EndpointChange {
            source: source(1),
            base: None,
            put,
            remove: Vec::new(),
        };
        assert!(endpoints.apply(&EndpointChanges {
            term: Some(1),
            changes: vec![many]
        }));
        assert_eq!(endpoints.count_of(&source(1)), ENDPOINTS_PER_SOURCE_MAX);
        let large = Bytes::from(vec![b'x'; DOCUMENT_BYTES_MAX + 1]);
        let large = EndpointChange {
            source: source(2),
            base: None,
            put: vec![("a".to_owned(), large)],
            remove: Vec::new(),
        };
        assert!(!endpoints.apply(&EndpointChanges {
            term: None,
            changes: vec![large]
        }));
        let (version, term, versions) = endpoints.header();
        let mut copy = Endpoints::default();
        copy.restore_header(version, term, versions);
        endpoints
            .iter()
            .for_each(|(key, document)| copy.restore(key, document));
        assert_eq!(
            (copy.digest(), copy.version(), copy.byte_count),
            (endpoints.digest(), 1, endpoints.byte_count)
        );
        assert_eq!(copy.changes_since(&endpoints).count(), 0);
    }
}
