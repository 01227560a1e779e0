//! Validates the path replacements of rewrites and redirects.

use crate::path::{self, EscapedSlashes};
use crate::schema::cursor::Object;
use crate::schema::report::Report;
use crate::spec::{PathMatchType, RouteMatch};
use crate::template::{Template, parameter_name};

/// Normalises a `replaceFullPath` value. `{name}` inserts a captured parameter, so every match in
/// the rule must define that parameter.
pub(crate) fn full_path(text: &str, matches: Option<&[RouteMatch]>) -> Result<String, String> {
    let Some(rest) = text.strip_prefix('/') else {
        return Err("must start with `/`".to_owned());
    };
    if text.contains('?') {
        return Err(
            "cannot change the query, which is always kept; write `%3F` for a `?` in the path"
                .to_owned(),
        );
    }
    let mut normal = String::with_capacity(text.len());
    let mut names = Vec::new();
    for element in rest.split('/') {
        normal.push('/');
        normal.push_str(&full_path_element(element, &mut names)?);
    }
    for name in names {
        check_capture(&name, matches)?;
    }
    Ok(normal)
}

/// Checks that every match of the rule captures `name`.
pub(super) fn check_capture(name: &str, matches: Option<&[RouteMatch]>) -> Result<(), String> {
    let mut matches = matches.unwrap_or_default().iter();
    match matches.all(|route_match| has_parameter(route_match, name)) {
        true => Ok(()),
        false => Err(format!(
            "`{{{name}}}` must be a parameter of every match in the rule (path type \
             PathTemplate), or a group of its RegularExpression"
        )),
    }
}

/// Reads `sendPrefix` and `restorePrefix`. If there is a `problem`, it is reported for each one that
/// is true.
pub(crate) fn prefix_options(
    owner: &Object<'_>,
    problem: Option<&str>,
    report: &mut Report,
) -> [bool; 2] {
    ["sendPrefix", "restorePrefix"].map(|name| {
        let is_set = owner.boolean(name, report) == Some(true);
        if let Some((field, problem)) = owner.get(name).zip(problem).filter(|_| is_set) {
            field.fail(report, problem);
        }
        is_set
    })
}

/// Normalises a `replacePrefixMatch` value. An empty value means `/`.
pub(crate) fn prefix(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    path::normalize(text, EscapedSlashes::Keep)
        .map(|path| path.into_owned())
        .map_err(|error| error.to_string())
}

/// Checks that the rule has exactly one prefix to replace (Gateway API `HTTPPathModifier`).
pub(crate) fn has_one_prefix(matches: &[RouteMatch]) -> Result<(), String> {
    match matches {
        [only] if only.path.match_type == PathMatchType::PathPrefix => Ok(()),
        _ => Err(
            "ReplacePrefixMatch needs exactly one match in the rule, and its path type must be \
             PathPrefix"
                .to_owned(),
        ),
    }
}

fn full_path_element(element: &str, names: &mut Vec<String>) -> Result<String, String> {
    let unpaired = || {
        "`{` and `}` may only enclose a parameter name; elsewhere write `%7B` and `%7D`".to_owned()
    };
    let mut normal = String::new();
    let mut rest = element;
    while let Some(start) = rest.find(['{', '}']) {
        let (text, capture) = rest.split_at(start);
        let (name, tail) = capture
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'))
            .ok_or_else(unpaired)?;
        let name = match name.parse::<u8>() {
            Ok(group) => group.to_string(),
            Err(_) => parameter_name(name)?,
        };
        normal.push_str(&text_of_element(text)?);
        normal.push_str(&format!("{{{name}}}"));
        names.push(name);
        rest = tail;
    }
    normal.push_str(&text_of_element(rest)?);
    if matches!(normal.as_str(), "." | "..") {
        return Err("must not contain `.` or `..` as an element".to_owned());
    }
    Ok(normal)
}

/// Normalises the literal part of an element. The text is first padded with a letter, because a `.`
/// next to a parameter is not a dot segment.
fn text_of_element(text: &str) -> Result<String, String> {
    let padded = format!("/x{text}");
    let normal =
        path::normalize(&padded, EscapedSlashes::Keep).map_err(|error| error.to_string())?;
    Ok(normal.chars().skip(2).collect())
}

fn has_parameter(route_match: &RouteMatch, name: &str) -> bool {
    if let Some(pattern) = &route_match.path.pattern {
        return pattern.group_index(name).is_some();
    }
    route_match.path.match_type == PathMatchType::PathTemplate
        && Template::parse(&route_match.path.value)
            .is_ok_and(|template| template.parameters().any(|known| known == name))
}
