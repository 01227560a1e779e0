//! Parses routes and their rules.

pub(crate) mod cors;
pub(crate) mod edits;
pub(crate) mod filters;
pub(crate) mod lookalikes;
pub(crate) mod matches;
mod mirror;
mod retry;
pub(crate) mod rewrite;

use std::collections::BTreeMap;

use super::session;
use crate::Name;
use crate::kinds::policy::parse as policy;
use crate::schema::cursor::{Cursor, Object, Pointer};
use crate::schema::host;
use crate::schema::report::Report;
use crate::spec::{
    BackendRef, Filter, MostlyOne, RouteMatch, RouteSpec, Rule, RuleLimits, Timeouts,
};

/// The maximum number of matches across all rules of a route.
pub(crate) const ROUTE_MATCHES_MAX: usize = 128;

/// The matches and rule names seen so far in a route, used to detect duplicates.
#[derive(Default)]
pub(crate) struct SeenInRoute {
    /// Whether the route has only one rule.
    is_lone_rule: bool,
    /// Whether the route has `policies`, one of which may respond in place of a backend.
    has_policies: bool,
    match_count: usize,
    matches: BTreeMap<String, Pointer>,
    names: BTreeMap<Name, Pointer>,
    /// The index in the document of each match of the current rule, if one has several `methods`.
    written_indexes: Vec<u16>,
}

impl SeenInRoute {
    /// Returns true if a policy may respond to the requests of a rule with these filters.
    pub(crate) fn may_respond(&self, filters: &[Filter]) -> bool {
        let is_policy = |filter: &Filter| matches!(filter, Filter::Policy(_));
        self.has_policies || filters.iter().any(is_policy)
    }
}

/// Parses a `Route` spec.
pub(crate) fn route(cursor: &Cursor<'_>, report: &mut Report) -> Option<RouteSpec> {
    spec_of(cursor, rule, report)
}

/// Parses a route spec, using `rule` to parse each rule.
pub(crate) fn spec_of(
    cursor: &Cursor<'_>,
    rule: fn(&Cursor<'_>, &mut SeenInRoute, &mut Report) -> Option<Rule>,
    report: &mut Report,
) -> Option<RouteSpec> {
    let object = cursor.object(report)?;
    let hostnames = distinct(
        object.list("hostnames", report),
        report,
        host::hostname_or_wildcard,
    );
    let listeners = distinct(object.list("listeners", report), report, |text| {
        Name::new(text)
            .map(|name| name.as_str().to_owned())
            .map_err(|error| error.to_string())
    });
    let policies = policy::references(&object, report);
    let field = object.require("rules", report)?;
    let rule_fields = field.list(report)?;
    if rule_fields.is_empty() {
        field.fail(report, "a route must have at least one rule");
    }
    let mut seen = SeenInRoute {
        is_lone_rule: rule_fields.len() == 1,
        has_policies: !policies.is_empty(),
        ..SeenInRoute::default()
    };
    let rules = rule_fields
        .iter()
        .filter_map(|field| rule(field, &mut seen, report))
        .collect();
    if seen.match_count > ROUTE_MATCHES_MAX {
        field.fail(
            report,
            format!(
                "must have at most {ROUTE_MATCHES_MAX} matches across all rules, found {}",
                seen.match_count
            ),
        );
    }
    Some(RouteSpec {
        hostnames,
        listeners,
        policies,
        rules,
    })
}

/// Validates a list of strings and drops duplicates with a warning.
fn distinct(
    fields: Vec<Cursor<'_>>,
    report: &mut Report,
    read: impl Fn(&str) -> Result<String, String>,
) -> Vec<String> {
    let mut texts = Vec::with_capacity(fields.len());
    for field in fields {
        let text = field.string_within(1..=usize::MAX, report);
        match text.and_then(|text| field.check(report, read(text))) {
            Some(text) if texts.contains(&text) => {
                report.warn(field.path(), &format!("{text:?} occurs twice in the list"))
            }
            text => texts.extend(text),
        }
    }
    texts
}

fn rule(cursor: &Cursor<'_>, seen: &mut SeenInRoute, report: &mut Report) -> Option<Rule> {
    let object = cursor.object(report)?;
    let name = object
        .get("name")
        .and_then(|field| rule_name(&field, seen, report));
    let matches = rule_matches(&object, matches::route_match, seen, report);
    let mut filters = filters::of_rule(&object, matches.as_deref(), report);
    let backends = object.list("backendRefs", report);
    let is_redirect = filters
        .iter()
        .any(|filter| matches!(filter, Filter::RequestRedirect(_)));
    if let (true, Some(_), Some(field)) = (is_redirect, backends.first(), object.get("backendRefs"))
    {
        field.fail(
            report,
            "a rule with a RequestRedirect cannot have backendRefs",
        );
    }
    let not_found = object
        .get("notFound")
        .filter(|field| field.boolean(report) == Some(true));
    if let Some(field) = &not_found {
        filters.push(Filter::NotFound);
        if is_redirect || !backends.is_empty() {
            field.fail(
                report,
                "cannot be combined with backendRefs or a RequestRedirect: remove one of them",
            );
        }
    }
    if backends.is_empty() && !is_redirect && not_found.is_none() && !seen.may_respond(&filters) {
        report.warn(
            cursor.path(),
            "the rule has neither backendRefs nor a redirect, so it responds with 500",
        );
    }
    let backend_filters = |backend: &Object<'_>, report: &mut Report| {
        filters::of_backend(backend, matches.as_deref(), report)
    };
    let backend_refs = backend_refs(cursor, &backends, "500", backend_filters, report);
    filters.extend(session::of_rule(&object, &backend_refs, report));
    let mut timeouts = object.optional("timeouts", |field| timeouts(field, report).map(Box::new));
    let idle = object.get("timeouts").and_then(|it| it.peek("idle"));
    let idle = idle.and_then(|field| field.duration(report));
    if let Some(Some(timeouts)) = &mut timeouts {
        timeouts.idle = idle;
    }
    let of_backends = backend_refs.iter().flat_map(|backend| &backend.filters);
    let preserves_path = preserves_path(&object, filters.iter().chain(of_backends), report);
    let literal = object
        .get("literalPath")
        .filter(|field| field.boolean(report) == Some(true));
    if preserves_path {
        filters.push(Filter::PreservePath {
            is_literal: literal.is_some(),
        });
    } else if let Some(field) = literal {
        field.fail(report, "needs `preservePath: true`");
    }
    let written_indexes = std::mem::take(&mut seen.written_indexes);
    filters.extend(
        (!written_indexes.is_empty()).then(|| Filter::WrittenIndexes(written_indexes.into())),
    );
    filters.extend(bypasses(&object, report));
    let retry = object.optional("retry", |field| retry::retry(field, report).map(Box::new))?;
    let limits = object.optional("limits", |field| limits(field, report).map(Box::new));
    let rule = Rule {
        name,
        matches: matches?.into(),
        filters: filters.into(),
        backend_refs,
        timeouts: timeouts?,
        retry,
        limits: limits?,
    };
    cors::check_rule(&rule, cursor.path(), report);
    Some(rule)
}

