//! Tracks which path and host depths are in use, so that lookups probe only those.

use raftgate_model::spec::PathMatchType;

/// The number of patterns at each depth. The depth is the number of path elements or host labels.
pub(crate) type DepthCounts = Counts<u16>;

/// The number of a host's path patterns for each match type and depth.
pub(crate) type KindCounts = Counts<KindDepth>;

/// A path match type, and a depth that lookups must probe for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KindDepth {
    kind: PathMatchType,
    depth: u16,
}

impl KindDepth {
    pub(crate) fn new(kind: PathMatchType, depth: usize) -> KindDepth {
        KindDepth {
            kind,
            depth: narrow(depth),
        }
    }
}

/// The placeholder for an empty count.
impl Default for KindDepth {
    fn default() -> KindDepth {
        KindDepth {
            kind: PathMatchType::Exact,
            depth: 0,
        }
    }
}

/// The number of occurrences of each key.
///
/// There are few keys, because a path has at most 1,024 characters. Usually there is only one key,
/// which is stored inline to save a pointer dereference on each lookup.
///
/// Invariant: `others` is sorted, has no zero counts, and contains only keys less than `greatest`.
/// A zero count in `greatest` means that the collection is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Counts<K> {
    greatest: Count<K>,
    others: Box<[Count<K>]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Count<K> {
    key: K,
    count: u32,
}

impl<K: Ord + Copy + Default> Counts<K> {
    pub(crate) fn add(&mut self, key: K) {
        match self.find(key) {
            Some(found) => found.count += 1,
            None => self.change(|all| all.push(Count { key, count: 1 })),
        }
    }

    pub(crate) fn remove(&mut self, key: K) {
        let found = self
            .find(key)
            .expect("a pattern is counted before it is removed");
        found.count -= 1;
        if found.count == 0 {
            self.change(|_| {});
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.greatest.count == 0
    }

    /// Returns the greatest key, if there is one.
    fn greatest(&self) -> Option<K> {
        (!self.is_empty()).then_some(self.greatest.key)
    }

    fn find(&mut self, key: K) -> Option<&mut Count<K>> {
        let mut all = std::iter::once(&mut self.greatest).chain(&mut self.others);
        all.find(|present| present.key == key && present.count > 0)
    }

    /// Applies `change` to the list of counts and restores the invariant.
    fn change(&mut self, change: impl FnOnce(&mut Vec<Count<K>>)) {
        let mut all: Vec<Count<K>> = self.others.iter().copied().chain([self.greatest]).collect();
        change(&mut all);
        all.retain(|present| present.count > 0);
        all.sort_unstable_by_key(|present| present.key);
        self.greatest = all.pop().unwrap_or_default();
        self.others = all.into();
    }
}

impl DepthCounts {
    pub(crate) fn contains(&self, depth: usize) -> bool {
        let depth = narrow(depth);
        self.greatest() == Some(depth) || self.others.iter().any(|present| present.key == depth)
    }

    /// Returns the greatest depth, or 0 if there is none.
    pub(crate) fn max(&self) -> usize {
        usize::from(self.greatest.key)
    }
}

impl KindCounts {
    pub(crate) fn has(&self, kind: PathMatchType) -> bool {
        self.deepest_first(kind).next().is_some()
    }

    /// Returns the depths of one match type in descending order.
    pub(crate) fn deepest_first(&self, kind: PathMatchType) -> impl Iterator<Item = usize> {
        let greatest = self.greatest().filter(|greatest| greatest.kind == kind);
        let others = if self.others.is_empty() {
            &[]
        } else {
            let from = self
                .others
                .partition_point(|present| present.key.kind < kind);
            let to = self
                .others
                .partition_point(|present| present.key.kind <= kind);
            &self.others[from..to]
        };
        greatest
            .into_iter()
            .chain(others.iter().rev().map(|present| present.key))
            .map(|key| usize::from(key.depth))
    }
}

/// Converts a depth to `u16`. Depths always fit, because route paths and hostnames are far shorter
/// than 65,536 bytes.
pub(crate) fn narrow(depth: usize) -> u16 {
    u16::try_from(depth).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_its_depths_deepest_first() {
        use PathMatchType::{Exact, PathPrefix, PathTemplate, RegularExpression};
        let mut counts = KindCounts::default();
        let all = [
            (PathPrefix, 1),
            (PathTemplate, 3),
            (PathPrefix, 4),
            (Exact, 0),
            (PathTemplate, 1),
            (PathPrefix, 4),
        ];
        all.iter()
            .for_each(|(kind, depth)| counts.add(KindDepth::new(*kind, *depth)));
        let depths = |counts: &KindCounts, kind| counts.deepest_first(kind).collect::<Vec<_>>();
        assert_eq!(depths(&counts, PathPrefix), [4, 1]);
        assert_eq!(depths(&counts, PathTemplate), [3, 1]);
        assert_eq!(depths(&counts, RegularExpression), [0; 0]);
        assert!(counts.has(Exact) && !counts.has(RegularExpression));
        counts.remove(KindDepth::new(PathPrefix, 4));
        assert_eq!(depths(&counts, PathPrefix), [4, 1]);
        counts.remove(KindDepth::new(PathPrefix, 4));
        assert_eq!(depths(&counts, PathPrefix), [1]);
        [
            (PathPrefix, 1),
            (PathTemplate, 3),
            (Exact, 0),
            (PathTemplate, 1),
        ]
        .iter()
        .for_each(|(kind, depth)| counts.remove(KindDepth::new(*kind, *depth)));
        assert!(counts.is_empty() && counts == KindCounts::default());
    }
}
