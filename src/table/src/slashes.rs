//! Checks where a path with `%2F` would lead if a backend decoded it.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::folding::readings;

use super::index::conditions::RequestView;
use super::{CompiledRule, Matched, Service};

impl Matched {
    /// Returns true if another route, service or guard has a reading of the request's path.
    pub(crate) fn leads_elsewhere(&self, request: &RequestView<'_>) -> bool {
        readings(request.path).is_none() || self.foreign_reading(request).is_some()
    }

    /// Returns such a reading, with the rule that it reaches.
    pub(crate) fn foreign_reading(
        &self,
        request: &RequestView<'_>,
    ) -> Option<(String, &CompiledRule)> {
        let own = &*self.rule;
        let is_foreign = |other: &&CompiledRule| {
            (&other.route, other.is_grpc) != (&own.route, own.is_grpc)
                || self.last_services(other) != self.last_services(own)
                || (other.rule_index != own.rule_index
                    && self.lacking_guard(other, request.listener).is_some())
        };
        let readings = readings(request.path).filter(|_| !own.rule.backend_refs.is_empty())?;
        let mut decoded = readings.iter().filter(|it| !it.path.contains("%2F"));
        decoded.find_map(|reading| {
            let path = &*reading.path;
            let foreign = self.snapshot.check_winners(
                self.routes,
                &RequestView { path, ..*request },
                |candidate| Some(&*candidate.rule).filter(is_foreign),
            );
            Some((path.to_owned(), foreign?))
        })
    }

    /// Returns the services at the end of a rule's fallbacks, because no file's name has a slash.
    fn last_services<'a>(&'a self, rule: &'a CompiledRule) -> BTreeSet<&'a Name> {
        let last = |name: &'a Name| {
            let first = self.snapshot.service(name);
            let has_files = |service: &&Service| service.spec.files.is_some();
            let last = first.and_then(|first| {
                self.snapshot
                    .with_fallbacks(first)
                    .take_while_inclusive(has_files)
                    .last()
            });
            last.map_or(name, |it| &it.id.name)
        };
        let backends = rule.rule.backend_refs.iter();
        backends.map(|it| last(&it.name)).collect()
    }
}