/// Parses a rule's `bypasses`.
pub(crate) fn bypasses(rule: &Object<'_>, report: &mut Report) -> Option<Filter> {
    let names: Box<[Name]> = rule.each("bypasses", Cursor::name, report);
    (!names.is_empty()).then_some(Filter::Bypasses(names))
}

fn preserves_path<'f>(
    rule: &Object<'_>,
    mut filters: impl Iterator<Item = &'f Filter>,
    report: &mut Report,
) -> bool {
    let field = rule.get("preservePath");
    let Some(field) = field.filter(|it| it.boolean(report) == Some(true)) else {
        return false;
    };
    if filters.any(|it| matches!(it, Filter::UrlRewrite(rewrite) if rewrite.path.is_some())) {
        field.fail(
            report,
            "cannot be combined with a URLRewrite of the path: remove one of them",
        );
    }
    true
}

fn limits(cursor: &Cursor<'_>, report: &mut Report) -> Option<RuleLimits> {
    let object = cursor.object(report)?;
    let max_request_body = object.optional("maxRequestBody", |field| field.size(report))?;
    if let (Some(0), Some(field)) = (max_request_body, object.get("maxRequestBody")) {
        report.warn(
            field.path(),
            "0 does not mean unlimited: every request with a body gets 413; write a size, or \
             remove the field to use the listener's limit",
        );
    }
    Some(RuleLimits {
        max_request_body,
        responses: None,
    })
}

