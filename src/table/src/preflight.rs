//! Matches a CORS preflight based on the request that it announces.
//!
//! A browser sends a preflight with the OPTIONS method and without the page's headers. Matched as
//! is, the preflight would miss any rule that requires `POST` or a header, and the browser would
//! never send the real request.

use std::ops::ControlFlow;

use http::header::{ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN};
use http::{HeaderMap, HeaderName, Method};
use raftgate_model::spec::{Filter, Place, PolicySpec, Subject};

use super::AcceptedRoutes;
use super::index::conditions::{Failure, RequestView, header_matches, queries_match};
use super::index::rule::{Candidate, CompiledRule};
use super::snapshot::Snapshot;

/// Headers that a browser may add to the real request without announcing them.
const UNANNOUNCED: [&str; 6] = [
    "accept",
    "accept-language",
    "content-language",
    "content-type",
    "cookie",
    "range",
];

impl Snapshot {
    /// Returns the rule that the announced request could match, if that rule expects preflights.
    ///
    /// Other rules are skipped because they are not configured for OPTIONS requests. Returns `None`
    /// if `request` is not a preflight, or if a rule for OPTIONS matches it.
    #[cold]
    pub(super) fn preflight_winner(
        &self,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
    ) -> Option<&Candidate> {
        request.headers.get(ORIGIN)?;
        let method = Method::from_bytes(
            request
                .headers
                .get(ACCESS_CONTROL_REQUEST_METHOD)?
                .as_bytes(),
        )
        .ok()?;
        if self
            .winner(routes, request)
            .is_some_and(|winner| winner.route_match().method.is_some())
        {
            return None;
        }
        let announced = RequestView {
            method: &method,
            ..*request
        };
        let found = self
            .index
            .walk(request.host, request.path, &mut |candidate| {
                let expects_preflights =
                    || self.has_cors_or(&candidate.rule, request, exempts_preflights);
                match self.failure(candidate, routes, &announced) {
                    None => ControlFlow::Break(expects_preflights().then_some(candidate)),
                    Some(Failure::Header(_))
                        if could_match(candidate, request) && expects_preflights() =>
                    {
                        ControlFlow::Break(Some(candidate))
                    }
                    Some(Failure::NotGrpc)
                        if method == Method::POST
                            && self.translates_grpc_web(&candidate.rule)
                            && could_match(candidate, request)
                            && self.has_cors_or(&candidate.rule, request, |_| false) =>
                    {
                        ControlFlow::Break(Some(candidate))
                    }
                    Some(_) => ControlFlow::Continue(()),
                }
            });
        found.break_value().flatten()
    }

    /// Returns true if the rule has CORS settings, or a policy that satisfies `alternative`.
    fn has_cors_or(
        &self,
        rule: &CompiledRule,
        request: &RequestView<'_>,
        alternative: fn(&PolicySpec) -> bool,
    ) -> bool {
        if rule
            .rule
            .filters
            .iter()
            .any(|filter| matches!(filter, Filter::Cors(_)))
        {
            return true;
        }
        let chains = self.policy_chains(rule, request.listener);
        let covers = |place: &Place| place.has_host(request.host) && place.has_path(request.path);
        chains.iter().all(|chain| {
            chain
                .iter()
                .filter(|attached| self.place_of(&attached.name).is_none_or(covers))
                .filter_map(|attached| attached.spec())
                .any(|spec| spec.cors.is_some() || alternative(spec))
        })
    }
}

/// Returns true if a request has the form of a preflight.
#[inline]
pub(crate) fn is_preflight(request: &RequestView<'_>) -> bool {
    request.method == Method::OPTIONS
        && request.headers.get_all(ORIGIN).iter().count() == 1
        && request.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

fn exempts_preflights(spec: &PolicySpec) -> bool {
    spec.authentication
        .as_ref()
        .is_some_and(|methods| methods.exempt_preflights)
}

/// Returns true if the query matches and the real request could have the required headers.
fn could_match(candidate: &Candidate, preflight: &RequestView<'_>) -> bool {
    let conditions = candidate.route_match();
    let headers = preflight.headers;
    conditions.headers.iter().all(|header| {
        header_matches(header, headers)
            || Subject::is_field(&header.name)
            || may_be_sent(&header.name, headers)
    }) && queries_match(conditions, preflight.query)
}

fn may_be_sent(name: &HeaderName, preflight: &HeaderMap) -> bool {
    let lines = preflight
        .get_all(ACCESS_CONTROL_REQUEST_HEADERS)
        .iter()
        .filter_map(|line| line.to_str().ok());
    let mut names = lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .chain(UNANNOUNCED);
    !Subject::is_computed(name)
        && names.any(|announced| announced.eq_ignore_ascii_case(name.as_str()))
}
