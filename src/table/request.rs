//! What matching takes and what it gives.

use std::sync::Arc;

use smol_str::SmolStr;

use super::index::rule::CompiledRule;
use super::index::shard::captures;
use super::snapshot::Snapshot;
use crate::model::spec::{PathMatchType, RouteMatch};

/// The rule that answers a request. Revision, rule and services come from one snapshot, which it keeps alive.
#[derive(Debug, Clone)]
pub struct Matched {
    /// What it was matched by; retry and mirror look services up here.
    pub snapshot: Arc<Snapshot>,
    /// The rule.
    pub rule: Arc<CompiledRule>,
    /// Which of the rule's matches held.
    pub match_index: usize,
    /// The request's path, where the match has parameters. A short one stands in place.
    path: Option<SmolStr>,
}

impl Matched {
    /// Of a match that holds for `path`.
    pub(super) fn new(
        snapshot: Arc<Snapshot>,
        rule: Arc<CompiledRule>,
        match_index: usize,
        path: &str,
    ) -> Matched {
        let match_type = rule.rule.matches[match_index].path.match_type;
        let path = (match_type == PathMatchType::PathTemplate).then(|| SmolStr::new(path));
        Matched {
            snapshot,
            rule,
            match_index,
            path,
        }
    }

    /// The match that held.
    pub fn route_match(&self) -> &RouteMatch {
        &self.rule.rule.matches[self.match_index]
    }

    /// The values of its parameters.
    pub fn captures(&self) -> Captures<'_> {
        match &self.path {
            Some(path) => Captures {
                template: &self.route_match().path.value,
                path,
            },
            None => Captures::default(),
        }
    }
}

/// The values of a template's parameters, in the order of the template. Empty for other paths.
///
/// Few rules use them: the path is taken apart by who asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Captures<'m> {
    template: &'m str,
    path: &'m str,
}

impl<'m> Captures<'m> {
    /// The value of the parameter `name`.
    pub fn get(self, name: &str) -> Option<&'m str> {
        self.iter()
            .find(|(parameter, _)| *parameter == name)
            .map(|(_, value)| value)
    }

    /// Names and values.
    pub fn iter(self) -> impl Iterator<Item = (&'m str, &'m str)> {
        captures(self.template, self.path)
    }

    /// Whether there are none.
    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }
}
