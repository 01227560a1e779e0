//! Decides whether a stranger's request reaches a backend.

use std::collections::BTreeMap;

use raftgate_model::spec::{AccessRule, StreamMode};
use raftgate_model::{Name, ResourceKey};

use super::request::Arrival;
use raftgate_table::policy::{section_against_strangers, section_for_requests};
use raftgate_table::{AttachedPolicy, RequestView};

const EXAMPLES_BYTES_MAX: usize = 300;

/// An example request for each route, index of a rule, and service.
pub type Openings = BTreeMap<(ResourceKey, u32, Name), String>;

impl Arrival<'_> {
    /// Returns the request's command, with a method that `access` allows to strangers and that keeps its rule.
    fn example_for(&self, policies: &[AttachedPolicy]) -> Option<String> {
        let lists = || {
            policies
                .iter()
                .filter_map(|policy| policy.spec()?.access.as_deref())
        };
        let named = lists().flatten().flat_map(|rule| &rule.methods);
        [self.request.method]
            .into_iter()
            .chain(named)
            .find_map(|method| {
                let allows = |rule: &AccessRule| {
                    !rule.needs_caller()
                        && (rule.methods.is_empty() || rule.methods.contains(method))
                };
                let request = RequestView {
                    method,
                    ..self.request
                };
                let matched = self.matched.clone();
                let keeps_rule = method == self.request.method
                    || matched
                        .snapshot
                        .rule_for(matched.routes, &request)
                        .is_some_and(|rule| std::ptr::eq(rule, &*matched.rule));
                (keeps_rule && lists().all(|rules| rules.iter().any(allows))).then(|| {
                    Arrival {
                        listener: self.listener,
                        request,
                        matched,
                    }
                    .to_string()
                })
            })
    }

    pub(super) fn note_openings(&self, openings: &mut Openings) {
        let refuses = |policy: &AttachedPolicy| {
            policy.is_missing()
                || policy.spec().is_some_and(|spec| {
                    section_against_strangers(spec).is_some()
                        || (self.is_connection() && section_for_requests(spec).is_some())
                })
        };
        let rule = &self.matched.rule;
        let kind = self
            .listener
            .open
            .role
            .stream
            .map_or(rule.kind(), StreamMode::route_kind);
        for decision in self.decisions() {
            if let Some(target) = decision
                .reached()
                .filter(|_| !decision.policies.iter().any(refuses))
            {
                let id = (
                    ResourceKey::new(kind, rule.route.clone()),
                    rule.rule_index,
                    target.reference.name.clone(),
                );
                let Some(example) = self.example_for(&decision.policies) else {
                    continue;
                };
                let examples = openings.entry(id).or_default();
                // A guard with a place can leave several openings in one rule.
                let is_further = decision.policies.iter().any(AttachedPolicy::is_outside)
                    && !examples.contains(&example)
                    && examples.len() < EXAMPLES_BYTES_MAX;
                if examples.is_empty() {
                    *examples = example;
                } else if is_further {
                    examples.extend([", ", &example]);
                }
            }
        }
    }
}
