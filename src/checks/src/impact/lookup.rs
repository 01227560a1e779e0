//! Finds the rule for a shape, whose values and parts of whose path are missing.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use http::header::{ACCESS_CONTROL_REQUEST_METHOD, CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use itertools::Itertools as _;
use raftgate_model::Name;
use raftgate_model::hostname::intersect;
use raftgate_model::spec::{
    Files, ListenerRole, PathMatch, PathMatchType, RouteMatch, StreamMode, Subject, ValueMatch,
};

use super::forecast::id;
use raftgate_table::decision::{CALL_TYPE, spellings};
use raftgate_table::index::ANY_HOST;
use raftgate_table::index::accepts;
use raftgate_table::index::conditions::Failure;
use raftgate_table::index::rule::Candidate;
use raftgate_table::samples::{Met, Shape, conditions, masked};
use raftgate_table::{
    AcceptedRoutes, CompiledRule, Matched, OpenListener, RequestView, Service, Snapshot, aliases,
};

/// The rule that a shape finds, if it matches none of the doubtful candidates before it.
#[derive(Debug, Default)]
pub(super) struct Found<'t> {
    pub(super) matched: Option<Matched>,
    /// The candidates that test a value that was not kept, each with a description of that value.
    pub(super) doubts: Vec<(&'t Candidate, String)>,
    /// The matches for other readings of the path and other paths of its file, each with the guard that would
    /// make it ambiguous. It is empty unless the winner among them depends on a value that was not kept.
    pub(super) rivals: Vec<(&'t RouteMatch, Option<Name>)>,
}

impl Found<'_> {
    /// Returns true if the shape looks ambiguous, although its request was not refused for that.
    pub(super) fn is_misread(&self, shape: &Shape) -> bool {
        let is_ambiguous = |matched: &Matched| {
            let known = Known::of(shape);
            let (request, services) = (known.view(), services_of(matched));
            matched.bypass(&request).is_some()
                || files_of(matched)
                    .any(|files| matched.guarded_alias(&request, files, &services).is_some())
        };
        shape.status != 400 && !self.rivals.is_empty() && self.matched.iter().any(is_ambiguous)
    }

    pub(super) fn rule(&self) -> Option<&CompiledRule> {
        self.matched.as_ref().map(|matched| &*matched.rule)
    }
}

/// The parts of a request that its shape has kept.
pub(super) struct Known<'s> {
    shape: &'s Shape,
    method: Method,
    pub(super) headers: HeaderMap,
}

impl Known<'_> {
    pub(super) fn of(shape: &Shape) -> Known<'_> {
        let mut headers = HeaderMap::from_iter(shape.is_grpc.then_some((CONTENT_TYPE, CALL_TYPE)));
        if shape.is_grpc_web {
            headers.insert(
                CONTENT_TYPE,
                HeaderValue::from_static("application/grpc-web"),
            );
        }
        for (name, value) in [(ORIGIN, "null"), (ACCESS_CONTROL_REQUEST_METHOD, "GET")] {
            if shape.method == "OPTIONS" && shape.may_have(true, name.as_str()) {
                headers.insert(name, HeaderValue::from_static(value));
            }
        }
        Known {
            shape,
            method: shape.method.parse().unwrap_or(Method::GET),
            headers,
        }
    }

    pub(super) fn view(&self) -> RequestView<'_> {
        RequestView {
            listener: &self.shape.listener,
            host: &self.shape.host,
            path: &self.shape.path,
            query: None,
            method: &self.method,
            headers: &self.headers,
        }
    }
}

/// Returns the route that `table` has for a shape.
pub(crate) fn route_of(table: &Arc<Snapshot>, shape: &Shape) -> Option<Name> {
    find(table, shape).rule().map(|rule| rule.route.clone())
}

