//! Keeps the numbers of regular expressions that objects need, and finds those that get fewer.
//!
//! A unit is first translated with the room that it last had, or with enough. When all are done, the
//! room is divided again, and the units whose room has changed are repeated.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use raftgate_model::managed::Budget;

use super::Unit;
use crate::server::Id;

/// A number of expressions for each object, by its creation time and identity.
pub(super) type Counts = BTreeMap<(Option<String>, Id), usize>;

#[derive(Default)]
pub(super) struct Expressions {
    wanted: BTreeMap<Unit, Counts>,
    /// The room of the objects that get fewer than they need.
    shortages: BTreeMap<Unit, Counts>,
    has_changed: bool,
}

impl Expressions {
    pub(super) fn shortages(&self, unit: &Unit) -> Option<Counts> {
        self.shortages.get(unit).cloned()
    }

    pub(super) fn set_wanted(&mut self, unit: &Unit, wanted: Counts) {
        self.has_changed |= self.wanted.remove(unit).unwrap_or_default() != wanted;
        self.wanted
            .extend((!wanted.is_empty()).then(|| (unit.clone(), wanted)));
    }

    /// Divides the room again if necessary, and returns the units whose room has changed.
    pub(super) fn divide(&mut self) -> Vec<Unit> {
        if !std::mem::take(&mut self.has_changed) {
            return Vec::new();
        }
        let claims = self
            .wanted
            .iter()
            .flat_map(|(unit, all)| all.iter().map(move |(age, count)| (age, unit, *count)));
        let mut budget = Budget::default();
        let mut new: BTreeMap<Unit, Counts> = BTreeMap::new();
        for (age, unit, count) in claims.sorted() {
            let granted = budget.grant(&age.1.namespace, count);
            if granted < count {
                new.entry(unit.clone())
                    .or_default()
                    .insert(age.clone(), granted);
            }
        }
        let old = std::mem::replace(&mut self.shortages, new);
        let all = old.keys().chain(self.shortages.keys());
        all.filter(|it| old.get(it) != self.shortages.get(it))
            .cloned()
            .collect()
    }
}
