//! Warns about a rule without a backend if none of its policies responds in place of one.
//!
//! The parser warns about such a rule only if it has no policy at all, because it cannot see the
//! policies' specs.

use std::collections::BTreeMap;

use super::limit_captures::policies_of;
use crate::model::spec::{Filter, RouteSettings};
use crate::model::{Name, ResourceKey};
use crate::table::Snapshot;

/// The maximum number of rules checked per write.
const RULES_MAX: usize = 10_000;

/// The rules in a write that rely on a policy for their response.
#[derive(Debug, Default)]
pub(crate) struct MissingBackends {
    /// Each rule's route, index and enabled policies.
    rules: Vec<(ResourceKey, usize, Vec<Name>)>,
    /// The written policies, each with whether it responds.
    responds: BTreeMap<Name, bool>,
}

impl MissingBackends {
    pub(crate) fn add_route(&mut self, key: &ResourceKey, settings: &RouteSettings) {
        let route = &settings.spec;
        for (index, rule) in route.rules.iter().enumerate() {
            let options = u32::try_from(index)
                .ok()
                .and_then(|it| settings.options.get(&it));
            let has = |is_wanted: fn(&Filter) -> bool| rule.filters.iter().any(is_wanted);
            if rule.backend_refs.is_empty()
                && !options.is_some_and(|it| it.is_not_found)
                && !has(|filter| matches!(filter, Filter::RequestRedirect(_)))
                && (!route.policies.is_empty() || has(|filter| matches!(filter, Filter::Policy(_))))
            {
                let policies = policies_of(route, rule).cloned().collect();
                self.rules.push((key.clone(), index, policies));
            }
        }
    }

    pub(crate) fn add_policy(&mut self, name: &Name, may_respond: bool) {
        self.responds.insert(name.clone(), may_respond);
    }

    pub(crate) fn append(&mut self, other: MissingBackends) {
        self.rules.extend(other.rules);
        self.rules.truncate(RULES_MAX);
        self.responds.extend(other.responds);
    }

    /// Returns the warnings. Policies that are not part of the write are looked up in `table`, and
    /// an unknown policy is assumed to respond.
    pub(crate) fn warnings(&self, table: &Snapshot) -> impl Iterator<Item = String> {
        let may_respond = |name: &Name| {
            let stored = || {
                table
                    .policy(name)
                    .map(|policy| policy.spec.respond.is_some() || table.has_script(name))
            };
            self.responds.get(name).copied().or_else(stored) != Some(false)
        };
        let failing = self
            .rules
            .iter()
            .filter(move |(_, _, policies)| !policies.iter().any(may_respond));
        failing.map(|(route, index, _)| {
            format!(
                "{route}: /rules/{index}: the rule has no backendRefs, and none of its policies \
                 has `respond`, so its requests fail"
            )
        })
    }
}
