//! Predicts which routes of a write will get no request, because others with the same matches come first.

use std::collections::BTreeSet;

use super::conflict_preview::Others;
use crate::model::ResourceKey;
use crate::model::spec::{PathMatchType, RouteSpec};
use crate::table::index::Index;
use crate::table::index::rule::Candidate;
use crate::table::snapshot::Snapshot;

/// Candidates of one host and path that each match is compared with, at most.
const COMPARED_MAX: usize = 256;

impl Snapshot {
    /// The routes of `written` whose every match is taken by another route, each with those routes.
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
            takers(&self.index, &candidate)
                .find(stays)
                .or_else(|| takers(&new, &candidate).next())
        };
        let shadowed = written.iter().filter_map(|route| {
            let winners: BTreeSet<ResourceKey> =
                route.candidates().map(winner).collect::<Option<_>>()?;
            (!winners.is_empty()).then(|| (route.key.clone(), winners))
        });
        shadowed.collect()
    }
}

/// Other routes in `index` that come before `candidate` and match all of its requests.
fn takers(index: &Index, candidate: &Candidate) -> impl Iterator<Item = ResourceKey> {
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
    let there = &first.rule.scope.listeners;
    let here = &second.rule.scope.listeners;
    // Templates in one position differ only in the names of their parameters.
    let is_same_path =
        wide.path.match_type == PathMatchType::PathTemplate || first.pattern() == second.pattern();
    first.rule.route != second.rule.route
        && first.rule.is_grpc == second.rule.is_grpc
        && first.host() == second.host()
        && is_same_path
        && (there.is_empty()
            || (!here.is_empty() && here.iter().all(|listener| there.contains(listener))))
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
