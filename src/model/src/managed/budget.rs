//! Divides the limit on regular expressions among the objects of a controller.

use std::collections::BTreeMap;

use super::{NAMESPACE_PATTERNS_MAX, PATTERNS_MAX};

/// The expressions that have been granted so far. Objects must be served from oldest to youngest, so
/// that the result depends only on the objects and not on the order in which they were read.
#[derive(Debug, Default)]
pub struct Budget<'a> {
    total: usize,
    by_namespace: BTreeMap<&'a str, usize>,
}

impl<'a> Budget<'a> {
    /// The problem of a rule that gets no room.
    pub const PROBLEM: &'static str = "there is no room for its regular expressions: all routes \
                                       may have 5,000, and those of one namespace 4,000, and \
                                       older objects come first";

    /// Returns the number of expressions, up to `wanted`, that the next object may have.
    pub fn grant(&mut self, namespace: &'a str, wanted: usize) -> usize {
        let own = self.by_namespace.entry(namespace).or_default();
        let granted = wanted
            .min(PATTERNS_MAX - self.total)
            .min(NAMESPACE_PATTERNS_MAX - *own);
        *own += granted;
        self.total += granted;
        granted
    }
}
