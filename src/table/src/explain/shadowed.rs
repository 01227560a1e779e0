//! Predicts which routes in a write will receive no requests, because other routes with the same
//! matches, or with wide regular expressions or templates, take precedence.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use raftgate_model::ResourceKey;
use raftgate_model::spec::{PathMatch, PathMatchType, RouteSpec};

use super::conflict_preview::Others;
use crate::index::Index;
use crate::index::rule::{Candidate, CompiledRoute};
use crate::index::shard::fits;
use crate::snapshot::Snapshot;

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
                .is_some_and(|touched| !touched.contains(key) && self.is_active(key))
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

    /// Returns the routes whose prefixes all lie within regular expressions or templates, which take
    /// precedence, each with the routes of those. A stored route counts only if a written one shadows it.
    pub fn shadowed_by_expressions(
        &self,
        written: &[(ResourceKey, RouteSpec)],
        others: Others<'_>,
    ) -> Vec<(ResourceKey, BTreeSet<ResourceKey>)> {
        // Only a template that starts with a parameter is worth a pass over all stored routes.
        let is_wide = |path: &PathMatch| path.pattern.is_some() || path.value.starts_with("/{");
        let rules = written.iter().flat_map(|(_, spec)| &spec.rules);
        let writes_expression = rules
            .flat_map(|rule| rule.matches.iter())
            .any(|it| is_wide(&it.path));
        let compiled = written
            .iter()
            .map(|(key, spec)| self.as_written(key, spec.clone(), self.routes.get(key)));
        let compiled = Vec::from_iter(compiled);
        let candidates = compiled.iter().flat_map(|route| route.candidates());
        let new =
            Index::of(candidates.filter(|candidate| may_be_wider(&candidate.route_match().path)));
        let mut touched = BTreeSet::from_iter(written.iter().map(|(key, _)| key));
        if let Others::StayBut(removed) = others {
            touched.extend(removed);
        }
        let stays = |key: &ResourceKey| {
            matches!(others, Others::StayBut(_)) && !touched.contains(key) && self.is_active(key)
        };
        let shadowed = |route: &CompiledRoute, is_written: bool| {
            let winner = |candidate: Candidate| {
                let stored = || wider_expression(&self.index, &candidate, &stays);
                wider_expression(&new, &candidate, &|_| true).or_else(|| is_written.then(stored)?)
            };
            let winners: BTreeSet<_> = route.candidates().map(winner).collect::<Option<_>>()?;
            (!winners.is_empty()).then(|| (route.key.clone(), winners))
        };
        let mut all = Vec::from_iter(compiled.iter().filter_map(|route| shadowed(route, true)));
        if writes_expression {
            let stored = self.routes.values().filter(|route| stays(&route.key));
            all.extend(stored.filter_map(|route| shadowed(route, false)));
        }
        all.sort();
        all
    }

    fn is_active(&self, key: &ResourceKey) -> bool {
        let route = self.routes.get(key);
        route.is_some_and(|route| !self.conflicts.waits(route))
    }
}

fn may_be_wider(path: &PathMatch) -> bool {
    path.pattern.is_some() || path.match_type == PathMatchType::PathTemplate
}

/// Returns a route with an expression such as `/.*`, or a template such as `/{*rest}`, that matches
/// all requests of a prefix.
fn wider_expression(
    index: &Index,
    candidate: &Candidate,
    counts: &dyn Fn(&ResourceKey) -> bool,
) -> Option<ResourceKey> {
    let (PathMatchType::PathPrefix, prefix) = candidate.pattern() else {
        return None;
    };
    // An expression that has a wildcard and matches all of these is taken to match any path below.
    let ends = LazyCell::new(|| ["", "/", "/x", "/Z-0/%20.~/q/"].map(|end| [prefix, end].concat()));
    let shortest = if prefix.is_empty() { "/" } else { prefix };
    let found = index.walk(candidate.host(), shortest, &mut |other| {
        if !may_be_wider(&other.route_match().path) {
            return ControlFlow::Continue(());
        }
        let paths = &ends[usize::from(prefix.is_empty())..];
        let key = || ResourceKey::new(other.rule.kind(), other.rule.route.clone());
        let method = other.route_match().method;
        let wide = &other.route_match().path;
        let is_wider = match &wide.pattern {
            Some(pattern) => {
                [".*", ".+"].iter().any(|any| pattern.text().contains(any))
                    && paths.iter().all(|path| pattern.matches(path.as_bytes()))
            }
            None => paths.iter().all(|path| fits(&wide.value, path)),
        };
        match is_wider
            && method.is_none_or(|_| method == candidate.route_match().method)
            && covers_conditions(other, candidate)
            && counts(&key())
        {
            true => ControlFlow::Break(key()),
            false => ControlFlow::Continue(()),
        }
    });
    found.break_value()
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
    // Templates at the same index position differ only in their parameter names.
    let is_same_path =
        wide.path.match_type == PathMatchType::PathTemplate || first.pattern() == second.pattern();
    is_same_path && wide.method == narrow.method && covers_conditions(first, second)
}

/// Returns true if `first` is another route's, and accepts the host, listeners, headers and query of
/// all requests of `second`.
fn covers_conditions(first: &Candidate, second: &Candidate) -> bool {
    let (wide, narrow) = (first.route_match(), second.route_match());
    let first_listeners = &first.rule.scope.listeners;
    let second_listeners = &second.rule.scope.listeners;
    first.rule.route != second.rule.route
        && first.rule.is_grpc == second.rule.is_grpc
        && first.host() == second.host()
        && (first_listeners.is_empty()
            || (!second_listeners.is_empty()
                && second_listeners
                    .iter()
                    .all(|listener| first_listeners.contains(listener))))
        && wide
            .headers
            .iter()
            .all(|header| narrow.headers.contains(header))
        && wide
            .query_params
            .iter()
            .all(|parameter| narrow.query_params.contains(parameter))
}
