//! Parses the matches of a rule.

use std::sync::Arc;

use http::{HeaderName, Method};
use itertools::Itertools as _;
use smol_str::SmolStr;

use super::lookalikes::{path_warning, value_warning};
use crate::kinds::policy::networks::parse_network;
use crate::path::{self, EscapedSlashes};
use crate::schema::cursor::{Cursor, Object};
use crate::schema::escaped;
use crate::schema::report::{PATTERNS_MAX, Report};
use crate::spec::{HeaderMatch, PathMatch, PathMatchType, QueryMatch, RouteMatch, ValueMatch};
use crate::spec::{MostlyOne, Subject};
use crate::spec::{PATTERN_BYTES_MAX, Pattern};
use crate::template::{Segment, Template};

/// The types of a condition on a value, each with whether it is a regular expression.
pub(crate) const VALUE_TYPES: [(&str, bool); 2] = [("Exact", false), ("RegularExpression", true)];

pub(crate) const PATH_TYPES: [(&str, PathMatchType); 4] = [
    ("Exact", PathMatchType::Exact),
    ("PathPrefix", PathMatchType::PathPrefix),
    ("PathTemplate", PathMatchType::PathTemplate),
    ("RegularExpression", PathMatchType::RegularExpression),
];

/// The methods that can be specified in a route.
pub(crate) const METHODS: [(&str, &Method); 9] = [
    ("GET", &Method::GET),
    ("HEAD", &Method::HEAD),
    ("POST", &Method::POST),
    ("PUT", &Method::PUT),
    ("DELETE", &Method::DELETE),
    ("CONNECT", &Method::CONNECT),
    ("OPTIONS", &Method::OPTIONS),
    ("TRACE", &Method::TRACE),
    ("PATCH", &Method::PATCH),
];

/// Returns the default path match, which matches every path.
pub(crate) fn every_path() -> PathMatch {
    PathMatch {
        match_type: PathMatchType::PathPrefix,
        value: SmolStr::new_static("/"),
        pattern: None,
    }
}

/// Parses one entry of a rule's `matches`, which stands for one match with each of its `methods`.
pub(crate) fn route_match(
    cursor: &Cursor<'_>,
    report: &mut Report,
) -> Option<MostlyOne<RouteMatch>> {
    let object = cursor.object(report)?;
    let path = object
        .get("path")
        .map_or_else(|| Some(every_path()), |field| path_match(&field, report));
    let method = object
        .get("method")
        .map(|field| field.choice(&METHODS, report));
    let headers = headers(&object, report);
    let query = conditions(
        object.list("queryParams", report),
        query_match,
        |query| &query.name,
        report,
    );
    let address = object.optional("addresses", |field| address_match(field, report));
    let fields = conditions(
        object.list("body", report),
        field_match,
        |field| &field.name,
        report,
    );
    let methods = object.optional("methods", |field| methods(field, method.is_some(), report));
    let mut headers = headers?.into_vec();
    headers.extend(address?.into_iter().chain(fields?));
    let method = match method {
        Some(None) => return None,
        Some(method) => method,
        None => None,
    };
    let found = RouteMatch {
        path: path?,
        method,
        headers: headers.into(),
        query_params: query?,
    };
    let Some(methods) = methods? else {
        return Some(MostlyOne::One(found));
    };
    let each = methods.into_iter().map(|method| RouteMatch {
        method: Some(method),
        ..found.clone()
    });
    Some(Vec::from_iter(each).into())
}

/// Returns the entries of a list that must have at least one.
fn entries<'a>(list: &Cursor<'a>, report: &mut Report) -> Option<Vec<Cursor<'a>>> {
    if list.is_empty_list() {
        list.fail(
            report,
            "is empty, so no request would match; add an entry, or remove the field",
        );
    }
    list.list(report).filter(|entries| !entries.is_empty())
}

fn methods(
    list: &Cursor<'_>,
    has_method: bool,
    report: &mut Report,
) -> Option<Vec<&'static Method>> {
    if has_method {
        list.fail(
            report,
            "cannot be combined with `method`: list that method here",
        );
    }
    let all = entries(list, report)?
        .into_iter()
        .map(|entry| entry.choice(&METHODS, report));
    let all: Option<Vec<_>> = all.collect_vec().into_iter().collect();
    Some(all?.into_iter().unique().collect())
}

fn address_match(list: &Cursor<'_>, report: &mut Report) -> Option<HeaderMatch> {
    let all = entries(list, report)?
        .into_iter()
        .map(|entry| entry.read(parse_network, report));
    let networks = all.collect_vec().into_iter().collect::<Option<_>>()?;
    Some(HeaderMatch {
        name: Subject::ADDRESS,
        value: ValueMatch::RegularExpression(Arc::new(Pattern::of_networks(networks))),
    })
}

