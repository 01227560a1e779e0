//! Tests a candidate's conditions other than host and path.

use std::borrow::Cow;

use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use raftgate_model::query;
use raftgate_model::spec::{HeaderMatch, QueryMatch, RouteMatch, Subject, ValueMatch};
use serde::Serialize;

use super::rule::{Candidate, CompiledRule};
pub use raftgate_model::is_grpc;

/// The parts of a request that rules can match on.
#[derive(Debug, Clone, Copy)]
pub struct RequestView<'a> {
    /// The name of the listener that received the request.
    pub listener: &'a str,
    /// The authority's host in lower case, without the port.
    pub host: &'a str,
    /// The path, normalised by `model::path::normalize`.
    pub path: &'a str,
    /// The query without its `?`, as sent.
    pub query: Option<&'a str>,
    /// The request method.
    pub method: &'a Method,
    /// The request headers.
    pub headers: &'a HeaderMap,
}

impl RequestView<'_> {
    pub(crate) fn is_grpc(&self) -> bool {
        is_grpc(self.method, self.headers)
    }
}

/// A condition that a candidate can fail. The variants are in the order of evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    /// The path differs.
    Path,
    /// The route is bound to other listeners, or is inactive on this listener because of a
    /// conflict.
    Listener,
    /// The route is a `GRPCRoute`, but the request is not a gRPC request.
    Grpc,
    /// The method differs.
    Method,
    /// A header is missing or differs.
    Header,
    /// A query parameter is missing or differs.
    Query,
    /// All conditions match, but another candidate takes precedence.
    Precedence,
}

/// A failed condition, with the value that it requires.
#[derive(Debug, Clone, Copy)]
pub enum Failure<'t> {
    /// A conflicting route of the other kind is active on the request's listener.
    Waits,
    /// The route is bound to these other listeners.
    Listener(&'t [Box<str>]),
    /// The route takes only gRPC requests.
    NotGrpc,
    /// The request has another method.
    Method(&'t http::Method),
    /// A header is missing, or differs.
    Header(&'t HeaderMatch),
    /// A query parameter is missing, or differs.
    Query(&'t QueryMatch),
}

impl Failure<'_> {
    pub(crate) fn condition(self) -> Condition {
        match self {
            Failure::Waits | Failure::Listener(_) => Condition::Listener,
            Failure::NotGrpc => Condition::Grpc,
            Failure::Method(_) => Condition::Method,
            Failure::Header(_) => Condition::Header,
            Failure::Query(_) => Condition::Query,
        }
    }
}

/// Returns the first failing condition. Conditions are checked in this order: listener, gRPC,
/// method, headers, query.
///
/// This allocates only to match a regular expression against a repeated header or a percent-encoded
/// parameter.
pub(crate) fn first_failure<'t>(
    candidate: &'t Candidate,
    request: &RequestView<'_>,
) -> Option<Failure<'t>> {
    if !candidate.is_unrestricted
        && let Some(failure) = scope_failure(&candidate.rule, request)
    {
        return Some(failure);
    }
    match_failure(candidate, request)
}

/// Returns the first condition on the method, the headers or the query that fails.
#[inline(always)]
pub(crate) fn match_failure<'t>(
    candidate: &'t Candidate,
    request: &RequestView<'_>,
) -> Option<Failure<'t>> {
    let conditions = candidate.route_match();
    if let Some(method) = conditions
        .method
        .as_ref()
        .filter(|method| *method != request.method)
    {
        return Some(Failure::Method(method));
    }
    if let Some(header) = conditions
        .headers
        .iter()
        .find(|header| !header_matches(header, request.headers))
    {
        return Some(Failure::Header(header));
    }
    conditions
        .query_params
        .iter()
        .find(|query| !query_matches(query, request.query))
        .map(Failure::Query)
}

fn scope_failure<'t>(rule: &'t CompiledRule, request: &RequestView<'_>) -> Option<Failure<'t>> {
    let listeners = &rule.scope.listeners;
    if !listeners.is_empty() && !listeners.iter().any(|name| **name == *request.listener) {
        return Some(Failure::Listener(listeners));
    }
    (rule.is_grpc && !request.is_grpc()).then_some(Failure::NotGrpc)
}

/// Returns true if the header matches. Repeated values are joined with commas (RFC 9110 §5.3).
/// `Cookie` values, which HTTP/2 may split, are joined with semicolons (RFC 9113 §8.2.3).
pub(crate) fn header_matches(expected: &HeaderMatch, headers: &http::HeaderMap) -> bool {
    if Subject::is_computed(&expected.name) {
        return expected.is_met_by_computed(headers);
    }
    let separator: &[u8] = if expected.name == http::header::COOKIE {
        b"; "
    } else {
        b","
    };
    let mut values = headers
        .get_all(&expected.name)
        .iter()
        .map(http::HeaderValue::as_bytes);
    let Some(first) = values.next() else {
        return false;
    };
    match &expected.value {
        ValueMatch::Exact(text) => is_joined(text.as_bytes(), first, values, separator),
        ValueMatch::RegularExpression(pattern) => match values.next() {
            None => pattern.matches(first),
            Some(second) => {
                let all: Vec<&[u8]> = [first, second].into_iter().chain(values).collect();
                pattern.matches(&all.join(separator))
            }
        },
    }
}

/// Returns true if `text` equals `first` and `others` joined by `separator`, without allocating.
fn is_joined<'v>(
    text: &[u8],
    first: &[u8],
    others: impl Iterator<Item = &'v [u8]>,
    separator: &[u8],
) -> bool {
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };
    for value in others {
        let Some(after) = rest
            .strip_prefix(separator)
            .and_then(|rest| rest.strip_prefix(value))
        else {
            return false;
        };
        rest = after;
    }
    rest.is_empty()
}

/// Returns true if all query parameter conditions match.
pub(crate) fn queries_match(conditions: &RouteMatch, query: Option<&str>) -> bool {
    conditions
        .query_params
        .iter()
        .all(|expected| query_matches(expected, query))
}

/// Returns true if the first parameter with the expected name matches. A `+` is literal, because
/// only form encoding treats it as a space.
fn query_matches(expected: &QueryMatch, query: Option<&str>) -> bool {
    let mut pairs = query::pairs(query.unwrap_or_default());
    let first = pairs.find(|(name, _)| percent_decode_str(name).eq(expected.name.bytes()));
    first.is_some_and(|(_, value)| match &expected.value {
        ValueMatch::Exact(text) => percent_decode_str(value).eq(text.bytes()),
        ValueMatch::RegularExpression(pattern) => {
            pattern.matches(&Cow::from(percent_decode_str(value)))
        }
    })
}
