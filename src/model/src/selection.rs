//! A part of the resources, chosen by name prefix and kind.

use std::fmt;
use std::sync::Arc;

use itertools::Itertools as _;

use super::{Kind, Name, Resource, ResourceKey, State};

/// The resources that have one of several kinds and one of several name prefixes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// Sorted. No prefix starts with another, so their ranges of names do not overlap.
    prefixes: Vec<String>,
    /// In the order of [`Kind::ALL`].
    kinds: Vec<Kind>,
}

impl Default for Selection {
    /// Returns the selection of all resources.
    fn default() -> Selection {
        Selection {
            prefixes: vec![String::new()],
            kinds: Kind::ALL.into(),
        }
    }
}

impl Selection {
    /// Keeps only the resources whose name starts with one of `prefixes`.
    #[must_use]
    pub fn with_prefixes(self, prefixes: &[impl AsRef<str>]) -> Selection {
        let own = self.prefixes.iter().map(String::as_str);
        let pairs = own.cartesian_product(prefixes.iter().map(AsRef::as_ref));
        let longer = pairs.filter_map(|(one, other)| match one.starts_with(other) {
            true => Some(one),
            false => other.starts_with(one).then_some(other),
        });
        let mut prefixes: Vec<String> = longer.map(str::to_owned).sorted().collect();
        prefixes.dedup_by(|later, kept| later.starts_with(kept.as_str()));
        Selection { prefixes, ..self }
    }

    /// Keeps only the resources of the kinds that satisfy `is_wanted`.
    #[must_use]
    pub fn with_kinds(mut self, is_wanted: impl Fn(Kind) -> bool) -> Selection {
        self.kinds.retain(|kind| is_wanted(*kind));
        self
    }

    /// Returns true if every resource is selected.
    pub fn is_all(&self) -> bool {
        *self == Selection::default()
    }

    /// Returns true if no resource can be selected.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() || self.kinds.is_empty()
    }

    /// Returns true if the resource with this key is selected.
    pub fn contains(&self, key: &ResourceKey) -> bool {
        let has_prefix = |prefix: &String| key.name.as_str().starts_with(prefix);
        self.kinds.contains(&key.kind) && self.prefixes.iter().any(has_prefix)
    }

    /// Returns the selected resources of one kind whose names sort after `after`, ordered by name.
    /// The resources that are not selected are not visited.
    pub fn resources_after<'a>(
        &'a self,
        state: &'a State,
        kind: Kind,
        after: Option<&'a Name>,
    ) -> impl Iterator<Item = &'a Arc<Resource>> {
        let is_selected = self.kinds.contains(&kind);
        let prefixes = self.prefixes.iter().filter(move |_| is_selected);
        prefixes.flat_map(move |prefix| state.resources_with_prefix(kind, prefix, after))
    }

    /// Returns all selected resources.
    pub fn resources<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Arc<Resource>> {
        let kinds = self.kinds.iter();
        kinds.flat_map(move |kind| self.resources_after(state, *kind, None))
    }
}

/// Describes the restrictions, as in `kind Route and prefix "shop-"`.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = Selection::default();
        let kinds = self.kinds.iter().format(" or ");
        let prefixes = self.prefixes.iter().map(|prefix| format!("{prefix:?}"));
        let parts = [
            (self.kinds != all.kinds).then(|| format!("kind {kinds}")),
            (self.prefixes != all.prefixes).then(|| format!("prefix {}", prefixes.format(" or "))),
        ];
        write!(f, "{}", parts.into_iter().flatten().format(" and "))
    }
}

/// Checks that a name can start with `prefix`. An empty prefix is rejected, because it is probably
/// an unset variable and would select everything.
pub fn check_prefix(prefix: &str) -> Result<(), String> {
    if prefix.is_empty() {
        return Err("a prefix must not be empty".to_owned());
    }
    if prefix.contains('*') {
        return Err("a prefix is not a pattern: omit the `*`, as in \"shop-\"".to_owned());
    }
    match Name::new(&format!("{prefix}0")) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("no name can start with this prefix: {error}")),
    }
}
