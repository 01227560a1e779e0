//! The part of a snapshot that comes from its `Discovery` resources.

use imbl::OrdSet;
use imbl::ordmap::DiffItem;
use raftgate_model::{Kind, Name, ResourceKey, State};

use crate::generated::{Generated, Rejected, generated};

/// The registries, and the resources that were generated from them. Cloning takes O(1) time.
#[derive(Debug, Clone, Default)]
pub(super) struct Registries {
    /// The `Discovery` resources that this node can read.
    pub(super) discoveries: OrdSet<Name>,
    /// The generated routes and services.
    pub(super) generated: Generated,
    /// The routes that could not be generated, with the reason.
    rejected: Rejected,
}

impl Registries {
    /// Generates the resources for `state`, and returns the former ones.
    pub(super) fn regenerate(&mut self, state: &State) -> Generated {
        let (new, rejected) = generated(state);
        self.rejected = rejected;
        std::mem::replace(&mut self.generated, new)
    }

    /// Returns the generated resources that differ from those of `old`.
    pub(super) fn changes_since<'a>(
        &'a self,
        old: &'a Registries,
    ) -> impl Iterator<Item = &'a ResourceKey> {
        old.generated.diff(&self.generated).map(|item| match item {
            DiffItem::Add(key, _)
            | DiffItem::Remove(key, _)
            | DiffItem::Update { new: (key, _), .. } => key,
        })
    }

    /// Returns the routes of one `Discovery`: those that were generated, and the others with their errors.
    pub(super) fn routes_of<'a>(
        &'a self,
        discovery: &'a Name,
    ) -> (
        impl Iterator<Item = &'a ResourceKey>,
        impl Iterator<Item = (&'a Name, Option<&'a str>)>,
    ) {
        let is_own = move |name: &Name| {
            name.as_str()
                .split_once(':')
                .is_some_and(|(owner, _)| owner == discovery.as_str())
        };
        let keys = self.generated.keys();
        let routes = keys.filter(move |key| key.kind == Kind::Route && is_own(&key.name));
        let rejected = self.rejected.iter().filter(move |(name, _)| is_own(name));
        (
            routes,
            rejected.map(|(name, reason)| (name, Some(reason.as_str()))),
        )
    }
}
