//! The result of matching a request.

use std::sync::Arc;

use raftgate_model::spec::{PathMatchType, Pattern, RouteMatch};
use smol_str::SmolStr;

use super::AcceptedRoutes;
use super::index::rule::CompiledRule;
use super::index::shard::captures;
use super::snapshot::Snapshot;

/// The rule that handles a request, together with the snapshot that it came from. The revision,
/// rule and services are therefore always consistent.
#[derive(Debug, Clone)]
pub struct Matched {
    /// The snapshot that matched the request. Retries and mirrors look up services in it.
    pub snapshot: Arc<Snapshot>,
    /// The matched rule.
    pub rule: Arc<CompiledRule>,
    /// The index of the rule's match that succeeded.
    pub match_index: usize,
    /// The request's path, if the match is a template or an expression. A short path is stored inline.
    path: Option<SmolStr>,
    /// The routes among which the rule was found. They also limit later lookups for the request.
    pub routes: AcceptedRoutes,
}

impl Matched {
    /// Creates the result for a match that succeeded on `path`.
    pub fn new(
        snapshot: Arc<Snapshot>,
        rule: Arc<CompiledRule>,
        match_index: usize,
        routes: AcceptedRoutes,
        path: &str,
    ) -> Matched {
        let match_type = rule.rule.matches[match_index].path.match_type;
        let captures = matches!(
            match_type,
            PathMatchType::PathTemplate | PathMatchType::RegularExpression
        );
        let path = captures.then(|| SmolStr::new(path));
        Matched {
            routes,
            snapshot,
            rule,
            match_index,
            path,
        }
    }

    /// Returns the match that succeeded.
    pub fn route_match(&self) -> &RouteMatch {
        &self.rule.rule.matches[self.match_index]
    }

    /// Returns the values of the path template's parameters, or of the expression's groups.
    pub fn captures(&self) -> Captures<'_> {
        let Some(path) = &self.path else {
            return Captures::default();
        };
        let matched = &self.route_match().path;
        let pattern = matched.pattern.as_deref();
        Captures {
            template: if pattern.is_some() {
                ""
            } else {
                &matched.value
            },
            pattern,
            path,
        }
    }
}

/// The values of a path template's parameters, in template order, or of an expression's groups.
/// Other path types have none.
///
/// Few rules use the values, so the path is split only on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Captures<'m> {
    template: &'m str,
    pattern: Option<&'m Pattern>,
    path: &'m str,
}

impl<'m> Captures<'m> {
    /// Returns the value of the parameter `name`, or of the group with that name or number.
    pub fn get(self, name: &str) -> Option<&'m str> {
        if let Some(pattern) = self.pattern {
            return pattern.group(name, self.path);
        }
        self.iter()
            .find(|(parameter, _)| *parameter == name)
            .map(|(_, value)| value)
    }

    /// Returns the name and value of each parameter of a template.
    pub fn iter(self) -> impl Iterator<Item = (&'m str, &'m str)> {
        captures(self.template, self.path)
    }

    /// Returns true if there are no parameters.
    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }
}
