//! Scans the documents for references to a resource that is about to be deleted.
//!
//! There is no reverse index, because it would cost memory for every route and time for every route
//! change, and only deletes would benefit.

use std::collections::{BTreeMap, BTreeSet};

use memchr::memmem::Finder;
use raftgate_model::schema::walk::references;
use raftgate_model::{Kind, Resource, ResourceKey};

use crate::snapshot::Snapshot;

/// The maximum number of referring resources that are listed by name.
const USERS_NAMED_MAX: usize = 3;

/// The maximum number of names to search for before parsing a document. With more names, parsing
/// every document is cheaper.
const SEARCHED_MAX: usize = 32;

/// The resources that refer to a given resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    /// The first three referring resources, ordered by kind and name.
    pub named: BTreeSet<ResourceKey>,
    /// The total number of referring resources.
    pub count: usize,
}

impl References {
    fn add(&mut self, key: &ResourceKey) {
        self.count += 1;
        let is_among_first =
            self.named.len() < USERS_NAMED_MAX || self.named.last().is_some_and(|last| key < last);
        if is_among_first {
            self.named.insert(key.clone());
            if self.named.len() > USERS_NAMED_MAX {
                self.named.pop_last();
            }
        }
    }
}

impl Snapshot {
    /// Returns the references to each resource in `deleted`, ignoring references from resources for
    /// which `is_excluded` returns true.
    pub fn users_of<'g>(
        &self,
        deleted: &'g BTreeSet<ResourceKey>,
        is_excluded: impl Fn(&ResourceKey) -> bool,
    ) -> BTreeMap<&'g ResourceKey, References> {
        // Stored documents are canonical, so they contain a name without escapes.
        let names: Vec<Finder<'_>> = deleted
            .iter()
            .take(SEARCHED_MAX + 1)
            .map(|key| Finder::new(key.name.as_str()))
            .collect();
        let may_refer = |resource: &Resource| {
            names.len() > SEARCHED_MAX
                || names.iter().any(|name| name.find(&resource.spec).is_some())
        };
        let deleted_kinds: BTreeSet<Kind> = deleted.iter().map(|key| key.kind).collect();
        let candidates = Kind::ALL
            .into_iter()
            .filter(|kind| {
                deleted_kinds
                    .iter()
                    .any(|target| kind.info().can_refer_to(*target))
            })
            .flat_map(|kind| self.source.resources_after(kind, None))
            .filter(|resource| may_refer(resource) && !is_excluded(&resource.key));
        let mut users: BTreeMap<&ResourceKey, References> = BTreeMap::new();
        for resource in candidates {
            let Ok(spec) = serde_json::from_slice(&resource.spec) else {
                continue;
            };
            let targets: BTreeSet<&ResourceKey> = references(resource.key.kind, &spec)
                .iter()
                .filter_map(|found| deleted.get(&found.target))
                .collect();
            for target in targets {
                users.entry(target).or_default().add(&resource.key);
            }
        }
        users
    }
}
