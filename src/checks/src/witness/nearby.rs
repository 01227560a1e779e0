//! Finds the matches that may overlap with one, without visiting the others.

use std::collections::BTreeMap;
use std::ops::Bound;

use itertools::Either;

use super::changes::Area;
use raftgate_table::index::ANY_HOST;

/// Values by the text with which their paths start.
pub(super) struct ByStart<T>(BTreeMap<String, Vec<T>>);

impl<T> Default for ByStart<T> {
    fn default() -> Self {
        ByStart(BTreeMap::new())
    }
}

impl<T> ByStart<T> {
    pub(super) fn at(&mut self, start: &str) -> &mut Vec<T> {
        self.0.entry(start.to_owned()).or_default()
    }

    /// Returns the values whose paths may include this one.
    fn above(&self, path: &str) -> impl Iterator<Item = &T> {
        (0..=path.len())
            .filter_map(|end| self.0.get(path.get(..end)?))
            .flatten()
    }

    /// Returns the values that may have a path with this start.
    pub(super) fn near(&self, start: &str) -> impl Iterator<Item = &T> {
        let later = self
            .0
            .range::<str, _>((Bound::Excluded(start), Bound::Unbounded));
        let below = later.take_while(move |(own, _)| own.starts_with(start));
        self.above(start)
            .chain(below.flat_map(|(_, values)| values))
    }
}

/// Areas by their host, or under [`ANY_HOST`] if that is a wildcard.
#[derive(Default)]
pub(super) struct ByHost<'t>(BTreeMap<&'t str, ByStart<Area<'t>>>);

impl<'t> ByHost<'t> {
    pub(super) fn add(&mut self, area: Area<'t>) {
        self.add_at(area, area.start);
    }

    /// Adds an area under another start than that of its paths.
    pub(super) fn add_at(&mut self, area: Area<'t>, start: &str) {
        let key = if area.host.starts_with('*') {
            ANY_HOST
        } else {
            area.host
        };
        self.0.entry(key).or_default().at(start).push(area);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the areas that may have a request in common with `other`.
    pub(super) fn near(&self, other: Area<'t>) -> impl Iterator<Item = &Area<'t>> {
        self.near_at(other.host, other.start)
    }

    /// Returns the areas that may have this host, and a path with this start.
    pub(super) fn near_at(&self, host: &str, start: &str) -> impl Iterator<Item = &Area<'t>> {
        let hosts = if host.starts_with('*') {
            Either::Left(self.0.values())
        } else {
            Either::Right(
                [self.0.get(host), self.0.get(ANY_HOST)]
                    .into_iter()
                    .flatten(),
            )
        };
        hosts.flat_map(move |areas| areas.near(start))
    }
}
