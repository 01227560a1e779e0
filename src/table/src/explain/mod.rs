//! Explains which rule matches a request and why the others do not.

pub(super) mod closest;
pub(super) mod conflict_preview;
pub(super) mod references;
mod shadowed;

use std::ops::ControlFlow;

use http::Method;
use raftgate_model::Revision;
use raftgate_model::spec::{Subject, ValueMatch};
use serde::Serialize;

use super::index::conditions::{Condition, Failure, RequestView};
use super::index::key::{ANY_HOST, HostPattern};
use super::index::rule::Candidate;
use super::snapshot::Snapshot;
use crate::listeners::AcceptedRoutes;

/// The result of [`Snapshot::explain`](super::Snapshot::explain). It is serialised in camelCase for
/// `POST /v1/explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// The revision of the table that was searched.
    pub revision: Revision,
    /// The candidate that handles the request. Null means that the response is 404.
    pub outcome: Option<CandidateReport>,
    /// The first [`CANDIDATES_MAX`] candidates whose host and path match, in order of precedence. A
    /// truncated list may not include the outcome.
    ///
    /// If no path matches, this lists up to [`CLOSEST_MAX`] candidates that match only the host,
    /// closest first.
    pub candidates: Vec<CandidateReport>,
    /// Whether further candidates may exist.
    pub truncated: bool,
    /// The reason why no rule matches, if none does. It names the closest candidate and its first
    /// failing condition.
    pub unmatched: Option<String>,
    /// The host patterns that have rules and match the request's host, best first. `*` represents
    /// routes without hostnames.
    pub host_levels: Vec<String>,
}

/// The maximum length of [`Explanation::candidates`].
pub const CANDIDATES_MAX: usize = 2_000;

/// The maximum number of candidates to report among those whose path does not match.
pub const CLOSEST_MAX: usize = 20;

/// One match of one rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CandidateReport {
    /// The route's kind: `Route` or `GRPCRoute`.
    pub kind: &'static str,
    /// The route's name.
    pub route: String,
    /// The rule's index in the route, starting at 0.
    pub rule: usize,
    /// The rule's name.
    pub rule_name: Option<String>,
    /// The match's index in the rule, starting at 0.
    pub match_index: usize,
    /// The candidate's host pattern, or `*` for a route without hostnames.
    pub host: String,
    /// The match type and path, such as `Exact /orders` or `PathPrefix /`.
    pub path: String,
    /// The reason why this node responds with 500 to requests for this rule, or null if it can
    /// serve the rule.
    pub unservable: Option<String>,
    /// The reason why the candidate was skipped. Null for the candidate that handles the request.
    pub passed_over: Option<PassedOver>,
}

/// The first condition that a skipped candidate fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PassedOver {
    /// The condition that failed.
    pub condition: Condition,
    /// A human-readable description of the expected and actual values.
    pub detail: String,
}

impl Snapshot {
    /// Explains the result of [`Snapshot::find`] for `request`, using the same search.
    ///
    /// This is a diagnostic, so it allocates freely, up to [`CANDIDATES_MAX`] reports.
    pub fn explain(&self, request: &RequestView<'_>) -> Explanation {
        self.explain_among(AcceptedRoutes::All, request)
    }

    /// Works like [`Snapshot::explain`], for a listener that may accept only some routes.
    pub fn explain_among(&self, routes: AcceptedRoutes, request: &RequestView<'_>) -> Explanation {
        let mut candidates = Vec::new();
        let mut outcome = None;
        let mut truncated = false;
        let announced = if request.method == Method::OPTIONS {
            self.preflight_winner(routes, request)
        } else {
            None
        };
        let _: ControlFlow<()> = self
            .index
            .walk(request.host, request.path, &mut |candidate| {
                truncated = candidates.len() == CANDIDATES_MAX;
                if truncated && outcome.is_some() {
                    return ControlFlow::Break(());
                }
                let failure = self
                    .failure(candidate, routes, request)
                    .filter(|_| announced != Some(candidate));
                let has_winner =
                    outcome.is_some() || announced.is_some_and(|winner| winner != candidate);
                let passed_over = passed_over(failure, request, has_winner);
                let is_winner = passed_over.is_none();
                let mut report = report(candidate, passed_over);
                if is_winner {
                    let unservable = self.unservable_on(&candidate.rule, request.listener);
                    report.unservable = unservable.map(str::to_owned);
                    outcome = Some(report.clone());
                }
                if !truncated {
                    candidates.push(report);
                }
                ControlFlow::Continue(())
            });
        let patterns = self.host_levels(request.host);
        let similar = if outcome.is_none() {
            self.suggested_host(request.host, &patterns)
        } else {
            String::new()
        };
        // The routes for all hosts would only distract from a misspelt one.
        let is_misspelt = candidates.is_empty() && !similar.is_empty();
        let mut other_path = None;
        if candidates.is_empty() && !is_misspelt {
            let closest = self.closest(&patterns, request.path);
            candidates = closest
                .candidates
                .iter()
                .map(|candidate| report_other_path(candidate, request.path))
                .collect();
            truncated = closest.truncated;
            other_path = closest.candidates.into_iter().next();
        }
        let unmatched = outcome.is_none().then(|| {
            let has_host = !patterns.is_empty() && !is_misspelt;
            self.why_unmatched(routes, request, has_host, other_path.as_ref()) + &similar
        });
        let host_levels = patterns.into_iter().map(host_text).collect();
        Explanation {
            revision: self.revision,
            outcome,
            candidates,
            truncated,
            unmatched,
            host_levels,
        }
    }