/// Returns the rule of `table` for a shape.
pub(super) fn find<'t>(table: &'t Arc<Snapshot>, shape: &Shape) -> Found<'t> {
    let resource = Name::new(&shape.listener)
        .ok()
        .and_then(|name| table.listeners.get(&name));
    let is_named = resource.map_or(shape.is_named, |resource| resource.spec.role.is_named);
    let mut found = Found::default();
    if let Some(kind) = shape.transport.stream_kind() {
        let modes = [StreamMode::Tcp, StreamMode::Passthrough, StreamMode::Udp];
        let stream = modes.into_iter().find(|mode| mode.route_kind() == kind);
        let role = ListenerRole {
            stream,
            is_named,
            ..ListenerRole::default()
        };
        let listener = OpenListener::new(&shape.listener, ([0; 4], 0).into(), None, role);
        found.matched = table
            .find_stream(&listener, &shape.host)
            .map(|(matched, _)| matched);
        return found;
    }
    let routes = if is_named {
        AcceptedRoutes::Named
    } else {
        AcceptedRoutes::All
    };
    let known = Known::of(shape);
    let request = known.view();
    let winner = table
        .index
        .walk(request.host, request.path, &mut |candidate| {
            // Headers and the query are tested last, so all other conditions have passed.
            let failure = table.failure(candidate, routes, &request);
            if matches!(failure, None | Some(Failure::Header(_) | Failure::Query(_))) {
                match meets(shape, candidate) {
                    Ok(true) => return ControlFlow::Break(candidate),
                    Ok(false) => {}
                    Err(value) => found.doubts.push((candidate, value)),
                }
            }
            ControlFlow::Continue(())
        });
    found.matched = winner.break_value().map(|winner| {
        let rule = table.served_rule(winner, request.listener);
        Matched::new(
            Arc::clone(table),
            rule,
            winner.match_index.into(),
            routes,
            request.path,
        )
    });
    if let Some(matched) = &found.matched
        && matched.is_on_guarded_host(request.host)
    {
        found.rivals = rivals(table, shape, matched, &request);
    }
    found
}

fn rivals<'t>(
    table: &'t Snapshot,
    shape: &Shape,
    matched: &Matched,
    request: &RequestView<'_>,
) -> Vec<(&'t RouteMatch, Option<Name>)> {
    let mut rivals = Vec::new();
    let mut is_doubtful = false;
    let mut paths = spellings(request.path);
    let aliases = files_of(matched).flat_map(|files| aliases::of(request.path, files));
    paths.extend(aliases.map(Cow::Owned));
    for path in paths.iter().filter(|path| *path != request.path) {
        let _ = table.index.walk(request.host, path, &mut |candidate| {
            let conditions = candidate.route_match();
            let failure = table.failure(candidate, matched.routes, request);
            let is_settled = || {
                accepts(&conditions.path, request.path)
                    && accepts(&matched.route_match().path, path)
            };
            if matches!(failure, None | Some(Failure::Header(_) | Failure::Query(_)))
                && !is_settled()
                && meets(shape, candidate) != Ok(false)
            {
                is_doubtful |= failure.is_some();
                rivals.push((
                    conditions,
                    matched.lacking_guard(&candidate.rule, request.listener),
                ));
            }
            failure.map_or(ControlFlow::Break(()), |_| ControlFlow::Continue(()))
        });
    }
    rivals.retain(|_| is_doubtful);
    rivals
}

/// Returns true if a further match for the shape's host and path precedes the rule that its request has found.
/// That match may take a preflight, whose announced method is not kept.
pub(super) fn gains_precedent(old: &Snapshot, new: &Snapshot, shape: &Shape) -> bool {
    let [before, after] = [old, new].map(|table| {
        let mut precedents = Vec::new();
        let _ = table
            .index
            .walk(&shape.host, &shape.path, &mut |candidate| {
                let rule = &candidate.rule;
                if rule.rule_index == shape.rule && shape.route == Some(id(shape, rule)) {
                    return ControlFlow::Break(());
                }
                precedents.push((&rule.route, candidate.route_match()));
                ControlFlow::Continue(())
            });
        precedents
    });
    let before = before.into_iter().into_group_map();
    after.iter().any(|(route, conditions)| {
        before
            .get(route)
            .is_none_or(|all| !all.contains(conditions))
    })
}

/// Returns the services that a rule can reach, including fallbacks.
fn services_of(matched: &Matched) -> Vec<&Service> {
    let table = &matched.snapshot;
    let backends = matched.rule.rule.backend_refs.iter();
    backends
        .filter_map(|backend| table.service(&backend.name))
        .flat_map(|first| table.with_fallbacks(first))
        .collect()
}

/// Returns the settings of the rule's services that serve files.
fn files_of(matched: &Matched) -> impl Iterator<Item = &Files> {
    services_of(matched)
        .into_iter()
        .filter_map(|service| service.spec.files.as_deref())
}

