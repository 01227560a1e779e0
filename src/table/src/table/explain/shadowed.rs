//! Predicts which routes in a write will receive no requests, because other routes with the same
//! matches take precedence.

use std::collections::BTreeSet;

use super::conflict_preview::Others;
use crate::model::ResourceKey;
use crate::model::spec::{PathMatchType, RouteSpec};
use crate::table::index::Index;
use crate::table::index::rule::Candidate;
use crate::table::snapshot::Snapshot;

/// The maximum number of candidates with the same host and path that each match is compared with.
const COMPARED_MAX: usize = 256;

impl Snapshot {
    /// Returns the routes in `written` whose matches are all shadowed. Each route is paired with
    /// the routes that shadow it.
    pub fn shadowed_after(
        &self,
        written: Vec<(ResourceKey, RouteSpec)>,
        others: Others<'_>,
    ) -> Vec<(ResourceKey, BTreeSet<ResourceKey>)> {
        let written: Vec<_> = written
            .into_iter()
            .map(|(key, spec)| self.as_written(&key, spec, self.routes.get(&key)))
            .collect();
        let new = Index::of(written.iter().flat_map(|route| route.candidates()));
        let touched: Option<BTreeSet<&ResourceKey>> = match others {
            Others::StayBut(removed) => Some(
                written
                    .iter()
                    .map(|route| &route.key)
                    .chain(removed)
                    .collect(),
            ),
            Others::Go => None,
        };
        let stays = |key: &ResourceKey| {
            touched
                .as_ref()
                .is_some_and(|touched| !touched.contains(key))
        };
        let winner = |candidate: Candidate| {
            shadowing_routes(&self.index, &candidate)
                .find(stays)
                .or_else(|| shadowing_routes(&new, &candidate).next())
        };
        let shadowed = written.iter().filter_map(|route| {
            let winners: BTreeSet<ResourceKey> =
                route.candidates().map(winner).collect::<Option<_>>()?;
            (!winners.is_empty()).then(|| (route.key.clone(), winners))
        });
        shadowed.collect()
    }
}

/// Returns the other routes in `index` that precede `candidate` and match all its requests.
fn shadowing_routes(index: &Index, candidate: &Candidate) -> impl Iterator<Item = ResourceKey> {
    let earlier = index
        .neighbours(candidate)
        .take(COMPARED_MAX)
        .take_while(move |other| *other < candidate);
    earlier
        .filter(|other| covers(other, candidate))
        .map(|other| ResourceKey::new(other.rule.kind(), other.rule.route.clone()))
}

fn covers(first: &Candidate, second: &Candidate) -> bool {
    let wide = first.route_match();
    let narrow = second.route_match();
    let first_listeners = &first.rule.scope.listeners;
    let second_listeners = &second.rule.scope.listeners;
    // Templates at the same index position differ only in their parameter names.
    let is_same_path =
        wide.path.match_type == PathMatchType::PathTemplate || first.pattern() == second.pattern();
    first.rule.route != second.rule.route
        && first.rule.is_grpc == second.rule.is_grpc
        && first.host() == second.host()
        && is_same_path
        && (first_listeners.is_empty()
            || (!second_listeners.is_empty()
                && second_listeners
                    .iter()
                    .all(|listener| first_listeners.contains(listener))))
        && wide.method == narrow.method
        && wide
            .headers
            .iter()
            .all(|header| narrow.headers.contains(header))
        && wide
            .query_params
            .iter()
            .all(|parameter| narrow.query_params.contains(parameter))
}