fn field_match(cursor: &Cursor<'_>, report: &mut Report) -> Option<HeaderMatch> {
    let (field, value) = condition(cursor, "field", report)?;
    let pointer = field.read(pointer, report)?;
    if pointer.contains('.') && !field.string(report)?.starts_with('/') {
        let message = "is the name of one top-level field; for a nested one, write a JSON pointer such as `/a/b`";
        report.warn(field.path(), message);
    }
    Some(HeaderMatch {
        name: Subject::name_of_field(&pointer)?,
        value,
    })
}

/// Converts a field's name to a JSON pointer (RFC 6901), or checks one.
fn pointer(text: &str) -> Result<String, &'static str> {
    if text.starts_with("$.") || text.starts_with("$[") {
        Err("is a JSONPath; write a name such as `model`, or a JSON pointer such as `/params/name`")
    } else if !text.starts_with('/') {
        Ok(format!("/{}", escaped(text)))
    } else if text
        .split('~')
        .skip(1)
        .all(|rest| rest.starts_with(['0', '1']))
    {
        Ok(text.to_owned())
    } else {
        Err("is not a JSON pointer: write `~0` for `~`, and `~1` for a `/` within a name")
    }
}

/// Parses the header conditions of a match.
pub(crate) fn headers(route_match: &Object<'_>, report: &mut Report) -> Option<Box<[HeaderMatch]>> {
    conditions(
        route_match.list("headers", report),
        header_match,
        |header| &header.name,
        report,
    )
}

/// Returns a key that is the same for all matches that accept the same requests. The key ignores
/// parameter names and the order of conditions.
pub(crate) fn identity(route_match: &RouteMatch) -> String {
    let path = match route_match.path.match_type {
        PathMatchType::PathTemplate => Template::parse(&route_match.path.value)
            .map(|template| template.segments().iter().map(pattern_of).collect())
            .unwrap_or_else(|_| route_match.path.value.to_string()),
        PathMatchType::Exact | PathMatchType::PathPrefix | PathMatchType::RegularExpression => {
            route_match.path.value.to_string()
        }
    };
    let mut headers: Vec<_> = route_match
        .headers
        .iter()
        .map(|header| (header.name.as_str(), value_identity(&header.value)))
        .collect();
    let mut query: Vec<_> = route_match
        .query_params
        .iter()
        .map(|query| (&query.name, value_identity(&query.value)))
        .collect();
    headers.sort_unstable();
    query.sort_unstable();
    format!(
        "{:?}",
        (
            route_match.path.match_type,
            path,
            &route_match.method,
            headers,
            query
        )
    )
}

fn value_identity(value: &ValueMatch) -> (bool, &str) {
    match value {
        ValueMatch::Exact(text) => (false, text),
        ValueMatch::RegularExpression(pattern) => (true, pattern.text()),
    }
}

fn pattern_of(segment: &Segment) -> String {
    match segment {
        Segment::Literal(literal) => format!("/{literal}"),
        Segment::Parameter(_) => "/{}".to_owned(),
        Segment::Rest(_) => "/{*}".to_owned(),
    }
}

fn path_match(cursor: &Cursor<'_>, report: &mut Report) -> Option<PathMatch> {
    let object = cursor.object(report)?;
    let match_type = object.choice("type", &PATH_TYPES, report)?;
    if match_type == PathMatchType::RegularExpression {
        let pattern = path_pattern(&object.require("value", report)?, report)?;
        return Some(PathMatch {
            match_type,
            value: pattern.text().into(),
            pattern: Some(pattern),
        });
    }
    let Some(field) = object.get("value") else {
        return Some(PathMatch {
            match_type,
            ..every_path()
        });
    };
    let value = field.read(|text| path_value(match_type, text), report)?;
    // Check the original text, because normalisation escapes some pattern characters.
    if let Some(warning) = path_warning(match_type, field.string(report)?) {
        report.warn(field.path(), &warning);
    }
    Some(PathMatch {
        match_type,
        value: value.into(),
        pattern: None,
    })
}

fn path_pattern(field: &Cursor<'_>, report: &mut Report) -> Option<Arc<Pattern>> {
    let pattern = pattern(field, report)?;
    if pattern
        .literal()
        .first()
        .is_some_and(|first| *first != b'/')
    {
        report.warn(
            field.path(),
            "matches nothing, because the expression must match the whole path, which starts with \
             `/`",
        );
    } else if let Some(warning) = path_warning(PathMatchType::RegularExpression, pattern.text()) {
        report.warn(field.path(), &warning);
    }
    Some(pattern)
}