/// Parses the backends of the rule at `cursor`, using `filters` to parse each backend's filters.
/// `status` is the response status to mention in the warning if all weights are zero.
pub(crate) fn backend_refs(
    cursor: &Cursor<'_>,
    fields: &[Cursor<'_>],
    status: &str,
    filters: impl Fn(&Object<'_>, &mut Report) -> Vec<Filter>,
    report: &mut Report,
) -> MostlyOne<BackendRef> {
    let backends: Vec<BackendRef> = fields
        .iter()
        .filter_map(|field| backend_ref(field, &filters, report))
        .collect();
    if !backends.is_empty() && backends.iter().all(|backend| backend.weight == 0) {
        report.warn(
            cursor.path(),
            &format!("every backendRef has weight 0, so the rule responds with {status}"),
        );
    }
    backends.into()
}

pub(crate) fn rule_name(
    cursor: &Cursor<'_>,
    seen: &mut SeenInRoute,
    report: &mut Report,
) -> Option<Box<Name>> {
    let name = cursor.name(report)?;
    if let Some(other) = seen.names.get(&name) {
        cursor.fail(
            report,
            format!("rule names must be unique within a route, but {other} already has this name"),
        );
        return None;
    }
    seen.names.insert(name.clone(), cursor.path());
    Some(Box::new(name))
}

/// Parses the matches of a rule. Returns `None` if any match is invalid.
pub(crate) fn rule_matches(
    rule: &Object<'_>,
    read: fn(&Cursor<'_>, &mut Report) -> Option<MostlyOne<RouteMatch>>,
    seen: &mut SeenInRoute,
    report: &mut Report,
) -> Option<Vec<RouteMatch>> {
    let field = rule.get("matches");
    let fields = field
        .as_ref()
        .map_or_else(|| Some(Vec::new()), |field| field.list(report))?;
    seen.match_count += fields.len().max(1);
    let mut all: Vec<RouteMatch> = Vec::with_capacity(fields.len());
    let mut is_complete = true;
    seen.written_indexes.clear();
    for (field, index) in fields.iter().zip(0..) {
        let Some(found) = read(field, report) else {
            is_complete = false;
            continue;
        };
        if !(seen.is_lone_rule && fields.len() == 1) {
            warn_of_duplicate(&found, field.path(), seen, report);
        }
        match found {
            MostlyOne::One(one) => all.push(one),
            MostlyOne::Several(several) => all.extend(several),
        }
        if all.len() > usize::from(index) + 1 {
            // The matches before the first one with `methods` have their own indexes.
            if seen.written_indexes.is_empty() {
                seen.written_indexes.extend(0..index);
            }
            seen.written_indexes.resize(all.len(), index);
        }
    }
    if fields.is_empty() {
        let found = RouteMatch {
            path: matches::every_path(),
            method: None,
            headers: Box::default(),
            query_params: Box::default(),
        };
        warn_of_duplicate(std::slice::from_ref(&found), rule.path(), seen, report);
        return Some(vec![found]);
    }
    is_complete.then_some(all)
}

/// Warns about a match that duplicates an earlier one. The earlier match always wins (Gateway API,
/// a rule's `matches`), so the duplicate must be a mistake.
fn warn_of_duplicate(
    found: &[RouteMatch],
    path: Pointer,
    seen: &mut SeenInRoute,
    report: &mut Report,
) {
    let known = seen.matches.len();
    let first = |one| *seen.matches.entry(matches::identity(one)).or_insert(path);
    let other = found.iter().map(first).fold(path, |_, other| other);
    if seen.matches.len() == known {
        report.warn(
            path,
            &format!("matches exactly the same requests as {other}, so it is never used"),
        );
    }
}

fn backend_ref(
    cursor: &Cursor<'_>,
    filters: impl Fn(&Object<'_>, &mut Report) -> Vec<Filter>,
    report: &mut Report,
) -> Option<BackendRef> {
    let object = cursor.object(report)?;
    let filters = filters(&object, report);
    let weight = object.integer("weight", report);
    let field = object.require("name", report)?;
    let name = field.name(report)?;
    Some(BackendRef {
        name,
        weight: weight?,
        filters: filters.into(),
    })
}

fn timeouts(cursor: &Cursor<'_>, report: &mut Report) -> Option<Timeouts> {
    let object = cursor.object(report)?;
    let request = object
        .get("request")
        .and_then(|field| field.duration(report))
        .filter(|limit| !limit.is_zero());
    let field = object.get("backendRequest");
    let backend_request = field
        .as_ref()
        .and_then(|field| field.duration(report))
        .filter(|limit| !limit.is_zero());
    if let (Some(field), Some(whole), Some(part)) = (field, request, backend_request)
        && part > whole
    {
        field.fail(
            report,
            "must not be longer than `request`, unless `request` is \"0s\"",
        );
    }
    Some(Timeouts {
        request,
        backend_request,
        idle: None,
    })
}

/// Parses the field `backendRef` of `owner`, and returns the service's name.
pub(crate) fn backend(owner: &Object<'_>, report: &mut Report) -> Option<Name> {
    let backend = owner.require("backendRef", report)?.object(report)?;
    backend.read("name", Name::new, report)
}
