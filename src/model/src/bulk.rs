//! Applies the operations of a large activated upload in parallel.
//!
//! Each operation changes a different resource, so its effect depends only on the state before the
//! upload. Computing the effects and their digests is most of the work, so it is spread across all
//! cores, and the results are then merged into the state. This matters because a node may have to
//! replay a million operations from its log at startup.

use std::sync::Arc;

use super::command::Operation;
use super::digest::SetHash;
use super::history::ChangeCounts;
use super::ids::{Revision, Timestamp};
use super::parallel::in_parts;
use super::resource::{Resource, ResourceKey};
use super::state::{Effect, State, digest_of_resource};

/// The combined effects of one slice of the operations.
#[derive(Default)]
struct Effects<'o> {
    changed: Vec<(&'o ResourceKey, Option<Arc<Resource>>)>,
    counts: ChangeCounts,
    /// The hash of the new versions of the resources.
    added: SetHash,
    /// The hash of the old versions of the resources.
    removed: SetHash,
}

impl State {
    /// Applies operations that each change a different resource, and counts the changes.
    pub(super) fn apply_many(
        &mut self,
        operations: &[&Operation],
        next: Revision,
        at: Timestamp,
    ) -> ChangeCounts {
        let parts = in_parts(operations, |part| self.effects(part, next, at));
        let mut counts = ChangeCounts::default();
        for part in parts {
            counts.add(part.counts);
            // The hash of a set is the sum of its members' hashes, so the parts can be combined.
            self.hash_mut().insert(part.added.digest());
            self.hash_mut().remove(part.removed.digest());
            part.changed
                .into_iter()
                .for_each(|(key, resource)| self.set(key, resource));
        }
        counts
    }

    fn effects<'o>(
        &self,
        operations: &[&'o Operation],
        next: Revision,
        at: Timestamp,
    ) -> Effects<'o> {
        let mut effects = Effects::default();
        for operation in operations {
            let Some(Effect { before, after }) = self.effect(operation, next, at) else {
                continue;
            };
            effects.counts.count(before.is_some(), after.is_some());
            before
                .iter()
                .for_each(|resource| effects.removed.insert(digest_of_resource(resource)));
            after
                .iter()
                .for_each(|resource| effects.added.insert(digest_of_resource(resource)));
            effects.changed.push((operation.key(), after));
        }
        effects
    }
}