    fn host_levels<'r>(&self, host: &'r str) -> Vec<HostPattern<'r>> {
        let mut patterns = Vec::new();
        let _: ControlFlow<()> = self.index.hosts.levels(host, &mut |level| {
            patterns.push(level.pattern);
            ControlFlow::Continue(())
        });
        patterns
    }
}

fn passed_over(
    failure: Option<Failure<'_>>,
    request: &RequestView<'_>,
    has_winner: bool,
) -> Option<PassedOver> {
    let Some(failure) = failure else {
        let detail = "an earlier candidate handles the request".to_owned();
        return has_winner.then_some(PassedOver {
            condition: Condition::Precedence,
            detail,
        });
    };
    Some(PassedOver {
        condition: failure.condition(),
        detail: failure_text(failure, request),
    })
}

/// Describes the expected and actual values of a failed condition.
pub(super) fn failure_text(failure: Failure<'_>, request: &RequestView<'_>) -> String {
    match failure {
        Failure::Waits => {
            format!(
                "inactive on listener {:?} until the conflicting routes of the other kind are \
                 removed",
                request.listener
            )
        }
        Failure::Listener([]) => format!(
            "has no `listeners`, but {:?} has `routes: Named`",
            request.listener
        ),
        Failure::Listener(names) => format!(
            "bound to {}, but the request arrived on {:?}",
            names.join(", "),
            request.listener
        ),
        Failure::NotGrpc => {
            "requires a gRPC request: POST with content-type application/grpc".to_owned()
        }
        Failure::Method(method) => {
            format!("requires {method}, but the request has {}", request.method)
        }
        Failure::Header(header) => match (Subject::of(&header.name), &header.value) {
            (Subject::Address, ValueMatch::RegularExpression(networks)) => {
                format!("requires a client's address in {}", networks.text())
            }
            (subject, value) => format!("requires {subject}: {value}"),
        },
        Failure::Query(query) => format!("requires query parameter {}={}", query.name, query.value),
    }
}

fn report_other_path(candidate: &Candidate, path: &str) -> CandidateReport {
    let detail = format!("path {path:?} does not match {}", path_text(candidate));
    report(
        candidate,
        Some(PassedOver {
            condition: Condition::Path,
            detail,
        }),
    )
}

fn report(candidate: &Candidate, passed_over: Option<PassedOver>) -> CandidateReport {
    let rule = &candidate.rule;
    let written_index = rule.rule.written_index(candidate.match_index);
    CandidateReport {
        kind: rule.kind().as_str(),
        route: rule.route.as_str().to_owned(),
        rule: rule.rule_index as usize,
        rule_name: rule
            .rule
            .name
            .as_deref()
            .map(|name| name.as_str().to_owned()),
        match_index: usize::from(written_index),
        host: candidate.host().to_owned(),
        path: path_text(candidate),
        unservable: rule.unservable().map(str::to_owned),
        passed_over,
    }
}

/// Formats a candidate's match type and path, such as `Exact /orders`.
pub(super) fn path_text(candidate: &Candidate) -> String {
    let path = &candidate.route_match().path;
    format!("{} {}", path.match_type.as_str(), path.value)
}

fn host_text(pattern: HostPattern<'_>) -> String {
    match pattern {
        HostPattern::Exact(host) => host.to_owned(),
        HostPattern::Wildcard(suffix) => format!("*.{suffix}"),
        HostPattern::Any => ANY_HOST.to_owned(),
    }
}
