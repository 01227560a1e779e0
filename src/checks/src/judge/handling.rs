//! Compares the rules and the endpoints that have handled a cohort's requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use itertools::Itertools as _;
use raftgate_model::spec::Filter;
use raftgate_model::trial::Sender;
use raftgate_table::samples::Observation;
use raftgate_table::{CompiledRule, Service};
use serde::{Deserialize, Serialize};

/// The number of rules, and of services, that a cohort remembers.
const KEPT_MAX: usize = 4;
const GAINED_MAX: usize = 32;

/// The extent to which a request's rule differs from its former one. The greatest value of all nodes counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Difference {
    /// The node has lacked a request before or after the revision.
    Unknown,
    Nothing,
    /// Only timeouts or the headers of responses differ, so the backend gets the same request.
    Slight,
    /// Older members imply this.
    #[default]
    Any,
}

/// A rule, or `None` if none has matched.
pub(super) type Handler = Option<Arc<CompiledRule>>;

impl Difference {
    pub(super) fn between(old: &Handler, new: &Handler) -> Difference {
        let (Some(old), Some(new)) = (old, new) else {
            return Difference::Any;
        };
        let [before, after] = [&old.rule, &new.rule];
        let is_of_request = |filter: &&Filter| !matches!(filter, Filter::ResponseHeaderModifier(_));
        let mut filters = after
            .backend_refs
            .iter()
            .flat_map(|backend| &backend.filters)
            .chain(&after.filters);
        let reads_match = filters.any(|filter| {
            is_of_request(&filter)
                && !matches!(
                    filter,
                    Filter::NotFound
                        | Filter::PreservePath { .. }
                        | Filter::Bypasses(_)
                        | Filter::WrittenIndexes(_)
                )
        });
        let is_same_request = before.backend_refs == after.backend_refs
            && before
                .filters
                .iter()
                .filter(is_of_request)
                .eq(after.filters.iter().filter(is_of_request))
            && (before.matches == after.matches || !reads_match)
            && (&before.retry, &before.limits, old.unservable())
                == (&after.retry, &after.limits, new.unservable());
        if !is_same_request {
            Difference::Any
        } else if before.filters == after.filters && before.timeouts == after.timeouts {
            Difference::Nothing
        } else {
            Difference::Slight
        }
    }
}

/// The latest rules and services of a cohort.
#[derive(Debug, Default)]
pub(super) struct Handlers {
    pub(super) rules: Vec<Handler>,
    services: Vec<Arc<Service>>,
    /// The addresses of the latest new endpoints.
    gained: Vec<String>,
}

impl Handlers {
    pub(super) fn is_of_old_endpoint(&self, observation: &Observation) -> bool {
        observation.outcome.sender == Sender::Backend
            && observation
                .endpoint
                .as_ref()
                .is_some_and(|address| !self.gained.contains(address))
    }

    /// Adds a rule. If it `is_first` since a revision, it replaces the others.
    pub(super) fn note_rule(&mut self, rule: &Handler, is_first: bool) {
        self.rules.retain(|known| !is_first && known != rule);
        self.rules.insert(0, rule.clone());
        self.rules.truncate(KEPT_MAX);
    }

    /// Describes the endpoints that have come or gone without a revision since the service's last request.
    pub(super) fn note_service(&mut self, service: &Arc<Service>) -> Option<String> {
        let known = self
            .services
            .iter()
            .position(|known| known.id == service.id);
        let former = known.map(|index| self.services.remove(index));
        self.services.insert(0, Arc::clone(service));
        self.services.truncate(KEPT_MAX);
        let former =
            former.filter(|former| !Arc::ptr_eq(former, service) && former.spec == service.spec)?;
        let [old, new] = [&former, service].map(|own| {
            BTreeSet::from_iter(own.endpoints().iter().map(|endpoint| &endpoint.address))
        });
        self.gained
            .splice(..0, new.difference(&old).map(|address| (*address).clone()));
        self.gained.truncate(GAINED_MAX);
        let gained = new
            .difference(&old)
            .take(2)
            .map(|address| format!("gained {address}"));
        let lost = old
            .difference(&new)
            .take(2)
            .map(|address| format!("lost {address}"));
        (old != new).then(|| gained.chain(lost).join(" and "))
    }
}
