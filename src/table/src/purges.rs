//! The purges of the response cache in a snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use raftgate_model::purge::Purge;
use raftgate_model::spec::CacheSettings;
use raftgate_model::{Name, Status};

use super::attachments::AttachedPolicy;
use super::snapshot::Snapshot;

/// The purges of each route, oldest first. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct Purges {
    status: Status,
    by_route: OrdMap<String, Arc<[Purge]>>,
}

impl Purges {
    pub(super) fn follow(&mut self, status: &Status) {
        let old = std::mem::replace(&mut self.status, status.clone());
        let routes = BTreeSet::from_iter(status.changes_since(&old).filter_map(Purge::route_of));
        for route in routes {
            match Purge::of_route(status, route) {
                purges if purges.is_empty() => self.by_route.remove(route),
                purges => self.by_route.insert(route.to_owned(), purges.into()),
            };
        }
    }
}

impl Snapshot {
    /// Returns the purges that may cover a response whose fetch began at status `version`.
    pub fn purges_since(&self, route: &Name, version: u64) -> &[Purge] {
        let purges = self
            .purges
            .by_route
            .get(route.as_str())
            .map_or(&[][..], |it| it);
        &purges[purges.partition_point(|it| it.version < version)..]
    }

    /// Returns the closest policy of `chain` that has a cache, with its index.
    pub fn cache_of<'c>(
        &self,
        chain: &'c [AttachedPolicy],
    ) -> Option<(usize, &'c Arc<CacheSettings>)> {
        chain
            .iter()
            .enumerate()
            .find_map(|(index, it)| Some((index, it.spec()?.cache.as_ref()?)))
    }
}
