//! Explains in one sentence why no rule matches a request, and names the closest candidate.
//!
//! Among candidates whose host and path match, the closest is the one that passes the most
//! conditions before it fails. Precedence breaks ties. If no path matches, the closest candidate is
//! the one with the longest common path prefix.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use itertools::Itertools as _;
use raftgate_model::spec::Subject;
use raftgate_model::spelling::suggestion;

use super::{CLOSEST_MAX, failure_text, path_text};
use crate::AcceptedRoutes;
use crate::index::conditions::{Condition, Failure, RequestView};
use crate::index::key::HostPattern;
use crate::index::rule::Candidate;
use crate::snapshot::Snapshot;

/// The maximum number of routes to scan for candidates with a different path.
const CLOSEST_SCANNED_MAX: usize = 100_000;

/// Candidates that match the request's host but not its path.
pub(crate) struct Closest {
    /// At most [`CLOSEST_MAX`] candidates, closest first.
    pub(crate) candidates: Vec<Candidate>,
    /// Whether further candidates may exist.
    pub(crate) truncated: bool,
}

impl Snapshot {
    /// Returns the candidates under `patterns` whose paths are closest to `path`, for use when none
    /// of them matches it. Scans at most [`CLOSEST_SCANNED_MAX`] routes.
    pub(crate) fn closest(&self, patterns: &[HostPattern<'_>], path: &str) -> Closest {
        if patterns.is_empty() {
            return Closest {
                candidates: Vec::new(),
                truncated: false,
            };
        }
        let routes = self.routes.values().take(CLOSEST_SCANNED_MAX);
        let candidates = routes.flat_map(|route| route.candidates());
        let same_host =
            candidates.filter(|candidate| patterns.contains(&HostPattern::parse(candidate.host())));
        let mut candidates: Vec<Candidate> = same_host
            .k_smallest_by(CLOSEST_MAX + 1, |one, other| by_distance(path, one, other))
            .collect();
        let truncated = candidates.len() > CLOSEST_MAX || self.routes.len() > CLOSEST_SCANNED_MAX;
        candidates.truncate(CLOSEST_MAX);
        Closest {
            candidates,
            truncated,
        }
    }

    /// Returns a "did you mean" hint if no route names `host`. `patterns` are the host patterns
    /// that `host` matches.
    pub(crate) fn suggested_host(&self, host: &str, patterns: &[HostPattern<'_>]) -> String {
        if patterns.iter().any(|pattern| *pattern != HostPattern::Any) {
            return String::new();
        }
        let hosts = self
            .routes
            .values()
            .take(CLOSEST_SCANNED_MAX)
            .filter_map(|route| route.rules.first())
            .flat_map(|rule| &rule.scope.hostnames);
        let hosts = hosts.map(|host| host.as_str()).unique();
        let (wildcards, exact): (Vec<_>, Vec<_>) = hosts.partition(|host| host.starts_with('*'));
        let parents = host
            .match_indices('.')
            .map(|(dot, _)| format!("*{}", &host[dot..]));
        let of_parents = parents.map(|parent| suggestion(&parent, wildcards.iter().copied()));
        let mut hints = [suggestion(host, exact.into_iter())]
            .into_iter()
            .chain(of_parents);
        hints.find(|hint| !hint.is_empty()).unwrap_or_default()
    }

    /// Explains why no rule matches `request`. `other_path` is the first result of
    /// [`Snapshot::closest`].
    pub(crate) fn why_unmatched(
        &self,
        routes: AcceptedRoutes,
        request: &RequestView<'_>,
        has_host: bool,
        other_path: Option<&Candidate>,
    ) -> String {
        if !has_host {
            return format!("no route has host {:?}", request.host);
        }
        let mut closest: Option<(&Candidate, Failure<'_>)> = None;
        let _: ControlFlow<()> = self
            .index
            .walk(request.host, request.path, &mut |candidate| {
                let failure = self.failure(candidate, routes, request);
                let is_closer = |failure: &Failure<'_>| {
                    closest.is_none_or(|(_, best)| best.condition() < failure.condition())
                };
                if let Some(failure) = failure.filter(is_closer) {
                    closest = Some((candidate, failure));
                }
                ControlFlow::Continue(())
            });
        match (closest, other_path) {
            (Some((candidate, failure)), _) => conditions_text(candidate, failure, request),
            (None, None) => format!("host matched, no path matched {:?}", request.path),
            (None, Some(candidate)) => format!(
                "host matched, no path matched {:?}: the closest is {} of {}",
                request.path,
                path_text(candidate),
                rule_text(candidate)
            ),
        }
    }
}

/// Orders candidates so that the longest common prefix with `path` comes first.
fn by_distance(path: &str, one: &Candidate, other: &Candidate) -> Ordering {
    let shared = |candidate: &Candidate| {
        let bytes = path.bytes().zip(candidate.route_match().path.value.bytes());
        bytes
            .take_while(|(actual, expected)| actual == expected)
            .count()
    };
    shared(other).cmp(&shared(one)).then_with(|| one.cmp(other))
}

/// Lists the conditions that passed and the one that failed, for example `host matched, path
/// matched /orders, method differs: route orders, rule 0: requires GET, ...`.
fn conditions_text(
    candidate: &Candidate,
    failure: Failure<'_>,
    request: &RequestView<'_>,
) -> String {
    let conditions = candidate.route_match();
    let condition = failure.condition();
    let method = conditions
        .method
        .as_ref()
        .filter(|_| condition > Condition::Method);
    let headers = !conditions.headers.is_empty() && condition > Condition::Header;
    let passed = [
        Some(format!(
            "host matched, path matched {}",
            conditions.path.value
        )),
        method.map(|method| format!("method matched {method}")),
        headers.then(|| "headers matched".to_owned()),
    ];
    let failed = match failure {
        Failure::Waits => "the route is inactive on this listener".to_owned(),
        Failure::Listener(_) => "listener differs".to_owned(),
        Failure::NotGrpc => "the request is not a gRPC request".to_owned(),
        Failure::Method(_) => "method differs".to_owned(),
        Failure::Header(header) if Subject::is_computed(&header.name) => {
            format!("{} is missing or differs", Subject::of(&header.name))
        }
        Failure::Header(header) => match request.headers.contains_key(&header.name) {
            true => format!("header {} differs", header.name),
            false => format!("header {} is missing", header.name),
        },
        Failure::Query(query) => format!("query parameter {} is missing or differs", query.name),
    };
    let passed = passed.into_iter().flatten().join(", ");
    format!(
        "{passed}, {failed}: {}: {}",
        rule_text(candidate),
        failure_text(failure, request)
    )
}

fn rule_text(candidate: &Candidate) -> String {
    let kind = if candidate.rule.is_grpc {
        "GRPCRoute"
    } else {
        "route"
    };
    format!(
        "{kind} {}, rule {}",
        candidate.rule.route, candidate.rule.rule_index
    )
}
