//! Limits the number of routes that have their own counters.
//!
//! A counter and its labels use two kilobytes of memory and add one line to each scrape. A table
//! may have a million routes, and counters for all of them would use more memory than the table
//! itself. So the first routes to receive requests are counted by name, and all others share one
//! label.

use std::collections::HashSet;
use std::sync::Arc;

use foldhash::fast::RandomState;
use parking_lot::RwLock;

/// The maximum number of routes that are counted by name.
pub const COUNTED_ROUTES_MAX: usize = 10_000;

/// The label shared by all other routes. It is not a valid resource name.
pub const OTHER_ROUTES: &str = "*";

/// The set of routes that are counted by name. Clones share the set.
#[derive(Debug, Clone)]
pub struct CountedRoutes(Arc<Inner>);

type Names = HashSet<Box<str>, RandomState>;

#[derive(Debug)]
struct Inner {
    max: usize,
    names: RwLock<Names>,
}

impl Default for CountedRoutes {
    fn default() -> CountedRoutes {
        CountedRoutes::with_names(COUNTED_ROUTES_MAX)
    }
}

impl CountedRoutes {
    /// Creates an empty set with room for `max` names.
    pub(super) fn with_names(max: usize) -> CountedRoutes {
        CountedRoutes(Arc::new(Inner {
            max,
            names: RwLock::default(),
        }))
    }

    /// Returns the label for the route `name`: either `name` itself, or [`OTHER_ROUTES`] if all
    /// labels are in use.
    pub fn label<'n>(&self, name: &'n str) -> &'n str {
        let find = |names: &Names| match names.contains(name) {
            true => Some(name),
            false => (names.len() >= self.0.max).then_some(OTHER_ROUTES),
        };
        if let Some(label) = find(&self.0.names.read()) {
            return label;
        }
        let mut names = self.0.names.write();
        find(&names).unwrap_or_else(|| {
            names.insert(Box::from(name));
            name
        })
    }

    /// Returns the names that have a label.
    pub(super) fn names(&self) -> Vec<Box<str>> {
        self.0.names.read().iter().cloned().collect()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.names.read().len() >= self.0.max
    }

    /// Frees the label of `name` for another route. Returns false if `name` had no label.
    pub(super) fn release(&self, name: &str) -> bool {
        self.0.names.write().remove(name)
    }
}
