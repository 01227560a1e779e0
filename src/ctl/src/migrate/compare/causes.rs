//! Groups the differences by their causes.
//!
//! A difference at the edge of a rule belongs to that edge, unless an ordinary request has it too.
//! Differences of exactly the same requests have one cause.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use itertools::Itertools as _;
use raftgate_api::{Candidate, Explanation};
use serde::Serialize;

use super::edges::Edge;
use super::plan::Request;
use super::response::{Difference, Part, Severity};
use crate::arguments::CompareArguments;

/// One difference of one request.
pub(super) struct Found<'r> {
    pub(super) request: &'r Request,
    pub(super) difference: Difference,
    pub(super) edge: Option<Edge>,
    route: Option<String>,
    /// The type and the path of the new gateway's match.
    pub(super) matched: Option<String>,
    refusal: Option<String>,
}

impl<'r> Found<'r> {
    pub(super) fn new(
        request: &'r Request,
        edge: Option<Edge>,
        difference: Difference,
        explanation: Option<&Explanation>,
    ) -> Found<'r> {
        let rule = explanation.and_then(|explanation| explanation.outcome.as_ref());
        let name = |rule: &Candidate| format!("{} {}, rule {}", rule.kind, rule.route, rule.rule);
        Found {
            request,
            difference,
            edge,
            route: explanation.map(|_| rule.map_or("no route".to_owned(), name)),
            matched: rule.map(|rule| rule.path.clone()),
            refusal: explanation
                .and_then(|explanation| Some(explanation.refused.as_ref()?.detail.clone())),
        }
    }

    /// Returns the cause if the request is not at an edge. Many rules can lack the same header.
    fn own_cause(&self) -> Cause<'_> {
        let Difference {
            severity,
            part,
            summary,
            fingerprint,
            ..
        } = &self.difference;
        let origin = match part {
            Part::Header => Some(fingerprint.as_str()),
            Part::Sharing => None,
            Part::Status | Part::Content => self.route.as_deref(),
        };
        Cause::Own(*severity, summary, origin)
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Cause<'f> {
    Own(Severity, &'f str, Option<&'f str>),
    /// An edge, and whether it opens requests.
    Edge(Edge, bool),
}

/// The differences with one cause. The example is the worst of them.
#[derive(Serialize)]
pub(super) struct Group {
    pub(super) severity: Severity,
    pub(super) count: usize,
    /// The number of those requests whose difference is less severe.
    pub(super) milder: usize,
    pub(super) summary: String,
    pub(super) route: Option<String>,
    pub(super) details: Vec<String>,
    pub(super) example: String,
    pub(super) hint: Option<&'static str>,
    /// The reason for which the new gateway refuses the example.
    pub(super) refusal: Option<String>,
    /// The host and the target of each request, starting with the example's.
    pub(super) urls: Vec<String>,
}

/// Returns one group for each cause, worst first.
pub(super) fn group(all: &[Found<'_>], arguments: &CompareArguments) -> Vec<Group> {
    let ordinary: HashSet<_> = all
        .iter()
        .filter(|found| found.edge.is_none())
        .map(Found::own_cause)
        .collect();
    let mut causes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for found in all {
        let own = found.own_cause();
        let severity = found.difference.severity;
        let edge = found
            .edge
            .filter(|_| severity != Severity::NotCompared && !ordinary.contains(&own));
        let cause = edge.map_or(own, |edge| Cause::Edge(edge, severity == Severity::Opened));
        causes.entry(cause).or_default().push(found);
    }
    let mut merged: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (cause, members) in causes {
        let edge = match cause {
            Cause::Own(..) => None,
            Cause::Edge(edge, _) => Some(edge),
        };
        let requests = BTreeSet::from_iter(members.iter().map(|found| found.request));
        merged.entry((edge, requests)).or_default().extend(members);
    }
    merged
        .into_iter()
        .filter_map(|((edge, _), members)| describe(members, edge, arguments))
        .sorted_by_key(|group| (group.severity, Reverse(group.count)))
        .collect()
}

fn describe(
    mut members: Vec<&Found<'_>>,
    edge: Option<Edge>,
    arguments: &CompareArguments,
) -> Option<Group> {
    members.sort_by_key(|found| {
        (
            found.difference.severity,
            found.edge.is_some(),
            found.request.has_secrets,
        )
    });
    let example = members.first()?;
    let own = members
        .iter()
        .filter(|found| found.request == example.request)
        .map(|found| &found.difference);
    let requests = members.iter().map(|found| found.request).unique();
    // A response can repeat the value of a header, in any encoding.
    let details = own
        .clone()
        .filter(|_| !example.request.has_secrets)
        .filter_map(|difference| difference.detail.clone());
    Some(Group {
        severity: example.difference.severity,
        count: requests.clone().count(),
        milder: members
            .iter()
            .unique_by(|found| found.request)
            .filter(|found| found.difference.severity != example.difference.severity)
            .count(),
        summary: own.map(|difference| &difference.summary).join(", "),
        route: example.route.clone(),
        details: details.collect(),
        example: example.request.curl(arguments),
        hint: edge
            .filter(|_| example.refusal.is_none())
            .map(Edge::hint)
            .or(example.difference.hint),
        refusal: example.refusal.clone(),
        urls: requests.map(Request::url).unique().collect(),
    })
}