/// Compiles a regular expression and counts it against the route's limit.
pub(crate) fn pattern(field: &Cursor<'_>, report: &mut Report) -> Option<Arc<Pattern>> {
    if !report.count_pattern() {
        field.fail(
            report,
            format!("a route may have at most {PATTERNS_MAX} regular expressions in total"),
        );
        return None;
    }
    let text = field.string_within(1..=PATTERN_BYTES_MAX, report)?;
    field.check(report, Pattern::new(text)).map(Arc::new)
}

pub(crate) fn path_value(match_type: PathMatchType, text: &str) -> Result<String, String> {
    if !text.starts_with('/') {
        return Err("must start with `/`".to_owned());
    }
    // One pass spares most paths the searches.
    let is_suspect = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | b'#' | b'?']);
    if text.as_bytes().windows(2).any(is_suspect) {
        check_sequences(text)?;
    }
    if match_type == PathMatchType::PathTemplate {
        return Template::parse(text).map(|template| template.to_string());
    }
    let value = path::normalize(text, EscapedSlashes::Keep).map_err(|error| error.to_string())?;
    Ok(match (match_type, value.strip_suffix('/')) {
        (PathMatchType::PathPrefix, Some(shorter)) if !shorter.is_empty() => shorter.to_owned(),
        _ => value.into_owned(),
    })
}

/// Refuses the sequences that no normalised path has.
fn check_sequences(text: &str) -> Result<(), String> {
    let probe = text.to_ascii_lowercase().replace("%2e", ".");
    if let Some(sequence) = ["//", "/./", "/../", "%2f", "#", "?"]
        .into_iter()
        .find(|sequence| probe.contains(sequence))
    {
        return Err(format!("must not contain `{sequence}`"));
    }
    if let Some(ending) = ["/..", "/."]
        .into_iter()
        .find(|ending| probe.ends_with(ending))
    {
        return Err(format!("must not end in `{ending}`"));
    }
    Ok(())
}

/// Parses a list of named conditions. If a name is repeated, only its first occurrence is used
/// (Gateway API), and a warning is reported.
fn conditions<T, N: PartialEq>(
    fields: Vec<Cursor<'_>>,
    read: impl Fn(&Cursor<'_>, &mut Report) -> Option<T>,
    name: impl Fn(&T) -> &N,
    report: &mut Report,
) -> Option<Box<[T]>> {
    let mut known: Vec<T> = Vec::with_capacity(fields.len());
    let mut all_read = true;
    for field in fields {
        match read(&field, report) {
            None => all_read = false,
            Some(condition) if known.iter().any(|other| name(other) == name(&condition)) => {
                report.warn(
                    field.path(),
                    "this name is repeated in the match, so only the first occurrence is used",
                );
            }
            Some(condition) => known.push(condition),
        }
    }
    all_read.then(|| known.into())
}

fn header_match(cursor: &Cursor<'_>, report: &mut Report) -> Option<HeaderMatch> {
    let (field, value) = condition(cursor, "name", report)?;
    let name = field.read(header_name, report)?;
    if Subject::is_computed(&name) {
        field.fail(
            report,
            "is reserved for the gateway; use `addresses` or `body`",
        );
    }
    Some(HeaderMatch { name, value })
}

fn query_match(cursor: &Cursor<'_>, report: &mut Report) -> Option<QueryMatch> {
    let (name, value) = condition(cursor, "name", report)?;
    Some(QueryMatch {
        name: name.string(report)?.to_owned(),
        value,
    })
}

/// Parses a condition, and returns a cursor for the field `subject` along with the expected value.
fn condition<'a>(
    cursor: &Cursor<'a>,
    subject: &'static str,
    report: &mut Report,
) -> Option<(Cursor<'a>, ValueMatch)> {
    let object = cursor.object(report)?;
    let is_pattern = object.choice("type", &VALUE_TYPES, report);
    let name = object.require(subject, report);
    let field = object.require("value", report);
    let value = match is_pattern? {
        false => {
            let field = field?;
            let text = field.string(report)?;
            // The caller reports a name that is not a string.
            let name = name
                .as_ref()
                .and_then(|name| name.string_within(0..=usize::MAX, &mut Report::default()));
            if let Some(warning) = value_warning(name.unwrap_or_default(), text) {
                report.warn(field.path(), &warning);
            }
            Some(ValueMatch::Exact(text.to_owned()))
        }
        true => pattern(&field?, report).map(ValueMatch::RegularExpression),
    };
    Some((name?, value?))
}

/// Parses a header name and converts it to lower case (RFC 9110 §5.1).
pub(crate) fn header_name(text: &str) -> Result<HeaderName, String> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|_| {
        "a header name must consist of letters, digits and !#$%&'*+-.^_`|~ (RFC 9110 5.6.2)"
            .to_owned()
    })
}
