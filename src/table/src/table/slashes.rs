//! Checks where a path with `%2F` would lead if a backend decoded it.

use std::collections::BTreeSet;

use super::index::conditions::RequestView;
use super::{CompiledRule, Matched};
use crate::model::Name;
use crate::model::folding::readings;

fn services(rule: &CompiledRule) -> BTreeSet<&Name> {
    rule.rule.backend_refs.iter().map(|it| &it.name).collect()
}

impl Matched {
    /// Returns true if another route, service or guard has a reading of the request's path.
    #[doc(hidden)]
    pub fn leads_elsewhere(&self, request: &RequestView<'_>) -> bool {
        let own = &*self.rule;
        let is_foreign = |other: &CompiledRule| {
            (&other.route, other.is_grpc) != (&own.route, own.is_grpc)
                || services(other) != services(own)
                || (other.rule_index != own.rule_index
                    && self.lacking_guard(other, request.listener).is_some())
        };
        let leads_elsewhere = |path: &str| {
            let view = RequestView { path, ..*request };
            self.snapshot.rule_for(&view).is_some_and(is_foreign)
        };
        let Some(readings) = readings(request.path) else {
            return true;
        };
        let mut decoded = readings.iter().filter(|it| !it.path.contains("%2F"));
        !own.rule.backend_refs.is_empty() && decoded.any(|it| leads_elsewhere(&it.path))
    }
}