/// Tests the conditions on headers and the query. The error describes a value that was not kept.
fn meets(shape: &Shape, candidate: &Candidate) -> Result<bool, String> {
    let mut result = Ok(true);
    for (is_header, name, value) in conditions(candidate.route_match()) {
        let header = HeaderName::from_bytes(name.as_bytes())
            .ok()
            .filter(|_| is_header);
        let subject = header.as_ref().map(Subject::of);
        let may_have = match subject {
            Some(Subject::Address) => true,
            Some(Subject::Field(_)) => {
                shape.body_bytes > 0 || !matches!(shape.method.as_str(), "GET" | "HEAD")
            }
            Some(Subject::Header(_)) | None => shape.may_have(is_header, name),
        };
        if !may_have {
            return Ok(false);
        }
        let wanted = Met::new(is_header, name, value);
        let is_exact = |met: &&Met| met.is_exact && met.is_header == is_header && met.name == name;
        match (shape.met.iter().find(is_exact), value) {
            _ if shape.met.contains(&wanted) => {}
            (Some(kept), ValueMatch::RegularExpression(pattern))
                if pattern.matches(kept.text.as_bytes()) => {}
            (Some(_), _) => return Ok(false),
            (None, _) => {
                result = Err(match subject {
                    Some(Subject::Header(_)) => format!("the value of the header {name}"),
                    Some(computed) => computed.to_string(),
                    None => format!("the value of the parameter {name}"),
                });
            }
        }
    }
    result
}

/// Returns true if a path's condition can depend on what a placeholder hides.
pub(super) fn tests_identifiers(path: &PathMatch) -> bool {
    match path.match_type {
        PathMatchType::RegularExpression => words(&path.value).next().is_some(),
        _ => path.value.split('/').any(is_identifier),
    }
}

pub(super) fn is_identifier(segment: &str) -> bool {
    !segment.starts_with('{') && (masked(segment) != segment || is_placeholder(segment))
}

/// Returns true if masking may have produced this segment.
fn is_placeholder(segment: &str) -> bool {
    let changed = segment
        .replace('0', "1")
        .replace('a', "b")
        .replace('A', "B");
    masked(&changed) != changed
}

/// Returns true if the real path may have another result at `path` than the masked one.
pub(super) fn depends_on_hidden(shape: &Shape, rule: &CompiledRule, path: &PathMatch) -> bool {
    let has_host = |pattern: &str| pattern == ANY_HOST || intersect(pattern, &shape.host);
    if !rule.scope.hostnames.iter().any(|pattern| has_host(pattern)) {
        return false;
    }
    let literal = path
        .pattern
        .as_ref()
        .map(|pattern| String::from_utf8_lossy(pattern.literal()));
    let whole_segments = literal
        .as_ref()
        .map(|text| text.rsplit_once('/').map_or("", |(start, _)| start));
    let mut own = shape.path.split('/');
    let mut hides_tested = false;
    for wanted in whole_segments
        .unwrap_or(&path.value)
        .trim_end_matches('/')
        .split('/')
    {
        match own.next() {
            Some(_) if wanted.starts_with('{') => {}
            Some(segment) if segment == wanted => {
                hides_tested |= masked(wanted) == wanted && is_placeholder(wanted)
            }
            Some(segment) if segment == masked(wanted) => hides_tested = true,
            _ => return false,
        }
    }
    match &path.pattern {
        Some(pattern) if pattern.matches(shape.path.as_bytes()) => {
            words(&path.value).any(|word| word.contains('0'))
        }
        Some(_) => {
            let is_hidden = |word: String| !shape.path.contains(&word) || word.contains('0');
            words(&path.value).any(is_hidden) && (hides_tested || own.any(is_placeholder))
        }
        None => hides_tested,
    }
}

/// Returns the literal words of a regular expression. A range such as `[1-4]` counts as two words.
fn words(expression: &str) -> impl Iterator<Item = String> {
    let classes = ["0-9", "a-z", "A-Z", "a-f", "A-F", "(?i)"];
    let text = classes.iter().fold(expression.to_owned(), |text, class| {
        text.replace(class, " ")
    });
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => drop(characters.next()),
            '{' => drop(characters.find(|end| *end == '}')),
            _ => {}
        }
        plain.push(if character.is_alphanumeric() {
            character
        } else {
            ' '
        });
    }
    Vec::from_iter(plain.split_whitespace().map(str::to_owned)).into_iter()
}
