//! Decides whether a stranger's request reaches a backend.

use std::collections::BTreeMap;

use super::request::Arrival;
use crate::AttachedPolicy;
use crate::model::spec::StreamMode;
use crate::model::{Kind, Name, ResourceKey};
use crate::policy::{section_against_strangers, section_for_requests};

pub(super) const OPENINGS_MAX: usize = 20_000;

/// An example request for each route, index of a rule, and service.
pub type Openings = BTreeMap<(ResourceKey, u32, Name), String>;

impl Arrival<'_> {
    pub(super) fn note_openings(&self, openings: &mut Openings) {
        let refuses = |policy: &AttachedPolicy| {
            policy.is_missing()
                || policy.spec().is_some_and(|spec| {
                    section_against_strangers(spec).is_some()
                        || (self.is_connection() && section_for_requests(spec).is_some())
                })
        };
        let rule = &self.matched.rule;
        let kind = self.listener.open.role.stream.map_or(rule.kind(), |mode| {
            if mode == StreamMode::Tcp {
                Kind::TCP_ROUTE
            } else {
                Kind::TLS_ROUTE
            }
        });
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
                openings.entry(id).or_insert_with(|| self.to_string());
            }
        }
    }
}
