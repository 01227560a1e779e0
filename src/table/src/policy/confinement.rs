//! Confines the callers that a Kubernetes namespace has identified.
//!
//! A namespace chooses its own consumers and issuers, and so any name, group or claim. Such a caller
//! therefore counts only for the policies of that namespace, and for those of the route's namespace,
//! whose owner has chosen to use the policy.

use std::borrow::Cow;
use std::sync::Arc;

use raftgate_model::Name;

use super::Caller;
use crate::Matched;

/// The confined callers of a request: their indexes, and the prefixes of their namespaces.
#[derive(Debug, Clone, Default)]
pub struct Confinement(Vec<(usize, Arc<str>)>);

impl Confinement {
    /// Returns true if all callers count for all policies.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, indexes: std::ops::Range<usize>, namespace: &Arc<str>) {
        self.0
            .extend(indexes.map(|index| (index, Arc::clone(namespace))));
    }

    /// Returns the callers that count for `policy`.
    pub fn callers_for<'c>(
        &self,
        callers: &'c [Caller],
        matched: &Matched,
        policy: &Name,
    ) -> Cow<'c, [Caller]> {
        if self.is_empty() {
            return callers.into();
        }
        let own = matched.snapshot.namespace_of(policy);
        let rule = &matched.rule;
        let owns_route =
            own.is_some_and(|it| rule.scope.is_managed && rule.route.as_str().starts_with(&**it));
        let is_foreign = |index| {
            self.0
                .iter()
                .any(|(at, it)| *at == index && Some(it) != own)
        };
        let counting = callers
            .iter()
            .enumerate()
            .filter(|(index, _)| owns_route || !is_foreign(*index));
        counting.map(|(_, caller)| caller.clone()).collect()
    }
}
